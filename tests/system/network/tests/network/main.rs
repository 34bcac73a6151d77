//! Runs the keelson-network and kube-proxy binaries on nodes made of network namespaces, with real traffic.
//!
//! Needs root, iproute2, nftables, iptables, conntrack and the CNI plugins. Nothing touches the host's network.
//! On a kernel without WireGuard, pass `--skip wireguard::`.
#![allow(clippy::unwrap_used, reason = "test code")]

mod api;
mod bed;
mod false_nodes;
mod host_conflicts;
mod host_ports;
mod ingress_identity;
mod listeners;
mod load_balancer;
mod loopback;
mod model;
mod netns;
mod paths;
mod policy;
mod proxy;
mod routing;
mod wait;
mod wireguard;

use wait::eventually;
