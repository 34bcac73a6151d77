//! Command-line flags, and their validation into a `Config`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{ArgAction, Args, Parser};
use keelson_base::settings::Unused;
use keelson_identity::keys::PrivateKey;
use keelson_serving::leader::LeaderFlags;

use crate::config::{Autoscaling, COMPONENT, Concurrent, Config, Signing, SigningFiles, TokenKey};
use crate::unneeded::Unneeded;
use crate::{duration, table};

/// Runs the controllers of a Kubernetes cluster.
#[derive(Debug, Parser)]
#[command(
    args_override_self = true,
    name = "kube-controller-manager",
    version,
    about,
    disable_help_subcommand = true
)]
pub struct Flags {
    /// Path to the kubeconfig file. Defaults to the in-cluster service account.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// The address of the Kubernetes API server (overrides any value in kubeconfig).
    #[arg(long)]
    pub master: Option<String>,
    /// HTTPS port for health checks and metrics; 0 disables it.
    #[arg(long, default_value_t = 10257)]
    pub secure_port: u16,
    /// TLS, authentication and authorization of the HTTPS port.
    #[command(flatten)]
    pub serving: keelson_serving::Flags,
    /// No effect: only cloud controllers use the cluster name.
    #[arg(long, default_value = "kubernetes")]
    pub cluster_name: String,
    /// Controllers to enable: '*' is all that are on by default, 'foo' enables, '-foo' disables.
    #[arg(long, value_delimiter = ',', default_value = "*")]
    pub controllers: Vec<String>,
    /// Use one service account per controller.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub use_service_account_credentials: bool,
    /// CA bundle for kube-root-ca.crt ConfigMaps and token Secrets. Defaults to the CA of the kubeconfig.
    #[arg(long)]
    pub root_ca_file: Option<PathBuf>,
    /// PEM private key that signs the tokens in service account Secrets.
    #[arg(long)]
    pub service_account_private_key_file: Option<PathBuf>,
    /// Delete objects whose owners are gone.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = true)]
    pub enable_garbage_collector: bool,
    /// Never force-detach volumes from an unhealthy node that fails to unmount them.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub disable_force_detach_on_timeout: bool,
    /// Time after which an unused auto-generated token is invalidated, and after which an invalid one is deleted.
    #[arg(long, value_parser = duration::parse, default_value = "8760h")]
    legacy_service_account_token_clean_up_period: Duration,
    /// Interval between full recounts of each ResourceQuota.
    #[arg(long, value_parser = duration::parse_interval, default_value = "5m")]
    resource_quota_sync_period: Duration,
    #[command(flatten)]
    autoscaling: Autoscaling,
    /// Time for which an autoscaler's highest recommendation delays a scale-down, unless its behavior sets a window.
    #[arg(long = "horizontal-pod-autoscaler-downscale-stabilization", value_parser = duration::parse,
        default_value = "5m")]
    pub(crate) downscale_stabilization: Duration,
    /// Interval at which each controller plans all its objects again from its caches.
    #[arg(long, value_parser = duration::parse, default_value = "10m")]
    pub(crate) min_resync_period: Duration,
    /// Upstream flags that have no effect.
    #[command(flatten)]
    pub unused: Unused<Unneeded>,
    #[command(flatten)]
    leader: LeaderFlags,
    #[command(flatten)]
    network: NetworkFlags,
    #[command(flatten)]
    signing: SigningFlags,
    #[command(flatten)]
    node: NodeFlags,
    #[command(flatten)]
    concurrent: Concurrent,
    /// Logging.
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}

/// Pod and service networks.
#[derive(Debug, Args)]
struct NetworkFlags {
    /// Allocate a pod CIDR to each node.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    allocate_node_cidrs: bool,
    /// Pod CIDRs of the cluster, at most one per IP family.
    #[arg(long, value_delimiter = ',')]
    cluster_cidr: Vec<ipnet::IpNet>,
    /// Service CIDRs, which are never allocated to nodes.
    #[arg(long, value_delimiter = ',')]
    service_cluster_ip_range: Vec<ipnet::IpNet>,
    /// Mask size for node ranges (24 for IPv4, 64 for IPv6).
    #[arg(long)]
    node_cidr_mask_size: Option<u8>,
    /// Mask size for IPv4 node ranges.
    #[arg(long)]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// Mask size for IPv6 node ranges.
    #[arg(long)]
    node_cidr_mask_size_ipv6: Option<u8>,
    /// Must be "RangeAllocator".
    #[arg(long, default_value = "RangeAllocator")]
    cidr_allocator_type: String,
}

