//! The state of a node that was taken over from upstream's kubeadm, from `adopt apply` until `adopt finish`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::io::files;
use crate::model::cluster::Cluster;
use crate::model::configuration::{Etcd, ExternalEtcd};
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::model::store;

/// The label of adopted Nodes, which upstream's kube-proxy DaemonSet avoids.
pub const LABEL: &str = "keelson.io/adopted";
/// The text of a drop-in that hides one of upstream's with the same name.
pub const DROP_IN_MASK: &str = "# Written by 'kubeadm adopt' to disable upstream's drop-in of this name.\n";

/// What the first control node publishes for the others.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Shared {
    pub cluster: Cluster,
    pub control_nodes: Vec<String>,
    /// The spec of upstream's kube-proxy DaemonSet as it was.
    pub proxy_spec: Option<Value>,
}

/// In order. Each stage is recorded before its work begins, and that work can be repeated.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum Stage {
    /// Upstream's components still run.
    Preparing,
    Converting,
    Adopted,
    RollingBack,
    /// This node runs `adopt finish`, and etcd still has the current data.
    Coordinating,
    /// The last snapshot of etcd is on this node. No API server may use etcd again.
    Restoring,
    /// kube-store has the current data.
    Moved,
    /// The control plane is stopped while the named node moves the store.
    Paused(String),
}

/// What `adopt finish` orders another node to do.
#[derive(Clone, Deserialize, Serialize)]
pub enum Step {
    Pause { coordinator: String },
    Complete,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Adoption {
    pub stage: Stage,
    /// As they will be after `adopt finish`.
    pub settings: Settings,
    pub shared: Shared,
    /// The server that `kubelet.conf` named.
    pub kubelet_server: String,
    /// The manifests of the control plane and of etcd, by the pod's name.
    pub manifests: BTreeMap<String, PathBuf>,
    pub drop_in_masks: Vec<PathBuf>,
    /// The mode of each file that is replaced or removed; `None` if it did not exist.
    pub replaced: BTreeMap<PathBuf, Option<u32>>,
}

pub fn directory(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("keelson-adoption")
}

fn state_file(layout: &Layout) -> PathBuf {
    directory(layout).join("state.json")
}

pub fn is_unfinished(layout: &Layout) -> bool {
    state_file(layout).exists()
}

/// For commands whose changes upstream's components could not follow after a rollback.
pub fn require_finished(layout: &Layout) -> anyhow::Result<()> {
    ensure!(
        !is_unfinished(layout),
        "this node's adoption is not finished: run 'kubeadm adopt finish' or 'kubeadm adopt rollback' first"
    );
    Ok(())
}

/// What `kubeadm status` says about an unfinished adoption.
pub fn notice(layout: &Layout) -> Option<String> {
    match Adoption::load(layout) {
        Ok(found) => Some(found?.stage.advice()),
        Err(error) => Some(error.to_string()),
    }
}

impl Stage {
    pub fn advice(&self) -> String {
        let unfinished = |command| {
            format!(
                "'kubeadm adopt {command}' has not finished on this node; if it was interrupted, run it again"
            )
        };
        match self {
            Self::Preparing | Self::Converting => unfinished("apply"),
            Self::Adopted => {
                "adopted; once all nodes are, run 'kubeadm adopt finish' on a control node".to_owned()
            }
            Self::RollingBack => unfinished("rollback"),
            Self::Coordinating | Self::Restoring | Self::Moved => unfinished("finish"),
            Self::Paused(coordinator) => {
                format!("the control plane waits for 'kubeadm adopt finish' on {coordinator}")
            }
        }
    }

    pub fn allows_rollback(&self) -> bool {
        matches!(
            self,
            Self::Preparing | Self::Converting | Self::Adopted | Self::RollingBack
        )
    }
}

impl Adoption {
    pub fn load(layout: &Layout) -> anyhow::Result<Option<Self>> {
        files::read_json(&state_file(layout))
    }

    /// Records a stage durably.
    pub fn enter(&mut self, stage: Stage) -> anyhow::Result<()> {
        self.stage = stage;
        files::write_secret(
            &state_file(&self.settings.layout),
            &serde_json::to_string_pretty(self)?,
        )
    }

    /// Deletes the state and the copies.
    pub fn end(&self) -> anyhow::Result<()> {
        files::remove_file(&state_file(&self.settings.layout))?;
        Ok(keelson_base::untrusted::remove(&directory(
            &self.settings.layout,
        ))?)
    }

    /// Where the original of a replaced file is kept.
    pub fn copy_of(&self, path: &Path) -> PathBuf {
        directory(&self.settings.layout).join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The settings until `adopt finish`: etcd's static pod counts as an external store.
    pub fn interim_settings(&self) -> Settings {
        let mut settings = self.settings.clone();
        if settings.has_store() {
            let (endpoints, [ca_file, cert_file, key_file]) = store::access(&settings);
            let external = Some(ExternalEtcd {
                endpoints,
                ca_file,
                cert_file,
                key_file,
            });
            settings.cluster.config.etcd = Etcd {
                external,
                ..Etcd::default()
            };
        }
        settings
    }
}
