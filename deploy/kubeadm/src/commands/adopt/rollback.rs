//! `kubeadm adopt rollback`: returns a node to upstream's components. Only kube-proxy's return needs the API.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;

use super::procedure::Goal;
use super::{CONTROL_PLANE, PHASE, apply, call_api, shared};
use crate::certificates::kubeconfig;
use crate::commands::reset;
use crate::host::{access, proxy_rules, services};
use crate::io::files;
use crate::io::output::{say, warn};
use crate::model::addons::PROXY;
use crate::model::adoption::Adoption;
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::model::store;
use crate::operations::api;
use crate::render::units;

pub(crate) async fn run(adoption: &Adoption, limit: Duration) -> anyhow::Result<()> {
    super::execute(adoption, Goal::RollBack, limit, false, &|| Ok(())).await?;
    say(
        PHASE,
        format!("{} runs upstream's components", adoption.settings.node.name),
    );
    Ok(())
}

/// The originals of the files that differ from them now.
pub(super) fn changed_originals(adoption: &Adoption) -> anyhow::Result<Vec<(&PathBuf, Original)>> {
    let mut originals = Vec::new();
    for (path, mode) in &adoption.replaced {
        let original = mode.map(|mode| files::read(&adoption.copy_of(path)).map(|text| (mode, text)));
        originals.push((path, original.transpose()?));
    }
    originals.retain(|(path, original)| {
        files::read(path).ok().as_ref() != original.as_ref().map(|(_, text)| text)
    });
    Ok(originals)
}

pub(super) fn remove_units(settings: &Settings) -> anyhow::Result<()> {
    let layout = &settings.layout;
    say(PHASE, "Returning to upstream's components");
    // The kubelet goes last, so that its heartbeat pauses only briefly.
    services::remove(
        settings.manager,
        layout,
        &[&[units::AGENT], CONTROL_PLANE].concat(),
    )?;
    if files::read(&services::unit_file(layout, "kubelet")).is_ok_and(|text| text.starts_with(units::HEADER))
    {
        services::stop(settings.manager, layout, &["kubelet"])?;
    }
    Ok(())
}

pub(super) async fn restore_upstream(adoption: &Adoption, limit: Duration) -> anyhow::Result<()> {
    let settings = &adoption.interim_settings();
    let layout = &settings.layout;
    return_keys_to_root(settings)?;
    kubeconfig::update(
        &layout.conf("kubelet"),
        "cluster",
        &json!({"server": adoption.kubelet_server}),
    )?;
    for (path, original) in changed_originals(adoption)? {
        if ![layout.proxy_config(), layout.conf(PROXY.conf)].contains(path) {
            restore(path, &original)?;
        }
    }
    services::enable(layout, &["kubelet"])?;
    services::systemctl(&["start", "kubelet"])?;
    if settings.node.control_plane {
        let client = api::admin(settings).await?;
        api::retry(limit, async || api::get(&client, "/readyz").await)
            .await
            .context("upstream's API server is not ready")?;
    }
    Ok(())
}

pub(super) async fn restore_proxy(adoption: &Adoption, limit: Duration) -> anyhow::Result<()> {
    let settings = &adoption.settings;
    // Our kube-proxy keeps working for as long as this fails.
    call_api(settings, async |client| {
        shared::remove_report(client, &settings.node.name).await
    })
    .await?;
    exchange_proxy(adoption, limit).await?;
    changed_originals(adoption)?
        .iter()
        .try_for_each(|(path, original)| restore(path, original))
}

/// For a node that is not adopted. On a control node, it removes the objects that the last worker could not.
pub(crate) async fn clean_up(layout: &Layout) -> anyhow::Result<()> {
    ensure!(
        !layout.record().exists(),
        "this node has no adoption that could be rolled back"
    );
    if layout.conf("admin").exists() {
        advise(&shared::withdraw_if_unused(&api::connect(&layout.conf("admin"), None).await?).await?);
    }
    say(PHASE, "This node is not adopted");
    Ok(())
}

fn advise(adopted: &[String]) {
    if !adopted.is_empty() {
        warn(format!(
            "still adopted: {}. Adopted workers need an adopted control node, which renews their certificates daily",
            adopted.join(", ")
        ));
    }
}

/// The mode and text of a file, if it existed.
type Original = Option<(u32, String)>;

fn restore(path: &Path, original: &Original) -> anyhow::Result<()> {
    match original {
        Some((mode, text)) => files::replace(path, *mode, |file| Ok(file.write_all(text.as_bytes())?)),
        None => files::remove_file(path),
    }
}

fn return_keys_to_root(settings: &Settings) -> anyhow::Result<()> {
    let owned = units::of(settings)?
        .into_iter()
        .filter_map(|unit| unit.sandbox)
        .flat_map(|sandbox| sandbox.owns);
    for path in owned.filter(|path| Path::new(path).exists()) {
        std::os::unix::fs::chown(&path, Some(0), None)
            .with_context(|| format!("change the owner of {path}"))?;
    }
    Ok(())
}

/// Upstream's kube-proxy deletes our table when it starts, so a renamed one serves until its own rules are written.
async fn exchange_proxy(adoption: &Adoption, limit: Duration) -> anyhow::Result<()> {
    let settings = &adoption.settings;
    let (manager, layout) = (settings.manager, &settings.layout);
    if !services::present(layout, &[PROXY.unit]).is_empty() {
        services::stop(manager, layout, &[PROXY.unit])?;
        proxy_rules::rename_tables()?;
        reset::clean_up_after(PROXY.unit, &settings.bin_dir, layout)?;
        services::remove(manager, layout, &[PROXY.unit])?;
    }
    apply::set_label(settings, false).await?;
    if adoption.shared.proxy_spec.is_none() {
        return Ok(());
    }
    say(PHASE, "Waiting for upstream's kube-proxy");
    let address = settings.service_address(1)?;
    api::retry(limit, async || {
        ensure!(
            apply::has_proxy_pod(settings).await?,
            "upstream's kube-proxy pod has not started"
        );
        ensure!(
            proxy_rules::nftables_serves(address) || proxy_rules::iptables_serves(address)?,
            "upstream's kube-proxy has written no rules"
        );
        Ok(())
    })
    .await?;
    proxy_rules::delete_renamed_tables()
}

pub(super) async fn remove_traces(settings: &Settings) -> anyhow::Result<()> {
    let layout = &settings.layout;
    services::remove(settings.manager, layout, &[units::BALANCER])?;
    access::revoke(&units::of(settings)?)?;
    for dir in [layout.cluster_manifests(), holds::directory(layout)] {
        // This fails if the operator has put files there.
        _ = std::fs::remove_dir(dir);
    }
    let id_file = store::id_file(layout);
    let dirs = [
        layout.orders(),
        layout.packages(),
        layout.releases(),
        keelson_base::static_pods::uid_directory(&layout.kubelet()),
    ];
    dirs.iter()
        .map(AsRef::as_ref)
        .chain(id_file.parent())
        .try_for_each(reset::remove_dir)?;
    [layout.api_servers(), layout.record()]
        .iter()
        .try_for_each(|file| files::remove_file(file))?;
    if settings.node.control_plane {
        advise(&call_api(settings, shared::withdraw_if_unused).await?);
    }
    Ok(())
}
