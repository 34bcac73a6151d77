//! `kubeadm repair` on a control node: the steps that its subcommands share.
//!
//! No repair needs the API until its last step. None keeps a journal: each decides from what it finds, so running it
//! again finishes an interrupted run.

pub(crate) mod address;
pub(crate) mod member;
pub(crate) mod quorum;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams};

use crate::certificates::kubeconfig;
use crate::host::store_client::Probe;
use crate::host::{certs, copies, damage, hardening, services};
use crate::io::files;
use crate::io::output::say;
use crate::model::cluster::Cluster;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Settings, split_endpoint};
use crate::model::store::{self, Store};
use crate::operations::{api, cluster};
use crate::phases::services::files_of;
use crate::render::{objects, units};

const PHASE: &str = "repair";
const STORE: &str = "kube-store";
const API_SERVER: &str = "kube-apiserver";

/// Prints the plan, and returns whether to carry it out.
fn announce(settings: &Settings, dry_run: bool, steps: &[String]) -> anyhow::Result<bool> {
    say(PHASE, if dry_run { "This would:" } else { "This will:" });
    for step in steps {
        say(PHASE, format!("  - {step}"));
    }
    ensure!(
        dry_run || settings.manager != ServiceManager::None,
        "this node has no service manager, so kubeadm cannot stop and start its components"
    );
    Ok(!dry_run)
}

fn require_store(settings: &Settings) -> anyhow::Result<()> {
    ensure!(
        settings.has_store(),
        "this cluster uses an external etcd: repair it with etcd's tools"
    );
    Ok(())
}

/// Fails if the store's certificates are invalid, because healthy members would then seem to be lost.
fn probe_own_member(settings: &Settings) -> anyhow::Result<Probe> {
    let (layout, store) = (&settings.layout, Store::of(settings));
    let [ca, client, _] = &store.tls;
    let invalid = [
        certs::out_of_date(layout, jiff::Timestamp::now()),
        damage::credentials(settings),
    ]
    .concat();
    if let Some(path) = invalid
        .iter()
        .find(|path| *path == client || path.parent() == ca.parent())
    {
        bail!(
            "{} is damaged or not valid at this time, so the store's members cannot be asked: run 'kubeadm repair \
             certificates' first",
            path.display()
        );
    }
    Ok(store.probe()?.pop().unwrap_or_default())
}

/// Copies the configuration that a repair may replace.
fn keep_configuration(settings: &Settings, repair: &str) {
    let layout = &settings.layout;
    let id_file = store::id_file(layout);
    let mut paths = vec![
        layout.record(),
        layout.api_servers(),
        layout.kubelet_config(),
        layout.proxy_config(),
        id_file,
    ];
    paths.extend(units::ALL.iter().map(|name| services::unit_file(layout, name)));
    paths.extend(
        kubeconfig::identities(settings)
            .iter()
            .map(|identity| layout.conf(identity.file)),
    );
    paths.extend(["apiserver.crt", "etcd/server.crt", "etcd/peer.crt"].map(|name| layout.pki_file(name)));
    copies::keep_or_warn(layout, repair, &paths);
}

/// The directories that `--data-dir` and `--wal-dir` name.
fn store_dirs(settings: &Settings) -> (PathBuf, Option<PathBuf>) {
    let arguments = &settings.cluster.config.etcd.local.extra_args;
    let wal = arguments.iter().rfind(|argument| argument.name == "wal-dir");
    (
        settings.store_dir(),
        wal.map(|argument| PathBuf::from(&argument.value)),
    )
}

/// Stops the API server before the store: it must not outlive a change of the cluster ID.
fn stop_store(settings: &Settings) -> anyhow::Result<()> {
    say(PHASE, "Stopping kube-apiserver and kube-store");
    [API_SERVER, STORE]
        .into_iter()
        .try_for_each(|name| services::stop(settings.manager, &settings.layout, &[name]))
}

/// Writes those of the named units that this node has. It keeps its binaries.
fn write_units(settings: &Settings, names: &[&str]) -> anyhow::Result<Vec<&'static str>> {
    let mut wanted = units::of(settings)?;
    wanted.retain(|unit| names.contains(&unit.name));
    services::prepare(settings.manager, &wanted)?;
    for unit in &wanted {
        for (path, text) in files_of(settings, unit)? {
            // An unchanged file needs no space on a full disk.
            if !files::read(&path).is_ok_and(|old| old == text) {
                hardening::write_config(settings, &path, &text)?;
            }
        }
    }
    Ok(wanted.iter().map(|unit| unit.name).collect())
}

/// Writes and enables the named units, and starts those that are not running.
fn start(settings: &Settings, names: &[&str]) -> anyhow::Result<()> {
    let running = services::running(settings.manager, &settings.layout)?;
    let (active, stopped): (Vec<_>, Vec<_>) = names
        .iter()
        .copied()
        .partition(|name| running.contains_key(*name));
    // A running unit keeps its file, which may be an earlier release's, unless that is lost.
    let lost: Vec<_> = active
        .iter()
        .copied()
        .filter(|name| services::is_lost(&settings.layout, name))
        .collect();
    write_units(settings, &lost)?;
    // An interrupted run may have disabled a unit without stopping it.
    if settings.manager == ServiceManager::Systemd && !active.is_empty() {
        services::enable(&settings.layout, &active)?;
    }
    let written = write_units(settings, &stopped)?;
    if !written.is_empty() {
        say(PHASE, format!("Starting {}", written.join(", ")));
    }
    services::start(settings.manager, &settings.layout, &written)
}

