//! keelson-network's flags.

use std::path::PathBuf;

use clap::{ArgAction, Parser};
use ipnet::IpNet;

use crate::plan::Backend;

/// The default of `--health-port`.
pub(crate) const HEALTH_PORT: u16 = 10265;
/// The default of `--ingress-user`.
pub(crate) const INGRESS_USER: &str = "keelson-ingress";

/// Connects pods across nodes and enforces NetworkPolicy.
#[derive(Parser, Clone, Debug)]
#[command(name = "keelson-network", version = keelson_base::version::FULL, args_override_self = true)]
#[non_exhaustive]
pub struct CommandLine {
    #[command(flatten)]
    pub flags: Flags,
    /// Port for health checks on 127.0.0.1. 0 disables it.
    #[arg(long, default_value_t = HEALTH_PORT)]
    pub health_port: u16,
    /// Encryption of pod traffic between nodes. Without this flag, a node that has encrypted keeps doing so.
    #[arg(long, value_enum)]
    pub(crate) encryption: Option<EncryptionMode>,
    /// Path to a kubeconfig file that may patch this node's Node, to publish its public key. Defaults to --kubeconfig.
    #[arg(long)]
    pub(crate) node_kubeconfig: Option<PathBuf>,
    /// Name or ID of the user whose connections NetworkPolicy treats as those of the ingress.
    #[arg(long, default_value = INGRESS_USER)]
    pub(crate) ingress_user: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum EncryptionMode {
    /// WireGuard on UDP port 8473, with no fallback to plain text.
    Wireguard,
    /// WireGuard where both nodes have it, otherwise plain text. The step before turning it off.
    Permissive,
    /// Plain text. Deletes the node's key.
    Off,
}

/// Connects pods across nodes and enforces NetworkPolicy.
#[derive(Parser, Clone, Debug)]
#[command(name = "keelson-network", version = keelson_base::version::FULL, args_override_self = true)]
pub struct Flags {
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Name of this node. Defaults to the hostname.
    #[arg(long, env = "NODE_NAME")]
    pub node_name: Option<String>,
    /// Directory from which the container runtime reads its CNI configuration.
    #[arg(long, default_value = "/etc/cni/net.d")]
    pub cni_conf_dir: PathBuf,
    /// Directory in which the container runtime caches CNI results and host-local records its addresses.
    #[arg(long, default_value = "/var/lib/cni")]
    pub cni_state_dir: PathBuf,
    /// CIDR of all pods; one per family, comma-separated, for dual stack. Traffic that leaves it is masqueraded.
    #[arg(long, default_value = "10.244.0.0/16", value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// How pods on other nodes are reached. Use the same value on every node.
    #[arg(long, value_enum, default_value = "auto")]
    pub backend: Backend,
    /// Enforce NetworkPolicy.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", default_value_t = true)]
    pub network_policy: bool,
    /// Remove the CNI configuration, devices, routes and rules, and exit.
    #[arg(long)]
    pub cleanup: bool,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}
