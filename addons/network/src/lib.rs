//! The pod network: CNI configuration, routes to other nodes' pods, masquerading and NetworkPolicy, for IPv4 and IPv6.
//!
//! `members` checks the Nodes against each other and the `host`. `plan` and `render` compute the desired state from them,
//! `prober` measures the `paths`, and `routing` applies the result through `netlink`, `encryption`, `table` and `cni`.
//! `policy`, `forwarding` and `portmap` run beside it. Each restores what another program removes.
//! Modules are listed from the highest layer to the lowest.

pub mod run;

pub mod cleanup;
mod portmap;
mod routing;
mod takeover;

mod readiness;

mod detour;
mod encryption;
mod forwarding;
pub mod host_ports;
mod policy;

mod netlink;
mod peers;
mod prober;
mod tunnels;

mod paths;

mod cni;
mod directory_watch;
mod file;
pub mod flags;
mod members;
mod sysctl;
mod table;

mod wake;

mod host;

mod holds;
mod problem;
mod repairs;

pub mod render;

pub mod plan;

/// The earlier path of `run`, kept for code outside this crate.
#[doc(hidden)]
pub mod execute {
    pub use keelson_hostnet::command::run;
}
