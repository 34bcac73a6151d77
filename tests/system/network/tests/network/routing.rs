//! The pod network: both backends and families, and coexistence with other programs.

use serde_json::json;

use crate::bed::{Bed, DUAL_STACK, OUTSIDE, host_ips, ips};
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
fn restores_sysctls() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    eventually(true, || node.conf().exists());
    let keys = "ipv4/ip_forward ipv6/conf/all/forwarding bridge/bridge-nf-call-ip*tables";
    node.netns.sh(&format!("cd /proc/sys/net; echo 0 | tee {keys}"));
    eventually("1\n".repeat(4), || {
        node.netns.sh(&format!("cd /proc/sys/net; cat {keys}"))
    });
}

/// Whether a device is up in its first event after its deletion.
fn is_recreated_up(events: &str, device: &str) -> Option<bool> {
    let is_deletion = |event: &&str| event.starts_with("Deleted");
    let own = events
        .lines()
        .filter(|event| event.contains(&format!(" {device}: <")));
    let first = own
        .skip_while(|event| !is_deletion(event))
        .find(|event| !is_deletion(event))?;
    Some(first.contains(",UP"))
}

/// CVE-2020-10749: a pod must not become its node's IPv6 router.
#[test]
fn devices_refuse_router_advertisements() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&["--cluster-cidr=10.244.0.0/16", "--backend=vxlan"]);
    let _pod = node.pod("x", "p");
    for device in ["cni0", "keelson.vxlan"] {
        let setting = format!("/proc/sys/net/ipv6/conf/{device}/accept_ra");
        let is_up = || node.netns.sh("ip link show up").contains(&format!(" {device}:"));
        eventually(true, is_up);
        let log = node.dir.path().join("links.log");
        let _monitor = node.monitor_links(&log);
        node.netns.sh(&format!("ip link del {device}"));
        eventually(true, is_up);
        // A device that is created up has the kernel's default for a moment.
        eventually(Some(false), || {
            is_recreated_up(&std::fs::read_to_string(&log).unwrap(), device)
        });
        assert_eq!(node.netns.sh(&format!("cat {setting}")), "0\n", "{device}");
        node.netns.sh(&format!("echo 1 > {setting}"));
        eventually("0\n", || node.netns.sh(&format!("cat {setting}")));
    }
}

#[test]
fn restores_the_bridge() {
    let bed = Bed::new();
    let without_records = format!(
        "rm -r {}/cni; ip link del cni0",
        bed.nodes[0].dir.path().display()
    );
    let damage = [
        "ip link del cni0",
        "ip link set cni0 down",
        "ip address flush cni0 scope global",
        "ip route del 10.244.1.0/24; ip route del fd00:244:0:1::/64",
        &without_records,
    ];
    check(&bed, &[DUAL_STACK], &damage);
}

#[test]
fn reconnects_only_its_own_pods_after_a_restart() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    drop(network);
    node.netns.sh("ip link del cni0; ip link add vethother type veth");
    let _network = node.network(&[DUAL_STACK]);
    eventually([true; 2], || node.netns.reaches(&pod.ips, 80));
    eventually("ok", || node.readiness());
    let ports = node.netns.sh("bridge -d link");
    assert!(
        ports.contains("hairpin on") && !ports.contains("vethother"),
        "{ports}"
    );
}

#[test]
fn pod_addresses_never_follow_the_default_route() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    drop(network);
    node.netns.sh("ip link del cni0");
    for address in [pod.ips, ips("10.244.7.2", "fd00:244:0:7::2")].concat() {
        let route = node.netns.sh(&format!("ip route get {address} 2>&1 || true"));
        assert!(route.contains("No route to host"), "{route}");
    }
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
            .sh("ip route show table all type unicast")
            .matches("proto 75")
            .count()
    };
    eventually(2, routes);
    bed.api.delete("nodes", bed.nodes[1].object(&[]));
    eventually(0, routes);
    node.write(
        "net.d/10-flannel.conflist",
        &json!({"name": "cbr0", "plugins": [{"type": "bridge"}]}),
    );
    eventually(false, || {
        node.conf().exists() || node.netns.sh("nft list tables; ip link").contains("keelson")
    });
    eventually("", || node.netns.sh("ip route show root 10.244.0.0/16"));
}

#[test]
fn a_node_with_only_external_addresses_is_routed() {
    let bed = Bed::new();
    let mut object = bed.api.node("n2");
    for address in object["status"]["addresses"].as_array_mut().unwrap() {
        address["type"] = "ExternalIP".into();
    }
    bed.api.apply("nodes", object);
    let _networks = bed.networks(&[DUAL_STACK]);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    eventually([true; 2], || a.netns.reaches(&b.ips, 80));
}
