//! The validated configuration that the controllers read.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keelson_client::election;
use keelson_identity::keys::PrivateKey;

pub use crate::compat::Flags;
use crate::duration;

/// Name of the component, of its lease, and of its user agent.
pub const COMPONENT: &str = "kube-controller-manager";

/// The number of workers of each controller.
#[derive(Clone, Debug, Args)]
#[command(rename_all = "kebab-case")]
pub struct Concurrent {
    /// Number of workers for Deployments.
    #[arg(long = "concurrent-deployment-syncs", default_value_t = 5)]
    pub deployment_syncs: usize,
    /// Number of workers for ReplicaSets.
    #[arg(long = "concurrent-replicaset-syncs", default_value_t = 5)]
    pub replicaset_syncs: usize,
    /// Number of workers for ReplicationControllers.
    #[arg(
        long = "concurrent-rc-syncs",
        alias = "concurrent_rc_syncs",
        default_value_t = 5
    )]
    pub rc_syncs: usize,
    /// Number of workers for DaemonSets.
    #[arg(long = "concurrent-daemonset-syncs", default_value_t = 2)]
    pub daemonset_syncs: usize,
    /// Number of workers for StatefulSets.
    #[arg(long = "concurrent-statefulset-syncs", default_value_t = 5)]
    pub statefulset_syncs: usize,
    /// Number of workers for Jobs.
    #[arg(long = "concurrent-job-syncs", default_value_t = 5)]
    pub job_syncs: usize,
    /// Number of workers for CronJobs.
    #[arg(long = "concurrent-cron-job-syncs", default_value_t = 5)]
    pub cron_job_syncs: usize,
    /// Number of workers for Endpoints.
    #[arg(long = "concurrent-endpoint-syncs", default_value_t = 5)]
    pub endpoint_syncs: usize,
    /// Number of workers for EndpointSlices.
    #[arg(long = "concurrent-service-endpoint-syncs", default_value_t = 5)]
    pub service_endpoint_syncs: usize,
    /// Number of workers for mirrored EndpointSlices.
    #[arg(long = "mirroring-concurrent-service-endpoint-syncs", default_value_t = 5)]
    pub mirroring_syncs: usize,
    /// Number of workers for Namespaces.
    #[arg(long = "concurrent-namespace-syncs", default_value_t = 10)]
    pub namespace_syncs: usize,
    /// Number of workers for garbage collection.
    #[arg(long = "concurrent-gc-syncs", default_value_t = 20)]
    pub gc_syncs: usize,
    /// Number of workers for ResourceQuotas.
    #[arg(long = "concurrent-resource-quota-syncs", default_value_t = 5)]
    pub resource_quota_syncs: usize,
    /// Number of workers for token Secrets.
    #[arg(long = "concurrent-serviceaccount-token-syncs", default_value_t = 5)]
    pub serviceaccount_token_syncs: usize,
    /// Number of workers for finished Jobs with a TTL.
    #[arg(long = "concurrent-ttl-after-finished-syncs", default_value_t = 5)]
    pub ttl_after_finished_syncs: usize,
    /// Number of workers for Pods with ephemeral volumes.
    #[arg(long = "concurrent-ephemeralvolume-syncs", default_value_t = 5)]
    pub ephemeralvolume_syncs: usize,
    /// Number of workers for PodDisruptionBudgets.
    #[arg(long = "concurrent-disruption-syncs", default_value_t = 2)]
    pub disruption_syncs: usize,
    /// Number of workers for HorizontalPodAutoscalers.
    #[arg(long = "concurrent-horizontal-pod-autoscaler-syncs", default_value_t = 5)]
    pub horizontal_pod_autoscaler_syncs: usize,
    /// Number of workers for ResourceClaims.
    #[arg(long = "concurrent-resourceclaim-syncs", default_value_t = 50)]
    pub resourceclaim_syncs: usize,
    /// Number of workers for device taint evictions.
    #[arg(long = "concurrent-device-taint-eviction-syncs", default_value_t = 8)]
    pub device_taint_eviction_syncs: usize,
}

