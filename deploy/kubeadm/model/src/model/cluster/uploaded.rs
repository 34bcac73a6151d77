//! The cluster's settings as they are stored in its ConfigMaps.

use anyhow::Context;
use serde_json::json;

use super::Cluster;
use crate::model::configuration;

impl Cluster {
    /// Parses the documents of both ConfigMaps.
    #[doc(hidden)]
    pub fn from_uploaded(documents: &[String]) -> anyhow::Result<Self> {
        let stored = configuration::parse_uploaded(&documents.join("\n---\n"))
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
