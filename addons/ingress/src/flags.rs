//! Command-line flags.

use std::net::IpAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use keelson_machinery::time::parse_std_duration;

/// Routes HTTP and HTTPS requests to Services, as described by Ingresses.
#[derive(Parser, Clone, Debug)]
#[command(name = crate::program::COMPONENT, version = keelson_base::version::FULL)]
pub struct Flags {
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Name of this node. If set, the node is published as an endpoint of the keelson-ingress Service.
    #[arg(long, requires = "node_ip")]
    pub node_name: Option<String>,
    /// Address of this node; comma-separated for dual stack.
    #[arg(long, value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// Also run the controller in this process, which then needs its rights.
    #[arg(long)]
    pub controller: bool,
    /// Address to accept requests on. Defaults to all IPv4 and IPv6 addresses.
    #[arg(long)]
    pub bind_address: Option<IpAddr>,
    /// Port for HTTP.
    #[arg(long, default_value_t = 80)]
    pub http_port: u16,
    /// Port for HTTPS.
    #[arg(long, default_value_t = 443)]
    pub https_port: u16,
    /// Port for health and metrics, on --node-ip or else on loopback. 0 disables it.
    #[arg(long, default_value_t = 10254)]
    pub metrics_port: u16,
    /// Proxy threads. Defaults to the number of CPUs, up to 4.
    #[arg(long)]
    pub workers: Option<NonZeroUsize>,
    /// Open client connections per port. At the limit, the source that holds the most loses one.
    #[arg(long, default_value = "16384")]
    pub max_connections: NonZeroU32,
    /// Requests in progress, including WebSockets. Beyond that, each client and namespace gets only a few more, then 503.
    #[arg(long, default_value = "32768")]
    pub max_requests: NonZeroU32,
    /// Time after which a client connection without a request in progress is closed.
    #[arg(long, default_value = "75s", value_parser = parse_std_duration)]
    pub idle_timeout: Duration,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}

/// The flags of `keelson-ingress controller`.
#[derive(clap::Args)]
pub(crate) struct ControllerFlags {
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Address for health and metrics. Defaults to loopback.
    #[arg(long)]
    pub node_ip: Option<IpAddr>,
    /// Port for health and metrics. 0 disables it.
    #[arg(long, default_value_t = 10270)]
    pub metrics_port: u16,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}