/// Runs `kube-store recover` on the stopped member, and prints its report.
fn recover(settings: &Settings, flags: &[&str]) -> anyhow::Result<()> {
    let (data_dir, wal_dir) = store_dirs(settings);
    let mut command = crate::host::store_client::command()?;
    command.arg("recover").arg(data_dir).args(flags);
    command.args(wal_dir.map(|dir| format!("--wal-dir={}", dir.display())));
    command.env(store::ID_FILE_VARIABLE, store::id_file(&settings.layout));
    for line in crate::io::process::output(&mut command)?.lines() {
        say(STORE, line);
    }
    Ok(())
}

/// Whether an endpoint is one of these addresses, rather than a name, a balancer or a virtual IP.
fn is_among(endpoint: Option<&str>, addresses: &[IpAddr]) -> bool {
    let host = endpoint.and_then(|endpoint| split_endpoint(endpoint).ok()?.0.parse().ok());
    host.is_some_and(|host| addresses.contains(&host))
}

/// Makes this node the endpoint if that was a control node's address which is gone.
fn forget_endpoint(settings: &mut Settings, gone: &[IpAddr]) {
    let endpoint = &mut settings.cluster.config.control_plane_endpoint;
    if is_among(endpoint.as_deref(), gone) {
        *endpoint = None;
    }
}

/// Workers follow by themselves only while they reach a control node that they know.
fn advise_reconnect(settings: &Settings) {
    let endpoint = settings.endpoint();
    if endpoint == settings.api_address().to_string() {
        say(
            PHASE,
            format!("On each worker that stays NotReady, run 'kubeadm reconnect {endpoint}'"),
        );
    }
}

/// Points the existing kubeconfigs at the servers that the settings call for.
fn retarget_kubeconfigs(settings: &Settings) -> anyhow::Result<()> {
    kubeconfig::identities(settings)
        .iter()
        .filter(|identity| settings.layout.conf(identity.file).exists())
        .try_for_each(|identity| kubeconfig::retarget(settings, identity.file))
}

/// Removes the tokens' signatures from `cluster-info` after its content has changed. Until the controller manager signs
/// it again, `join` waits for a missing signature, but refuses a wrong one.
pub(super) async fn drop_signatures(client: &kube::Client) -> anyhow::Result<()> {
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), "kube-public");
    let found = config_maps.get_opt("cluster-info").await?;
    let Some(data) = found.and_then(|found| found.data) else {
        return Ok(());
    };
    let signatures = data.into_keys().filter(|key| key.starts_with("jws-kubeconfig-"));
    let removed: serde_json::Map<_, _> = signatures.map(|key| (key, serde_json::Value::Null)).collect();
    let patch = Patch::Merge(serde_json::json!({"data": removed}));
    config_maps
        .patch("cluster-info", &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

/// Waits for the API server, and lists this node at its address. With `alone`, it takes all others off the list.
async fn publish(settings: &Settings, alone: bool) -> anyhow::Result<()> {
    say(PHASE, "Waiting for the API server");
    api::wait_ready(settings).await?;
    let client = api::admin(settings).await?;
    let (own, address) = (&settings.node.name, settings.api_address());
    let update = async || {
        let mut gone = cluster::control_nodes(&client).await?;
        gone.retain(|name, listed| (alone || name == own) && *listed != address);
        let addresses: Vec<IpAddr> = gone.values().map(SocketAddr::ip).collect();
        // First, because the list is what tells a repeated run which addresses are gone.
        let stored = Cluster::fetch(&client).await?;
        if is_among(stored.config.control_plane_endpoint.as_deref(), &addresses) {
            let ca = files::read(&settings.layout.pki_file("ca.crt"))?;
            api::ensure(&client, &objects::cluster_info(settings, &ca)).await?;
            drop_signatures(&client).await?;
            api::ensure(&client, &stored.config_map(&settings.endpoint())).await?;
            say(
                PHASE,
                format!(
                    "The cluster's endpoint is now {}; copy admin.conf again",
                    settings.endpoint()
                ),
            );
        }
        for name in gone.keys().filter(|name| *name != own) {
            cluster::unregister(&client, name).await?;
            say(
                PHASE,
                format!(
                    "{name} is no longer a control node; if it is lost, run 'kubectl delete node {name}'"
                ),
            );
        }
        cluster::register(&client, own, address).await
    };
    let updated = api::retry(settings.node.timeouts.store(), update).await;
    updated.context("cannot update the list of control nodes; run the command again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgets_only_an_endpoint_whose_address_is_gone() {
        let gone = ["192.0.2.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        for (named, expected) in [
            ("192.0.2.1:6443", "192.0.2.7:6443"),
            ("[fd00::1]:6443", "192.0.2.7:6443"),
            ("192.0.2.10:6443", "192.0.2.10:6443"),
            ("api.example", "api.example:6443"),
        ] {
            let mut settings = crate::model::settings::tests::sample();
            settings.cluster.config.control_plane_endpoint = Some(named.to_owned());
            forget_endpoint(&mut settings, &gone);
            assert_eq!(settings.endpoint(), expected);
        }
    }
}
