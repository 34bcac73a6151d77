//! Command-line flags.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Parser;

pub(crate) const PROGRAM: &str = "keelson-local-storage";

/// Provisions PersistentVolumes as directories on nodes.
#[derive(Parser, Clone, Debug)]
#[command(name = PROGRAM, version = keelson_base::version::FULL)]
pub struct Flags {
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Name of this node.
    #[arg(long, env = "NODE_NAME")]
    pub node_name: String,
    /// Address to serve health and metrics on.
    #[arg(long, env = "NODE_IP", default_value = "127.0.0.1")]
    pub node_ip: IpAddr,
    /// Port for health and metrics. 0 disables it.
    #[arg(long, default_value_t = 10263)]
    pub metrics_port: u16,
    /// Directory that holds the volumes. Must be the same absolute path on all nodes.
    #[arg(long, default_value = "/var/lib/keelson/local-storage")]
    pub data_dir: PathBuf,
    /// Also create and delete the PersistentVolumes of all nodes. Several instances may do so at once.
    #[arg(long)]
    pub controller: bool,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}
