//! Access to the host's network stack: nftables, addresses, routes, ARP and NDP, and change notifications.
//! Nothing here knows Kubernetes.

pub mod command;
pub mod interfaces;
pub mod link;
pub mod loopback;
pub mod monitor;
pub mod neighbour;
pub mod nft;
pub mod ranges;
pub mod routes;

/// A failed operation on the host's network.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot run {program}")]
    Spawn { program: String, source: std::io::Error },
    #[error("`{command}` failed: {stderr}")]
    Failed { command: String, stderr: String },
    #[error("netlink socket error")]
    Socket(#[from] std::io::Error),
    #[error(transparent)]
    Netlink(#[from] rtnetlink::Error),
}
