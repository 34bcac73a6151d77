//! Command-line flags.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Parser;

const UNITS: &str = "kube-store,kube-apiserver,kube-controller-manager,kube-scheduler,kubelet,kube-proxy,cluster-dns,\
    keelson-network,keelson-agent,keelson-balancer,keelson-metrics,keelson-local-storage,keelson-logs,keelson-ingress,\
    keelson-ingress-controller,keelson-dashboard,cloud-controller-manager,containerd,crio";

/// Ships container and component logs to the sink in the ConfigMap kube-system/keelson-logs.
#[derive(Parser, Clone, Debug)]
#[command(name = crate::program::PROGRAM, version = keelson_base::version::FULL)]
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
    #[arg(long, default_value_t = 10264)]
    pub metrics_port: u16,
    /// The kubelet's podLogsDir.
    #[arg(long, default_value = "/var/log/pods")]
    pub pod_logs_dir: PathBuf,
    /// Directory with a file NAME.log for each component.
    #[arg(long)]
    pub component_logs_dir: Option<PathBuf>,
    /// Read component logs from the systemd journal.
    #[arg(long)]
    pub journal: bool,
    /// Units to read with --journal.
    #[arg(long, value_delimiter = ',', default_value = UNITS, requires = "journal")]
    pub journal_units: Vec<String>,
    /// Directory for the read positions.
    #[arg(long, default_value = "/var/lib/keelson/logs")]
    pub state_dir: PathBuf,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}
