//! One phase of a key rotation on this node: its files, then the restarts of the units that do not reload them.

use anyhow::Context;

use crate::commands::upgrade::gate::Gate;
use crate::engine::journal;
use crate::host::{kubelet_certificate, orders, rotation, sealed, services};
use crate::io::files;
use crate::model::configuration::or_seconds;
use crate::model::orders::RotationStep;
use crate::model::rotation::{FILE, Phase, Rotation};
use crate::model::settings::Settings;
use crate::operations::addons::credentials;
use crate::operations::machine::Machine;
use crate::operations::{api, rollout};
use crate::render::units;

pub(super) async fn run(settings: &Settings, step: &RotationStep) -> anyhow::Result<()> {
    let (layout, progress) = (&settings.layout, step.public.progress);
    if progress.phase == Phase::Trust {
        crate::host::trial::require_access(settings, &units::CONTROL_PLANE)?;
    }
    rotation::install(settings, &keys(settings, step)?)?;
    if !settings.node.control_plane
        && progress.phase >= Phase::Renew
        && !kubelet_certificate::is_from_current_ca(layout)?
    {
        api::retry(settings.node.timeouts.bootstrap(), async || {
            credentials::replace_all(settings).await
        })
        .await?;
    }
    let running = services::running(settings.manager, layout)?;
    let mut gate = Gate::new(
        settings,
        or_seconds(settings.node.timeouts.upgrade_manifests, 120),
    )
    .with_checks()
    .await;
    for unit in services::present(layout, units::ALL)
        .into_iter()
        .rev()
        .filter(|unit| restarts(unit, progress.phase))
    {
        if running.contains_key(unit) || !units::optional::is_unit(unit) {
            gate.restart(unit).await?;
        } else {
            services::restart(settings.manager, layout, &[unit])?;
        }
    }
    gate.confirm_stable().await?;
    if progress.phase == Phase::Distrust && !step.is_coordinator {
        files::remove_file(&layout.pki_file(FILE))?;
        // The rotation may have begun on this node.
        journal::remove(&Machine, layout, rollout::rotation::NAME)?;
    }
    orders::update(layout, |state| state.history.rotation = Some(progress))
}

fn keys(settings: &Settings, step: &RotationStep) -> anyhow::Result<Rotation> {
    if !settings.node.control_plane {
        return Ok(step.public.clone());
    }
    let progress = step.public.progress;
    if step.is_coordinator && step.sealed.is_none() {
        let own = rotation::load(&settings.layout)?.filter(|own| own.progress.id == progress.id);
        let own = own.with_context(|| format!("pki/{FILE} does not have this rotation's keys"))?;
        return Ok(Rotation { progress, ..own });
    }
    let bytes = step
        .sealed
        .as_ref()
        .context("this node is missing from the list of control nodes")?;
    let text = sealed::open(&settings.layout, FILE, &bytes.0).context("decrypt the new keys with sa.key")?;
    Ok(serde_json::from_str(&text)?)
}

fn restarts(unit: &str, phase: Phase) -> bool {
    match phase {
        // Clients read their CAs once. The store and the balancer read them for new connections.
        Phase::Trust | Phase::Distrust => !["kube-store", units::BALANCER].contains(&unit),
        Phase::Switch => ["kube-apiserver", "kube-controller-manager"].contains(&unit),
        // It requests new tokens for its pods when it starts.
        Phase::Renew => unit == "kubelet",
    }
}