/// Certificate signing.
#[derive(Debug, Args)]
struct SigningFlags {
    /// CA certificate for signers without a CA of their own.
    #[arg(long)]
    cluster_signing_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-cert-file.
    #[arg(long)]
    cluster_signing_key_file: Option<PathBuf>,
    /// Maximum lifetime of signed certificates.
    #[arg(long, value_parser = duration::parse, default_value = "8760h")]
    cluster_signing_duration: Duration,
    /// CA for kubernetes.io/kubelet-serving.
    #[arg(long)]
    cluster_signing_kubelet_serving_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-kubelet-serving-cert-file.
    #[arg(long)]
    cluster_signing_kubelet_serving_key_file: Option<PathBuf>,
    /// CA for kubernetes.io/kube-apiserver-client-kubelet.
    #[arg(long)]
    cluster_signing_kubelet_client_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-kubelet-client-cert-file.
    #[arg(long)]
    cluster_signing_kubelet_client_key_file: Option<PathBuf>,
    /// CA for kubernetes.io/kube-apiserver-client.
    #[arg(long)]
    cluster_signing_kube_apiserver_client_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-kube-apiserver-client-cert-file.
    #[arg(long)]
    cluster_signing_kube_apiserver_client_key_file: Option<PathBuf>,
    /// CA for kubernetes.io/legacy-unknown.
    #[arg(long)]
    cluster_signing_legacy_unknown_cert_file: Option<PathBuf>,
    /// Private key for --cluster-signing-legacy-unknown-cert-file.
    #[arg(long)]
    cluster_signing_legacy_unknown_key_file: Option<PathBuf>,
}

/// Node lifecycle and pod garbage.
#[derive(Debug, Args)]
struct NodeFlags {
    /// Time for which a node must be unready before it may be tainted NoExecute.
    #[arg(long, value_parser = duration::parse, default_value = "5s")]
    node_monitor_period: Duration,
    /// Time without a heartbeat after which a node's status becomes Unknown.
    #[arg(long, value_parser = duration::parse, default_value = "50s")]
    node_monitor_grace_period: Duration,
    /// The grace period of a node that has never reported its status.
    #[arg(long, value_parser = duration::parse, default_value = "1m")]
    node_startup_grace_period: Duration,
    /// Nodes per second whose pods are evicted, in a healthy zone.
    #[arg(long, default_value_t = 0.1)]
    node_eviction_rate: f32,
    /// Nodes per second whose pods are evicted, in a large unhealthy zone.
    #[arg(long, default_value_t = 0.01)]
    secondary_node_eviction_rate: f32,
    /// Fraction of unready nodes at which a zone is unhealthy.
    #[arg(long, default_value_t = 0.55)]
    unhealthy_zone_threshold: f32,
    /// Unhealthy zones with at most this many nodes stop evicting.
    #[arg(long, default_value_t = 50)]
    large_cluster_size_threshold: i32,
    /// Number of finished pods to keep; 0 or less keeps all.
    #[arg(long, default_value_t = 12500, allow_negative_numbers = true)]
    terminated_pod_gc_threshold: i32,
}

impl TryFrom<Flags> for Config {
    type Error = anyhow::Error;

    fn try_from(flags: Flags) -> anyhow::Result<Self> {
        let mut controllers = flags.controllers;
        // `--controllers=` is the empty list.
        controllers.retain(|name| !name.is_empty());
        table::check_names(&controllers)?;
        flags.unused.warn();
        if flags.cluster_name != "kubernetes" {
            tracing::warn!("--cluster-name has no effect here: only cloud controllers use it");
        }
        if !flags.enable_garbage_collector {
            controllers.insert(0, "-garbage-collector-controller".to_owned());
        }
        let root_ca = flags.root_ca_file.as_ref().map(|path| {
            std::fs::read_to_string(path)
                .with_context(|| format!("cannot read --root-ca-file {}", path.display()))
        });
        let node = flags.node;
        Ok(Self {
            kubeconfig: flags.kubeconfig,
            master: flags.master,
            controllers,
            leader_election: flags.leader.config(COMPONENT)?,
            use_service_account_credentials: flags.use_service_account_credentials,
            root_ca: root_ca.transpose()?,
            secure_port: flags.secure_port,
            serving: flags.serving,
            node_ranges: node_ranges(&flags.network)?,
            service_ranges: flags.network.service_cluster_ip_range,
            signing: signing(flags.signing)?,
            node_monitor_period: node.node_monitor_period,
            node_monitor_grace_period: node.node_monitor_grace_period,
            node_startup_grace_period: node.node_startup_grace_period,
            node_eviction_rate: node.node_eviction_rate,
            secondary_node_eviction_rate: node.secondary_node_eviction_rate,
            unhealthy_zone_threshold: node.unhealthy_zone_threshold,
            large_cluster_size_threshold: node.large_cluster_size_threshold,
            terminated_pod_gc_threshold: node.terminated_pod_gc_threshold,
            disable_force_detach_on_timeout: flags.disable_force_detach_on_timeout,
            concurrent: flags.concurrent,
            token_key: flags
                .service_account_private_key_file
                .as_deref()
                .map(read_token_key)
                .transpose()?,
            legacy_token_clean_up_period: flags.legacy_service_account_token_clean_up_period,
            resource_quota_sync_period: flags.resource_quota_sync_period,
            autoscaling: flags.autoscaling,
        })
    }
}

