//! The cluster model: settings that all nodes share, and the list of control nodes, both kept in ConfigMaps.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::configuration::{self, ClusterConfiguration, Configuration, KeelsonConfiguration};
use crate::{objects, yaml};

/// The ConfigMap that maps each control node's name to its API server address.
pub const CONTROL_NODES: &str = "keelson-control-nodes";

/// Settings that all nodes share.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cluster {
    pub config: ClusterConfiguration,
    pub keelson: KeelsonConfiguration,
    /// Overrides of the default KubeletConfiguration.
    pub kubelet: Option<Value>,
    pub proxy: Option<Value>,
    /// The control plane runs no agents (Keelson 0.1): add-ons on workers use the kubelet's identity.
    pub agentless: bool,
}

impl Cluster {
    /// Replaces each part for which the file has a document.
    pub fn update(&mut self, file: &Configuration) {
        if file.has("ClusterConfiguration") {
            self.config = file.cluster.clone();
        }
        if let Some(keelson) = &file.keelson {
            self.keelson = keelson.clone();
        }
        self.kubelet = file.kubelet.clone().or(self.kubelet.take());
        self.proxy = file.proxy.clone().or(self.proxy.take());
    }

    pub fn name(&self) -> &str {
        self.config.cluster_name.as_deref().unwrap_or("kubernetes")
    }

    pub fn service_cidr(&self) -> &str {
        self.config
            .networking
            .service_subnet
            .as_deref()
            .unwrap_or("10.96.0.0/12")
    }

    pub fn pod_cidr(&self) -> &str {
        self.config
            .networking
            .pod_subnet
            .as_deref()
            .unwrap_or("10.244.0.0/16")
    }

    pub fn dns_domain(&self) -> &str {
        self.config
            .networking
            .dns_domain
            .as_deref()
            .unwrap_or("cluster.local")
    }

    /// Whether each control node runs a store member.
    pub fn is_stacked(&self) -> bool {
        self.config.etcd.external.is_none()
    }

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
        let standard = crate::layout::Layout::default();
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

    /// The `kubeadm-config` ConfigMap, with defaults filled in for the tools that read it.
    pub fn config_map(&self, endpoint: &str) -> Value {
        let mut config = configuration::document("ClusterConfiguration", &self.config);
        let resolved = json!({
            "kubernetesVersion": keelson_base::version::KUBERNETES,
            "clusterName": self.name(),
            "controlPlaneEndpoint": endpoint,
            "networking": {
                "dnsDomain": self.dns_domain(), "podSubnet": self.pod_cidr(), "serviceSubnet": self.service_cidr(),
            },
        });
        configuration::overlay(&mut config, &resolved);
        if !self.is_stacked() {
            configuration::take(&mut config, "/etcd/local");
        }
        let mut data = json!({
            "ClusterConfiguration": yaml::render(&config),
            "KeelsonConfiguration": yaml::render(&configuration::document("KeelsonConfiguration", &self.keelson)),
        });
        if self.agentless {
            configuration::take(&mut data, "/KeelsonConfiguration");
        }
        if let Some(proxy) = &self.proxy {
            data["KubeProxyConfiguration"] =
                yaml::render(&configuration::document("KubeProxyConfiguration", proxy)).into();
        }
        objects::config_map("kubeadm-config", &data)
    }
}

/// The ConfigMaps of `kube-system`.
pub fn config_maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), "kube-system")
}

/// API server addresses by node name.
pub type ControlNodes = BTreeMap<String, SocketAddr>;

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
    objects::ensure(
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploaded_configuration_parses_back() {
        let mut cluster = Cluster::default();
        cluster.config.proxy.disabled = true;
        cluster.keelson.network.disabled = true;
        let data = &cluster.config_map("api.example:443")["data"];
        let parse = |key: &str| configuration::parse(data[key].as_str().unwrap()).unwrap();
        assert!(parse("ClusterConfiguration").cluster.proxy.disabled);
        assert_eq!(parse("KeelsonConfiguration").keelson, Some(cluster.keelson));
    }
}
