//! The effects that only repairs need, and their implementation on the real machine.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::api::{Api, Patch, PatchParams};

use super::{STORE, store_dirs};
use crate::certificates::{kubeconfig, pki};
use crate::engine::Host;
use crate::host::store_client::Store;
use crate::host::{certs, copies, damage, services, trial};
use crate::io::files;
use crate::io::output::say;
use crate::model::cluster::{Cluster, ControlNodes};
use crate::model::settings::Settings;
use crate::model::store;
use crate::operations::live_cluster::{Search, Sign};
use crate::operations::machine::Machine;
use crate::operations::{api, cluster, encryption};
use crate::render::{objects, units};

pub(crate) trait RepairHost: Host {
    /// Fails if the store's certificates are invalid, because healthy members would then seem to be lost.
    fn require_store_credentials(&self, settings: &Settings) -> Result<()>;
    /// Searches for signs that the cluster runs on other machines.
    async fn find_live_cluster(&self, settings: &Settings) -> Vec<Sign>;
    /// Copies the configuration that a repair may replace.
    fn keep_configuration(&self, settings: &Settings, repair: &str);
    /// Fails if one of the units could not use its files, as its user and in its sandbox.
    fn try_units(&self, settings: &Settings, names: &[&str]) -> Result<()>;
    /// Runs `kube-store recover` on the stopped member, and prints its report.
    fn recover(&self, settings: &Settings, flags: &[&str]) -> Result<()>;
    fn add_address_to_certificates(&self, settings: &Settings) -> Result<()>;
    /// Copies the encryption keys and the list of control nodes through another node's API server.
    async fn fetch_keys(&self, settings: &Settings, other: SocketAddr) -> Result<()>;
    async fn wait_for_node_address(&self, settings: &Settings) -> Result<()>;
    async fn stored_cluster(&self, settings: &Settings) -> Result<Cluster>;
    /// Makes this node's endpoint the cluster's.
    async fn publish_endpoint(&self, settings: &Settings, stored: &Cluster) -> Result<()>;
    async fn control_nodes(&self, settings: &Settings) -> Result<ControlNodes>;
    async fn register(&self, settings: &Settings) -> Result<()>;
    async fn unregister(&self, settings: &Settings, name: &str) -> Result<()>;
}

impl RepairHost for Machine {
    fn require_store_credentials(&self, settings: &Settings) -> Result<()> {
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
        Ok(())
    }

    async fn find_live_cluster(&self, settings: &Settings) -> Vec<Sign> {
        Box::pin(Search::of_node(settings, settings).signs()).await
    }

    fn keep_configuration(&self, settings: &Settings, repair: &str) {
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

    fn try_units(&self, settings: &Settings, names: &[&str]) -> Result<()> {
        trial::require_access(settings, names)
    }

    fn recover(&self, settings: &Settings, flags: &[&str]) -> Result<()> {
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

    fn add_address_to_certificates(&self, settings: &Settings) -> Result<()> {
        let _lock = certs::lock(&settings.layout)?;
        pki::leaves(settings)?
            .iter()
            .try_for_each(|leaf| certs::add_missing_names(settings, leaf))
    }

    async fn fetch_keys(&self, settings: &Settings, other: SocketAddr) -> Result<()> {
        let client = api::admin_at(settings, other).await?;
        api::probe(&client).await?;
        cluster::record_control_nodes(&client, settings).await?;
        encryption::fetch(&client, settings).await
    }

    async fn wait_for_node_address(&self, settings: &Settings) -> Result<()> {
        let nodes = Api::<Node>::all(api::kubelet(settings).await?);
        let wanted = settings.node.address.to_string();
        api::retry(settings.node.timeouts.kubelet(), async || {
            let status = nodes.get(&settings.node.name).await?.status.unwrap_or_default();
            ensure!(
                status.addresses.iter().flatten().any(|one| one.address == wanted),
                "it has the old address"
            );
            Ok(())
        })
        .await
        .with_context(|| format!("the Node was not updated; see {}", settings.log_of("kubelet")))
    }

    async fn stored_cluster(&self, settings: &Settings) -> Result<Cluster> {
        Cluster::fetch(&api::admin(settings).await?).await
    }

    async fn publish_endpoint(&self, settings: &Settings, stored: &Cluster) -> Result<()> {
        let client = api::admin(settings).await?;
        let ca = files::read(&settings.layout.pki_file("ca.crt"))?;
        api::maintain(&client, &[objects::cluster_info(settings, &ca)]).await?;
        drop_signatures(&client).await?;
        crate::operations::versions::upload(&client, stored, &settings.endpoint()).await
    }

    async fn control_nodes(&self, settings: &Settings) -> Result<ControlNodes> {
        Ok(cluster::listed(&api::admin(settings).await?)
            .await?
            .unwrap_or_default())
    }

    async fn register(&self, settings: &Settings) -> Result<()> {
        cluster::register(
            &api::admin(settings).await?,
            &settings.node.name,
            settings.api_address(),
        )
        .await
    }

    async fn unregister(&self, settings: &Settings, name: &str) -> Result<()> {
        cluster::unregister(&api::admin(settings).await?, name).await
    }
}

/// Removes the tokens' signatures from `cluster-info` after its content has changed. Until the controller manager signs
/// it again, `join` waits for a missing signature, but refuses a wrong one.
pub(crate) async fn drop_signatures(client: &kube::Client) -> Result<()> {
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
