//! Runs the keelson-network and kube-proxy binaries on nodes made of network namespaces, with real traffic.
//!
//! Needs root, iproute2, nftables, iptables, conntrack and the CNI plugins. Nothing touches the host's network.
#![allow(clippy::unwrap_used, reason = "test code")]

mod api;
mod bed;
mod false_nodes;
mod host_conflicts;
mod host_ports;
mod listeners;
mod load_balancer;
mod loopback;
mod model;
mod netns;
mod paths;
mod policy;
mod proxy;
mod routing;

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Waits until `observe` returns `expected`.
#[track_caller]
fn eventually<T: PartialEq<E> + Debug, E: Debug>(expected: E, mut observe: impl FnMut() -> T) {
    let deadline = Instant::now() + Duration::from_secs(40);
    loop {
        let found = observe();
        if found == expected {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "expected {expected:?}, found {found:?}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
