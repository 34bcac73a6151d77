//! The settings of this node: the configuration combined with what the machine and the runtime report.

use crate::rules::runtime::resources::NodeLimits;
use crate::rules::runtime::security;
use crate::settings::thresholds::Thresholds;
use crate::settings::values::{ClusterDns, Marks};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Settings that do not change while the kubelet runs.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node_name: String,
    pub hostname: String,
    pub root_dir: PathBuf,
    pub pod_logs_dir: String,
    pub dns: ClusterDns,
    pub limits: NodeLimits,
    pub security: security::Defaults,
    pub host_ips: Vec<String>,
    /// The labels that the node registers with.
    pub labels: BTreeMap<String, String>,
    pub allocatable: BTreeMap<String, Quantity>,
    pub max_pods: usize,
    /// Longest container log before it is rotated, and how many files are kept.
    pub log_bytes_max: i64,
    pub log_files_max: usize,
    pub runtime_name: String,
    pub image_marks: Marks,
    pub thresholds: Thresholds,
    pub unsafe_sysctls: Vec<String>,
    /// Where the runtime keeps images.
    pub image_root: PathBuf,
}
