//! Host ports return after a firewall has removed their rules.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::bed::{Bed, DUAL_STACK, host_ips};
use crate::eventually;

#[test]
fn restores_the_host_ports_of_running_pods_only() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "mapped");
    let file = "cni/results/keelson-mapped-eth0";
    let mut cached: Value =
        serde_json::from_slice(&std::fs::read(node.dir.path().join(file)).unwrap()).unwrap();
    cached["ifName"] = "eth0".into();
    cached["config"] = BASE64_STANDARD.encode(std::fs::read(node.conf()).unwrap()).into();
    cached["capabilityArgs"]["portMappings"] =
        json!([{"HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""}]);
    node.write(file, &cached);
    for damage in [
        "nft flush ruleset",
        "iptables -t nat -F PREROUTING",
        "ip6tables -t nat -F",
    ] {
        node.netns.sh(damage);
        eventually([true; 2], || bed.outside.reaches(&host_ips(1), 8080));
    }
    pod.netns.sh("ip link del eth0");
    eventually(false, || {
        node.netns
            .sh("iptables -t nat -S; ip6tables -t nat -S")
            .contains("mapped")
    });
}
