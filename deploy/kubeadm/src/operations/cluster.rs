//! Reading and writing the ConfigMaps that hold the cluster's settings and its list of control nodes.

use std::net::SocketAddr;

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use serde_json::json;

use crate::model::cluster::{CONTROL_NODES, Cluster, ControlNodes};
use crate::model::configuration;
use crate::operations::api;
use crate::render::objects;

impl Cluster {
    /// Reads the model from the `kubeadm-config` and `kubelet-config` ConfigMaps.
    pub async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let mut documents = Vec::new();
        for name in ["kubeadm-config", "kubelet-config"] {
            let found = config_maps(client)
                .get(name)
                .await
                .with_context(|| format!("read ConfigMap {name}"))?;
            documents.extend(found.data.unwrap_or_default().into_values());
        }
        Self::from_uploaded(&documents)
    }

    /// Parses the documents of both ConfigMaps.
    pub(crate) fn from_uploaded(documents: &[String]) -> anyhow::Result<Self> {
        let stored = configuration::parse(&documents.join("\n---\n"))
            .context("invalid configuration in ConfigMap kubeadm-config or kubelet-config")?;
        let mut cluster = Self {
            agentless: stored.keelson.is_none(),
            ..Self::default()
        };
        cluster.update(&stored);
        cluster.forget_node_settings();
        Ok(cluster)
    }

    /// Drops kubelet settings that each node derives itself: standard paths, and what 0.1 fixed at `init`.
    fn forget_node_settings(&mut self) {
        let Some(kubelet) = &mut self.kubelet else { return };
        let standard = crate::model::layout::Layout::default();
        for (pointer, path) in [
            ("/podLogsDir", standard.pod_logs()),
            ("/staticPodPath", standard.manifests()),
            ("/authentication/x509/clientCAFile", standard.pki_file("ca.crt")),
        ] {
            if self.agentless || kubelet.pointer(pointer) == Some(&json!(path)) {
                configuration::take(kubelet, pointer);
            }
        }
        if self.agentless && kubelet["cgroupDriver"] == "cgroupfs" {
            configuration::take(kubelet, "/cgroupDriver");
        }
    }
}

/// The ConfigMaps of `kube-system`.
pub fn config_maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), "kube-system")
}

/// Parses the [`CONTROL_NODES`] ConfigMap.
pub fn parse_control_nodes(config_map: ConfigMap) -> anyhow::Result<ControlNodes> {
    let parse = |(name, address): (String, String)| {
        Ok((
            name,
            address
                .parse()
                .with_context(|| format!("ConfigMap {CONTROL_NODES}: {address:?}"))?,
        ))
    };
    config_map
        .data
        .unwrap_or_default()
        .into_iter()
        .map(parse)
        .collect()
}

/// Reads the list of control nodes.
pub async fn control_nodes(client: &Client) -> anyhow::Result<ControlNodes> {
    let found = config_maps(client)
        .get_opt(CONTROL_NODES)
        .await
        .context("read the list of control nodes")?;
    parse_control_nodes(found.unwrap_or_default())
}

/// Adds a control node to the list.
pub async fn register(client: &Client, name: &str, address: SocketAddr) -> anyhow::Result<()> {
    api::ensure(
        client,
        &objects::config_map(CONTROL_NODES, &json!({name: address})),
    )
    .await
}

/// Removes a control node from the list.
pub async fn unregister(client: &Client, name: &str) -> anyhow::Result<()> {
    let patch = kube::api::Patch::Merge(json!({"data": {name: null}}));
    let patched = config_maps(client)
        .patch(CONTROL_NODES, &kube::api::PatchParams::default(), &patch)
        .await;
    patched.map(drop).context("update the list of control nodes")
}
