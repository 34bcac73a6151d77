//! The configuration file with the fields of release 0.3, and the functions that take or return it.

use crate::settings::file::{
    self as live, Authentication, Authorization, CrashLoopBackOff, Error, MemorySwap,
};
use crate::settings::shutdown_stages::{self, Stage};
use crate::settings::thresholds::Thresholds;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

freeze! {
    live::KubeletConfiguration =>
    #[derive(Clone, Debug, Default, Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
    pub struct KubeletConfiguration {
        pub api_version: String,
        pub kind: String,
        pub address: Option<String>,
        pub port: Option<u16>,
        pub enable_server: Option<bool>,
        pub enable_debugging_handlers: Option<bool>,
        pub enable_system_log_handler: Option<bool>,
        pub healthz_bind_address: Option<String>,
        pub healthz_port: Option<u16>,
        pub tls_cert_file: Option<String>,
        pub tls_private_key_file: Option<String>,
        pub tls_cipher_suites: Vec<String>,
        pub tls_min_version: String,
        pub tls_curve_preferences: Vec<u16>,
        pub rotate_certificates: Option<bool>,
        #[serde(rename = "serverTLSBootstrap")]
        pub server_tls_bootstrap: Option<bool>,
        pub authentication: Authentication,
        pub authorization: Authorization,
        pub cluster_domain: Option<String>,
        #[serde(rename = "clusterDNS")]
        pub cluster_dns: Option<Vec<String>>,
        pub resolv_conf: Option<String>,
        pub container_runtime_endpoint: Option<String>,
        pub cgroup_driver: Option<String>,
        pub cgroup_root: Option<String>,
        #[serde(rename = "cgroupsPerQOS")]
        pub cgroups_per_qos: Option<bool>,
        pub fail_cgroup_v1: Option<bool>,
        #[serde(rename = "cpuCFSQuota")]
        pub cpu_cfs_quota: Option<bool>,
        pub max_pods: Option<usize>,
        pub pods_per_core: Option<usize>,
        #[serde(rename = "podCIDR")]
        pub pod_cidr: Option<String>,
        pub pod_pids_limit: Option<i64>,
        pub pod_logs_dir: Option<String>,
        pub static_pod_path: Option<String>,
        pub crash_loop_back_off: CrashLoopBackOff,
        pub container_log_max_size: Option<String>,
        pub container_log_max_files: Option<usize>,
        pub node_status_update_frequency: Option<String>,
        pub node_status_report_frequency: Option<String>,
        pub node_status_max_images: Option<i64>,
        pub node_lease_duration_seconds: Option<i32>,
        pub register_node: Option<bool>,
        pub register_with_taints: Option<Vec<k8s_openapi::api::core::v1::Taint>>,
        #[serde(rename = "providerID")]
        pub provider_id: Option<String>,
        pub seccomp_default: Option<bool>,
        pub allowed_unsafe_sysctls: Vec<String>,
        pub system_reserved: BTreeMap<String, String>,
        pub kube_reserved: BTreeMap<String, String>,
        #[serde(rename = "reservedSystemCPUs")]
        pub reserved_system_cpus: String,
        pub enforce_node_allocatable: Option<Vec<String>>,
        #[serde(rename = "imageGCHighThresholdPercent")]
        pub image_gc_high_threshold_percent: Option<i32>,
        #[serde(rename = "imageGCLowThresholdPercent")]
        pub image_gc_low_threshold_percent: Option<i32>,
        pub eviction_hard: Option<BTreeMap<String, String>>,
        pub merge_default_eviction_settings: Option<bool>,
        pub eviction_soft: BTreeMap<String, String>,
        pub eviction_soft_grace_period: BTreeMap<String, String>,
        pub eviction_minimum_reclaim: BTreeMap<String, String>,
        pub eviction_pressure_transition_period: Option<String>,
        pub eviction_max_pod_grace_period: i64,
        pub local_storage_capacity_isolation: Option<bool>,
        pub fail_swap_on: bool,
        pub memory_swap: MemorySwap,
        pub protect_kernel_defaults: bool,
        pub oom_score_adj: Option<i32>,
        #[serde(rename = "singleProcessOOMKill")]
        pub single_process_oom_kill: bool,
        pub image_service_endpoint: Option<String>,
        pub runtime_request_timeout: Option<String>,
        #[serde(rename = "imageMinimumGCAge")]
        pub image_minimum_gc_age: Option<String>,
        #[serde(rename = "imageMaximumGCAge")]
        pub image_maximum_gc_age: Option<String>,
        pub image_pull_credentials_verification_policy: String,
        pub preloaded_images_verification_allowlist: Vec<String>,
        pub serialize_image_pulls: bool,
        pub max_parallel_image_pulls: Option<u16>,
        pub sync_frequency: Option<String>,
        pub cpu_manager_policy: String,
        pub cpu_manager_policy_options: BTreeMap<String, String>,
        pub shutdown_grace_period: Option<String>,
        pub shutdown_grace_period_critical_pods: Option<String>,
        pub shutdown_grace_period_by_pod_priority: Vec<Stage>,
    }
}

#[deprecated(since = "0.6.0")]
pub fn typed(value: Value) -> Result<(KubeletConfiguration, Vec<String>), Error> {
    live::typed(value).map(|(file, warnings)| (KubeletConfiguration::of(file), warnings))
}

#[deprecated(since = "0.6.0")]
pub fn decode(value: Value) -> Result<KubeletConfiguration, Error> {
    live::decode(value).map(KubeletConfiguration::of)
}

#[deprecated(since = "0.6.0")]
pub fn from_file(file: &KubeletConfiguration) -> Result<Vec<Stage>, Error> {
    shutdown_stages::from_file(&file.live())
}

impl Thresholds {
    #[deprecated(since = "0.6.0")]
    pub fn new(file: &KubeletConfiguration) -> Result<Self, Error> {
        Self::from_file(&file.live())
    }
}
