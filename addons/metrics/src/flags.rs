//! Command-line flags.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use keelson_machinery::time::parse_std_duration;

/// Serves the CPU and memory usage of nodes and pods as the metrics.k8s.io API.
#[derive(Parser, Clone, Debug)]
#[command(name = "keelson-metrics", version = keelson_base::version::FULL)]
pub struct Flags {
    /// Path to a kubeconfig file, whose credentials are also used for kubelets. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Name of this node.
    #[arg(long, env = "NODE_NAME")]
    pub node_name: String,
    /// Address to publish as an endpoint of the Service kube-system/keelson-metrics.
    #[arg(long, env = "NODE_IP")]
    pub node_ip: IpAddr,
    /// HTTPS port for the API, health and metrics.
    #[arg(long, default_value_t = 10262, value_parser = clap::value_parser!(u16).range(1..))]
    pub secure_port: u16,
    /// Time between scrapes of a kubelet; at least 1s.
    #[arg(long, default_value = "15s", value_parser = parse_std_duration)]
    pub metric_resolution: Duration,
    /// Do not verify kubelets' certificates against the cluster CA. Requires a kubeconfig with a client certificate.
    #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", default_value_t = false)]
    pub kubelet_insecure_tls: bool,
    /// Node address types to reach kubelets by, in order of preference.
    #[arg(long, value_delimiter = ',', default_value = "InternalIP,ExternalIP,Hostname",
          value_parser = ["InternalIP", "ExternalIP", "Hostname", "InternalDNS", "ExternalDNS"])]
    pub kubelet_preferred_address_types: Vec<String>,
    #[command(flatten)]
    pub serving: keelson_serving::Flags,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}
