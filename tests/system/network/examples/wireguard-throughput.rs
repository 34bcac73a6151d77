//! Prints TCP throughput between encrypted pods, and over WireGuard links that were set up with `wg`.
//!
//! Needs what the tests of this crate need, a kernel with WireGuard, iperf3 and wireguard-tools.
#![allow(dead_code, clippy::unwrap_used, reason = "shares the tests' modules")]

#[path = "../tests/network/api.rs"]
mod api;
#[path = "../tests/network/bed.rs"]
mod bed;
#[path = "../tests/network/netns.rs"]
mod netns;
#[path = "../tests/network/wait.rs"]
mod wait;

use std::net::IpAddr;

use bed::{Bed, Pod};
use netns::Netns;
use wait::eventually;

const ROUNDS: usize = 3;

fn main() {
    let (ours, plain) = (Bed::new(), Bed::new());
    let _networks = ours.networks(&["--encryption=wireguard"]);
    let [a, b] = ours.nodes.each_ref().map(|node| node.pod("x", "p"));
    let [c, d] = plain_link(&plain, &ours);
    let cases = [
        ("keelson-network, pods", &a.netns, &b.netns, b.ips[0]),
        ("plain link, pods", &c.netns, &d.netns, d.ips[0]),
        (
            "plain link, hosts",
            &plain.nodes[0].netns,
            &plain.nodes[1].netns,
            [10, 244, 2, 0].into(),
        ),
    ];
    for round in 1..=ROUNDS {
        for (name, client, server, ip) in cases {
            println!(
                "round {round}, {name}: {:.1} Mbit/s",
                megabits_per_second(client, server, ip)
            );
        }
    }
}

/// Connects the nodes without any netfilter rule, and attaches pods as on `model`.
fn plain_link(bed: &Bed, model: &Bed) -> [Pod; 2] {
    let keys = bed
        .nodes
        .each_ref()
        .map(|node| node.dir.path().join("key").display().to_string());
    bed.outside.sh(&format!(
        "umask 077; wg genkey > {}; wg genkey > {}",
        keys[0], keys[1]
    ));
    [(1, 2), (2, 1)].map(|(own, other)| {
        let (node, key, other_key) = (&bed.nodes[own - 1], &keys[own - 1], &keys[other - 1]);
        node.netns.sh(&format!(
            "echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables
             ip link add keelson.wg up type wireguard
             wg set keelson.wg listen-port 51820 private-key {key} peer $(wg pubkey < {other_key}) \
                 endpoint 192.0.2.{other}:51820 allowed-ips 10.244.{other}.0/24
             ip address add 10.244.{own}.0/32 dev keelson.wg
             ip route add 10.244.{other}.0/24 dev keelson.wg
             install -D {} {}",
            model.nodes[own - 1].conf().display(),
            node.conf().display()
        ));
        node.pod("x", "p")
    })
}

fn megabits_per_second(client: &Netns, server: &Netns, ip: IpAddr) -> f64 {
    eventually(true, || client.transfers(server, ip));
    server
        .sh("iperf3 --server --one-off --daemon; until ss -Hltn sport 5201 | grep -q .; do sleep 0.1; done");
    let report = client.sh(&format!("iperf3 --client {ip} --bytes 32M --json"));
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    report["end"]["sum_received"]["bits_per_second"].as_f64().unwrap() / 1e6
}
