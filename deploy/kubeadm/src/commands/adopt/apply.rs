//! `kubeadm adopt apply`: exchanges the control plane, then the kubelet, then kube-proxy. A failure is rolled back.

use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Node;
use keelson_base::static_pods;

use super::procedure::Goal;
use super::{PHASE, call_api, installation, shared};
use crate::certificates::{kubeconfig, pki};
use crate::commands::upgrade::gate::Gate;
use crate::host::{certs, cri, proxy_rules, release};
use crate::io::files;
use crate::io::output::say;
use crate::model::addons::PROXY;
use crate::model::adoption::{self, Adoption, DROP_IN_MASK, Stage};
use crate::model::layout;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::addons::credentials;
use crate::operations::status::Report;
use crate::operations::{api, backup, cluster, encryption};
use crate::phase::services::install;
use crate::render::units;

/// Takes a backup and copies the files that a rollback needs.
pub(crate) fn begin(adoption: &mut Adoption) -> anyhow::Result<()> {
    if adoption.settings.node.control_plane {
        take_backup(&adoption.settings)?;
    }
    files::create_private_dir(&adoption::directory(&adoption.settings.layout))?;
    for (path, _) in adoption.replaced.iter().filter(|(_, mode)| mode.is_some()) {
        files::write_secret(&adoption.copy_of(path), &files::read(path)?)?;
    }
    adoption.enter(Stage::Preparing)
}

pub(super) fn take_backup(settings: &Settings) -> anyhow::Result<()> {
    let path = backup::take_and_prune(settings, "adoption")?;
    say(PHASE, format!("Saved a backup to {}", path.display()));
    Ok(())
}

/// Continues from the recorded stage. `limit` is how long each component has to become healthy.
pub(crate) async fn run(adoption: &Adoption, limit: Duration) -> anyhow::Result<()> {
    super::execute(adoption, Goal::Apply, limit, false, &|| Ok(())).await?;
    say(
        PHASE,
        format!("{} is {}", adoption.settings.node.name, Stage::Adopted.advice()),
    );
    Ok(())
}

pub(super) async fn register(settings: &Settings) -> anyhow::Result<()> {
    call_api(settings, async |client| {
        cluster::register(client, &settings.node.name, settings.api_address()).await
    })
    .await
}

pub(super) fn redirect_kubelet(adoption: &Adoption) -> anyhow::Result<()> {
    for mask in &adoption.drop_in_masks {
        files::write_public(mask, DROP_IN_MASK)?;
    }
    kubeconfig::retarget(&adoption.settings, "kubelet")
}

pub(super) async fn set_label(settings: &Settings, is_adopted: bool) -> anyhow::Result<()> {
    call_api(settings, async |client| {
        shared::set_label(client, &settings.node.name, is_adopted).await
    })
    .await
}

/// Without a report, the node could not take the orders of `finish`.
pub(super) async fn wait_for_report(settings: &Settings, limit: Duration) -> anyhow::Result<()> {
    let reported = api::retry(limit, async || {
        let nodes = kube::Api::all(api::kubelet(settings).await?);
        let has_report = |node: Option<&Node>| node.and_then(Report::of).is_some();
        Ok(keelson_client::await_condition(nodes, &settings.node.name, has_report).await?)
    });
    reported.await.map(drop).with_context(|| {
        format!(
            "the agent reports no status; see {}",
            settings.log_of(units::AGENT)
        )
    })
}

/// The steps that need the API and stop nothing.
pub(super) async fn prepare(adoption: &Adoption, settings: &Settings) -> anyhow::Result<()> {
    release::stage_from(&layout::bin_dir()?, &settings.bin_dir)?;
    if settings.node.control_plane {
        call_api(settings, async |client| {
            shared::publish(client, &adoption.shared).await
        })
        .await?;
        // Clients of the balancer ask for a loopback address. The keys stay.
        pki::leaves(settings)?
            .iter()
            .try_for_each(|leaf| certs::add_missing_names(settings, leaf))?;
        encryption::ensure_file(settings, false)?;
        for identity in kubeconfig::identities(settings)
            .iter()
            .filter(|identity| identity.file == PROXY.conf)
        {
            kubeconfig::write(settings, identity)?;
        }
    }
    credentials::obtain_credentials(settings).await?;
    Servers::record(
        settings,
        &call_api(settings, cluster::listed).await?.unwrap_or_default(),
    )?;
    keep_static_pods(settings).await
}

/// Tells Keelson's kubelet the UIDs under which the static pods run, so that it does not start them again.
async fn keep_static_pods(settings: &Settings) -> anyhow::Result<()> {
    let running = cri::ready_sandboxes(&settings.node.cri_socket).await?;
    for (name, (path, pod)) in installation::static_pods(&settings.layout)? {
        let (name, namespace) = (
            format!("{name}-{}", settings.node.name),
            pod.metadata.namespace.as_deref().unwrap_or("default"),
        );
        let mut pods = running.iter().filter_map(|sandbox| sandbox.metadata.as_ref());
        if let Some(found) = pods.find(|found| found.name == name && found.namespace == namespace) {
            files::write_secret(
                &static_pods::uid_file(&settings.layout.kubelet(), &files::read(&path)?),
                &found.uid,
            )?;
        }
    }
    Ok(())
}

/// Removes a manifest, and returns once its containers have ended.
pub(super) async fn stop_static_pod(adoption: &Adoption, name: &str) -> anyhow::Result<()> {
    let node = &adoption.settings.node;
    say(PHASE, format!("Stopping the static pod {name}"));
    files::remove_file(
        adoption
            .manifests
            .get(name)
            .with_context(|| format!("{name} has no manifest"))?,
    )?;
    // The kubelet removes the pod at the same time, which can fail an attempt.
    api::retry(super::API_LIMIT, async || {
        cri::stop_pod(&node.cri_socket, "kube-system", &format!("{name}-{}", node.name)).await
    })
    .await
}

/// Installs a unit and waits until it is healthy.
pub(super) async fn start(
    settings: &Settings,
    gate: &mut Gate<'_>,
    name: &'static str,
) -> anyhow::Result<()> {
    units::of(settings)?
        .iter()
        .filter(|unit| unit.name == name)
        .try_for_each(|unit| install(settings, unit))?;
    gate.restart(name).await
}

/// Upstream's rules serve from the end of its pod, which holds the ports, until ours are written.
pub(super) async fn replace_proxy(
    settings: &Settings,
    gate: &mut Gate<'_>,
    limit: Duration,
) -> anyhow::Result<()> {
    say(PHASE, "Waiting for upstream's kube-proxy to leave");
    api::retry(limit, async || {
        ensure!(
            !has_proxy_pod(settings).await?,
            "upstream's kube-proxy pod still runs"
        );
        Ok(())
    })
    .await?;
    start(settings, gate, PROXY.unit).await?;
    api::retry(limit, async || {
        ensure!(
            proxy_rules::nftables_serves(settings.service_address(1)?),
            "kube-proxy has written no rules; see {}",
            settings.log_of(PROXY.unit)
        );
        Ok(())
    })
    .await
}

pub(super) async fn has_proxy_pod(settings: &Settings) -> anyhow::Result<bool> {
    Ok(cri::ready_sandboxes(&settings.node.cri_socket)
        .await?
        .iter()
        .any(|sandbox| {
            sandbox.labels.get("k8s-app").is_some_and(|app| app == PROXY.unit)
                && sandbox
                    .metadata
                    .as_ref()
                    .is_some_and(|pod| pod.namespace == "kube-system")
        }))
}
