//! The pod network: both backends and families, and coexistence with other programs.

use serde_json::json;

use crate::bed::{Bed, DUAL_STACK, OUTSIDE, host_ips};
use crate::eventually;

/// Checks pod to pod, node to pod and pod to outside, at first and after each kind of damage.
fn check(bed: &Bed, flags: &[&str], damage: &[&str]) {
    let _networks = bed.networks(flags);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    let (node, all) = (&bed.nodes[0].netns, vec![true; a.ips.len()]);
    for script in ["true"].iter().chain(damage) {
        eprintln!("after: {script}");
        node.sh(script);
        eventually(&all[..], || a.netns.reaches(&b.ips, 80));
        eventually(&all[..], || node.reaches(&b.ips, 80));
        eventually(&all[..], || {
            a.netns.reaches(&host_ips(OUTSIDE)[2 - all.len()..], 80)
        });
    }
}

const FLUSH: &str = "nft flush ruleset; ip route flush proto 75; ip -6 route flush proto 75";

#[test]
fn restores_direct_routes_and_masquerading() {
    let bed = Bed::new();
    check(
        &bed,
        &[DUAL_STACK],
        &[FLUSH, "nft flush table ip keelson-network"],
    );
    assert!(!bed.nodes[0].netns.sh("ip link").contains("vxlan"));
}

#[test]
fn tunnels_on_request_and_restores_the_device() {
    let damage = [
        FLUSH,
        "ip link set keelson.vxlan down",
        "ip link del keelson.vxlan",
    ];
    check(&Bed::new(), &[DUAL_STACK, "--backend=vxlan"], &damage);
}

#[test]
fn tunnels_in_an_ipv6_only_cluster() {
    let bed = Bed::new();
    for node in &bed.nodes {
        bed.api.apply("nodes", node.object(&host_ips(node.number)[1..]));
    }
    check(&bed, &["--cluster-cidr=fd00:244::/48", "--backend=vxlan"], &[]);
    assert_eq!(
        bed.nodes[0]
            .netns
            .sh("cat /proc/sys/net/ipv6/conf/eth0/accept_ra"),
        "2\n"
    );
}

#[test]
fn tunnels_ipv6_between_nodes_that_report_only_ipv4() {
    let bed = Bed::new();
    for node in &bed.nodes {
        bed.api.apply("nodes", node.object(&host_ips(node.number)[..1]));
    }
    check(&bed, &[DUAL_STACK], &[]);
}

#[test]
fn passes_a_forward_drop_policy_and_cleans_up() {
    let bed = Bed::new();
    check(
        &bed,
        &[DUAL_STACK],
        &["iptables-nft -P FORWARD DROP; ip6tables-nft -P FORWARD DROP"],
    );
    let node = &bed.nodes[0];
    node.network(&["--cleanup"]).wait();
    let left = node
        .netns
        .sh("iptables-nft -S; ip6tables-nft -S; nft list tables; ip route show table all");
    assert!(
        !["keelson", "kube-firewall", "cni0", "proto 75"]
            .iter()
            .any(|ours| left.contains(ours)),
        "{left}"
    );
}

#[test]
fn removes_routes_of_deleted_nodes_and_yields_to_another_cni() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK, "--backend=vxlan"]);
    let routes = || {
        node.netns
            .sh("ip route show table all")
            .matches("proto 75")
            .count()
    };
    eventually(2, routes);
    bed.api.delete("nodes", bed.nodes[1].object(&[]));
    eventually(0, routes);
    node.write("net.d/10-flannel.conflist", &json!({"name": "cbr0"}));
    eventually(false, || {
        node.conf().exists() || node.netns.sh("nft list tables; ip link").contains("keelson")
    });
}
