//! cluster-dns' flags.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Parser;
use ipnet::IpNet;

/// Serves DNS for Services and pods, and forwards other queries.
#[derive(Parser, Clone, Debug)]
#[command(name = "cluster-dns", version = keelson_base::version::FULL)]
pub struct Flags {
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Name of this node. Defaults to the hostname.
    #[arg(long, env = "NODE_NAME")]
    pub node_name: Option<String>,
    /// Address to listen on and to publish as an endpoint of the kube-dns Service.
    #[arg(long, env = "NODE_IP")]
    pub node_ip: IpAddr,
    /// The port for UDP and TCP.
    #[arg(long, default_value_t = 53)]
    pub port: u16,
    /// Further addresses to listen on.
    #[arg(long)]
    pub listen_address: Vec<SocketAddr>,
    /// Port for health and metrics. 0 disables it.
    #[arg(long, default_value_t = 9153)]
    pub metrics_port: u16,
    /// The cluster's domain.
    #[arg(long, default_value = "cluster.local")]
    pub cluster_domain: String,
    /// Cluster IP of the kube-dns Service, which is created if it is missing.
    #[arg(long, default_value = "10.96.0.10")]
    pub cluster_dns: IpAddr,
    /// File that lists the default upstream resolvers. Reloaded when it changes. If it is /etc/resolv.conf and
    /// names systemd-resolved's stub, the servers behind the stub are used.
    #[arg(long, default_value = keelson_base::host::SYSTEM_RESOLVER_FILE)]
    pub resolv_conf: PathBuf,
    /// CIDRs of the clients that may query, besides this machine and the other nodes. Others get REFUSED.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "127.0.0.0/8,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,169.254.0.0/16,::1/128,fc00::/7,fe80::/10"
    )]
    pub allow_from: Vec<IpNet>,
    /// CIDR of all pods, allowed in addition to --allow-from; comma-separated for dual stack.
    #[arg(long, value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// Do not write the Service and the EndpointSlice.
    #[arg(long)]
    pub no_publish: bool,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}
