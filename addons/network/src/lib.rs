//! The pod network: CNI configuration, routes to other nodes' pods, masquerading and NetworkPolicy, for IPv4 and IPv6.
//!
//! `plan` and `render` compute the desired state from Nodes and the host's addresses. `routing` applies it through
//! `netlink` and `table`. `policy` and `forwarding` run beside it. Each restores what another program removes.

pub mod cleanup;
mod cni;
mod directory_watch;
pub mod flags;
mod forwarding;
pub mod host_ports;
mod netlink;
pub mod plan;
mod policy;
pub mod render;
mod routing;
pub mod run;
mod sysctl;
mod table;
mod wake;

/// The earlier path of `run`, kept for code outside this crate.
#[doc(hidden)]
pub mod execute {
    pub use keelson_hostnet::command::run;
}