impl Flags {
    /// Warnings about values that upstream refuses and earlier releases accepted. `given` has each flag's text by name.
    pub(crate) fn warnings(&self, given: &BTreeMap<String, String>) -> Vec<String> {
        let mut warnings: Vec<_> = given
            .iter()
            .filter(|(name, value)| name.ends_with("-syncs") && value.parse() == Ok(0_usize))
            .map(|(name, _)| format!("--{name}=0 does not stop its controller; use --controllers for that"))
            .collect();
        for (name, workers) in [
            (
                "concurrent-service-endpoint-syncs",
                self.concurrent.service_endpoint_syncs,
            ),
            (
                "mirroring-concurrent-service-endpoint-syncs",
                self.concurrent.mirroring_syncs,
            ),
        ] {
            if workers > 50 {
                warnings.push(format!("--{name} should be at most 50"));
            }
        }
        let signing = &self.signing;
        let own_signers = [
            &signing.cluster_signing_kubelet_serving_cert_file,
            &signing.cluster_signing_kubelet_client_cert_file,
            &signing.cluster_signing_kube_apiserver_client_cert_file,
            &signing.cluster_signing_legacy_unknown_cert_file,
        ];
        if signing.cluster_signing_cert_file.is_some() && own_signers.iter().any(|file| file.is_some()) {
            let warning = "--cluster-signing-cert-file should not be combined with a signer's own CA; \
                           it is used only for the signers without one";
            warnings.push(warning.to_owned());
        }
        if self.network.service_cluster_ip_range.len() > 2 {
            warnings
                .push("--service-cluster-ip-range should be one range, or one of each IP family".to_owned());
        }
        if !self.network.allocate_node_cidrs && self.network.cidr_allocator_type != "RangeAllocator" {
            warnings.push("--cidr-allocator-type has no effect here: only RangeAllocator exists".to_owned());
        }
        warnings
    }
}

fn node_ranges(flags: &NetworkFlags) -> anyhow::Result<Vec<(ipnet::IpNet, u8)>> {
    if !flags.allocate_node_cidrs {
        return Ok(Vec::new());
    }
    if flags.cidr_allocator_type != "RangeAllocator" {
        bail!("--cidr-allocator-type must be \"RangeAllocator\"");
    }
    if flags.cluster_cidr.is_empty() {
        bail!("--allocate-node-cidrs needs --cluster-cidr");
    }
    if flags.cluster_cidr.len() > 2 {
        bail!("--cluster-cidr takes one range, or one of each IP family");
    }
    let size = |range: &ipnet::IpNet| match range {
        ipnet::IpNet::V4(_) => flags
            .node_cidr_mask_size_ipv4
            .or(flags.node_cidr_mask_size)
            .unwrap_or(24),
        ipnet::IpNet::V6(_) => flags
            .node_cidr_mask_size_ipv6
            .or(flags.node_cidr_mask_size)
            .unwrap_or(64),
    };
    let mut ranges = Vec::new();
    for range in &flags.cluster_cidr {
        let size = size(range);
        if size < range.prefix_len() || size > range.max_prefix_len() || size - range.prefix_len() > 16 {
            bail!(
                "node mask size /{size} does not fit --cluster-cidr {range}: it may be up to 16 bits longer"
            );
        }
        ranges.push((range.trunc(), size));
    }
    Ok(ranges)
}

fn signing(flags: SigningFlags) -> anyhow::Result<Signing> {
    let pair = |cert: Option<PathBuf>, key: Option<PathBuf>, name: &str| match (cert, key) {
        (Some(cert), Some(key)) => Ok(Some(SigningFiles { cert, key })),
        (None, None) => Ok(None),
        _ => bail!(
            "--cluster-signing-{name}cert-file and --cluster-signing-{name}key-file must be given together"
        ),
    };
    let all = pair(
        flags.cluster_signing_cert_file,
        flags.cluster_signing_key_file,
        "",
    )?;
    let own = |own: Option<SigningFiles>| own.or_else(|| all.clone());
    Ok(Signing {
        kubelet_serving: own(pair(
            flags.cluster_signing_kubelet_serving_cert_file,
            flags.cluster_signing_kubelet_serving_key_file,
            "kubelet-serving-",
        )?),
        kubelet_client: own(pair(
            flags.cluster_signing_kubelet_client_cert_file,
            flags.cluster_signing_kubelet_client_key_file,
            "kubelet-client-",
        )?),
        apiserver_client: own(pair(
            flags.cluster_signing_kube_apiserver_client_cert_file,
            flags.cluster_signing_kube_apiserver_client_key_file,
            "kube-apiserver-client-",
        )?),
        legacy_unknown: own(pair(
            flags.cluster_signing_legacy_unknown_cert_file,
            flags.cluster_signing_legacy_unknown_key_file,
            "legacy-unknown-",
        )?),
        duration: flags.cluster_signing_duration,
    })
}

fn read_token_key(path: &Path) -> anyhow::Result<TokenKey> {
    let context = || format!("cannot use --service-account-private-key-file {}", path.display());
    let key = PrivateKey::from_pem(&std::fs::read(path).with_context(context)?);
    Ok(TokenKey(Arc::new(key.with_context(context)?)))
}

#[cfg(test)]
mod tests;
