//! The cluster model: settings that all nodes share, and the list of control nodes, both kept in ConfigMaps.

#[cfg(test)]
mod tests;

mod uploaded;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::configuration::{ClusterConfiguration, Configuration, KeelsonConfiguration, validate};

/// The ConfigMap that maps each control node's name to its API server address.
pub const CONTROL_NODES: &str = "keelson-control-nodes";

/// Settings that all nodes share.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cluster {
    pub config: ClusterConfiguration,
    #[serde(flatten, with = "super::later_settings")]
    pub keelson: KeelsonConfiguration,
    /// Overrides of the default KubeletConfiguration.
    pub kubelet: Option<Value>,
    pub proxy: Option<Value>,
    /// The control plane runs no agents (Keelson 0.1): add-ons on workers use the kubelet's identity.
    pub agentless: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster's ConfigMaps lack its {0}: start keelson-agent on a control node, which restores it, or run \
     'kubeadm init phase upload-config all' there"
)]
pub struct LostDocument(&'static str);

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
        file.keelson_file.expand(&file.keelson_defaults, self);
    }

    /// These settings after an operator's file has been applied to them.
    #[doc(hidden)]
    pub fn with(&self, file: &Configuration) -> anyhow::Result<Self> {
        let mut new = self.clone();
        new.update(file);
        file.merge("ClusterConfiguration", &self.config, &mut new.config)?;
        file.merge("KeelsonConfiguration", &self.keelson, &mut new.keelson)?;
        file.merge("KubeletConfiguration", &self.kubelet, &mut new.kubelet)?;
        file.merge("KubeProxyConfiguration", &self.proxy, &mut new.proxy)?;
        file.keelson_file.expand(&file.keelson_defaults, &mut new);
        if file.cluster.control_plane_endpoint.is_none() {
            new.follow_virtual_ip(self)?;
        }
        let mut merged = file.clone();
        (merged.cluster, merged.keelson) = (new.config.clone(), Some(new.keelson.clone()));
        validate::validate(&merged).context("invalid configuration")?;
        Ok(new)
    }

    /// Keeps the endpoint from naming an address that no node holds any more.
    fn follow_virtual_ip(&mut self, old: &Self) -> anyhow::Result<()> {
        let endpoint = &mut self.config.control_plane_endpoint;
        if endpoint.is_none() && self.keelson.virtual_ip.is_none() {
            endpoint.clone_from(&old.config.control_plane_endpoint);
        }
        let Some(former) = old.keelson.virtual_ip.map(|address| address.to_string()) else {
            return Ok(());
        };
        if endpoint
            .as_ref()
            .is_none_or(|text| text.split(':').next() == Some(&former))
        {
            let address = self.keelson.virtual_ip.with_context(|| {
                format!(
                    "this would remove virtualIP {former}, which is the cluster's endpoint: keep it, or also set \
                     controlPlaneEndpoint in a ClusterConfiguration"
                )
            })?;
            *endpoint = endpoint
                .take()
                .map(|text| text.replace(&former, &address.to_string()));
        }
        Ok(())
    }

    /// Takes the documents that the ConfigMaps have lost from a node's own settings.
    #[doc(hidden)]
    pub fn fill_missing_documents(&mut self, own: &Self) {
        if own.agentless {
            return;
        }
        if self.config == ClusterConfiguration::default() {
            self.config = own.config.clone();
        }
        // Without a KeelsonConfiguration, the kubelet's settings were read as those of 0.1.
        if std::mem::take(&mut self.agentless) {
            (self.keelson, self.kubelet) = (own.keelson.clone(), None);
        }
        self.kubelet = self.kubelet.take().or_else(|| own.kubelet.clone());
        self.proxy = self.proxy.take().or_else(|| own.proxy.clone());
    }

    /// A new node has no copy of a lost document, and must not take the defaults for the cluster's choice.
    /// `has_agents` tells a lost KeelsonConfiguration from a cluster that never had one.
    #[doc(hidden)]
    pub fn require_all_documents(&self, has_agents: bool) -> Result<(), LostDocument> {
        let lost = [
            (
                "ClusterConfiguration",
                self.config == ClusterConfiguration::default(),
            ),
            ("KubeletConfiguration", self.kubelet.is_none()),
            ("KeelsonConfiguration", self.agentless && has_agents),
        ];
        lost.iter()
            .find(|(_, is_lost)| *is_lost)
            .map_or(Ok(()), |(kind, _)| Err(LostDocument(kind)))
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