/// Horizontal pod autoscaling.
#[derive(Clone, Copy, Debug, Args)]
pub struct Autoscaling {
    /// Interval between evaluations of each HorizontalPodAutoscaler.
    #[arg(long = "horizontal-pod-autoscaler-sync-period", value_parser = duration::parse_interval,
        default_value = "15s")]
    pub sync_period: Duration,
    /// Relative deviation from the target below which an autoscaler does not scale.
    #[arg(long = "horizontal-pod-autoscaler-tolerance", default_value_t = 0.1)]
    pub tolerance: f64,
}

/// The key that signs service account tokens.
#[derive(Clone)]
pub struct TokenKey(pub Arc<PrivateKey>);

impl std::fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenKey")
    }
}

/// DER certificates as PEM.
pub(crate) fn pem_bundle(certificates: &[Vec<u8>]) -> String {
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    certificates
        .iter()
        .map(|der| pem::encode_config(&pem::Pem::new("CERTIFICATE", der.as_slice()), format))
        .collect()
}

/// A CA's files.
#[derive(Clone, Debug)]
pub struct SigningFiles {
    /// Certificate.
    pub cert: PathBuf,
    /// Key.
    pub key: PathBuf,
}

/// CA files per signer.
#[derive(Clone, Debug, Default)]
pub struct Signing {
    /// kubernetes.io/kubelet-serving
    pub kubelet_serving: Option<SigningFiles>,
    /// kubernetes.io/kube-apiserver-client-kubelet
    pub kubelet_client: Option<SigningFiles>,
    /// kubernetes.io/kube-apiserver-client
    pub apiserver_client: Option<SigningFiles>,
    /// kubernetes.io/legacy-unknown
    pub legacy_unknown: Option<SigningFiles>,
    /// Longest lifetime.
    pub duration: Duration,
}

/// The validated configuration.
#[derive(Debug)]
pub struct Config {
    /// `None` means the in-cluster service account.
    pub kubeconfig: Option<PathBuf>,
    /// Overrides the kubeconfig's server address.
    pub master: Option<String>,
    /// Names from --controllers.
    pub controllers: Vec<String>,
    /// `None` disables leader election.
    pub leader_election: Option<election::Config>,
    /// A service account per controller.
    pub use_service_account_credentials: bool,
    /// Content of --root-ca-file.
    pub root_ca: Option<String>,
    /// 0 disables the port.
    pub secure_port: u16,
    /// TLS, authentication and authorization of that port.
    pub serving: keelson_serving::Flags,
    /// Cluster CIDRs with their node mask sizes. Empty if node CIDRs are not allocated.
    pub node_ranges: Vec<(ipnet::IpNet, u8)>,
    /// Never allocated to nodes.
    pub service_ranges: Vec<ipnet::IpNet>,
    /// Certificate signers.
    pub signing: Signing,
    /// See flags.
    pub node_monitor_period: Duration,
    /// See flags.
    pub node_monitor_grace_period: Duration,
    /// See flags.
    pub node_startup_grace_period: Duration,
    /// See flags.
    pub node_eviction_rate: f32,
    /// See flags.
    pub secondary_node_eviction_rate: f32,
    /// See flags.
    pub unhealthy_zone_threshold: f32,
    /// See flags.
    pub large_cluster_size_threshold: i32,
    /// See flags.
    pub terminated_pod_gc_threshold: i32,
    /// See flags.
    pub disable_force_detach_on_timeout: bool,
    /// See flags.
    pub concurrent: Concurrent,
    /// Content of --service-account-private-key-file.
    pub token_key: Option<TokenKey>,
    /// See flags.
    pub legacy_token_clean_up_period: Duration,
    /// See flags.
    pub resource_quota_sync_period: Duration,
    /// See flags.
    pub autoscaling: Autoscaling,
}
