//! The cluster model: settings that all nodes share, and the list of control nodes, both kept in ConfigMaps.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::configuration::{ClusterConfiguration, Configuration, KeelsonConfiguration};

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
}

/// API server addresses by node name.
pub type ControlNodes = BTreeMap<String, SocketAddr>;
