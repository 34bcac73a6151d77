//! keelson-network leaves alone what others have set up, follows changes of its Node, and says why it is not ready.

use serde_json::{Value, json};

use crate::bed::{Bed, DUAL_STACK, Node, host_ips};
use crate::eventually;

fn with_ranges(node: &Node, ranges: &[&str]) -> Value {
    let mut object = node.object(&host_ips(node.number));
    object["spec"]["podCIDRs"] = json!(ranges);
    object
}

/// The routes of the first node, except those for its own pods.
const OTHER_ROUTES: &str = "ip route | grep -vF 192.0.3.0/24";

fn conf(node: &Node) -> Value {
    serde_json::from_slice(&std::fs::read(node.conf()).unwrap_or_default()).unwrap_or_default()
}

#[test]
fn refuses_a_pod_range_that_overlaps_the_hosts_network() {
    for range in ["192.0.2.0/24", "192.0.2.128/25"] {
        let bed = Bed::new();
        let [first, second] = &bed.nodes;
        bed.api.apply("nodes", with_ranges(first, &["192.0.3.0/24"]));
        bed.api.apply("nodes", with_ranges(second, &[range]));
        let before = first.netns.sh(OTHER_ROUTES);
        let _networks = bed.networks(&["--cluster-cidr=192.0.2.0/23"]);
        eventually(true, || first.conf().exists());
        assert_eq!(first.netns.sh(OTHER_ROUTES), before);
        for node in &bed.nodes {
            node.wait_unready("overlaps this host's network 192.0.2.0/24");
        }
        assert!(!second.conf().exists());
        eventually(true, || bed.api.has_event("n2", "PodNetworkConflict"));
    }
}

#[test]
fn undoes_an_overlap_left_by_an_earlier_release() {
    let bed = Bed::new();
    let [first, second] = &bed.nodes;
    bed.api.apply("nodes", with_ranges(first, &["192.0.3.0/24"]));
    bed.api.apply("nodes", with_ranges(second, &["192.0.2.0/24"]));
    let before = first.netns.sh(OTHER_ROUTES);
    first
        .netns
        .sh("ip route replace 192.0.2.0/24 via 192.0.2.2 proto 75");
    second
        .netns
        .sh("ip link add cni0 type bridge; ip address add 192.0.2.1/24 dev cni0");
    let plugin = json!({"type": "bridge", "ipam": {"ranges": [[{"subnet": "192.0.2.0/24"}]]}});
    second.write(
        "net.d/10-keelson.conflist",
        &json!({"name": "keelson", "plugins": [plugin]}),
    );
    let _networks = bed.networks(&["--cluster-cidr=192.0.2.0/23"]);
    eventually(before, || first.netns.sh(OTHER_ROUTES));
    eventually("", || second.netns.sh("ip -4 address show cni0"));
    assert!(!second.conf().exists());
}

#[test]
fn keeps_another_programs_route_to_a_pod_range() {
    for (route, is_conflict) in [
        ("10.244.2.0/24 via 192.0.2.9 dev eth0", true),
        ("10.244.2.0/24 via 192.0.2.9 dev eth0 metric 100", true),
        ("blackhole 10.244.2.0/24", true),
        ("10.244.2.0/24 via 192.0.2.2 dev eth0", false),
    ] {
        let bed = Bed::new();
        let node = &bed.nodes[0];
        let routes = || node.netns.sh("ip route show 10.244.2.0/24").trim().to_owned();
        node.netns.sh(&format!("ip route add {route}"));
        let _network = node.network(&[DUAL_STACK]);
        eventually(true, || node.conf().exists());
        assert_eq!(routes(), route);
        if is_conflict {
            node.wait_unready("`ip route del 10.244.2.0/24`");
            node.netns.sh("ip route del 10.244.2.0/24");
            eventually("10.244.2.0/24 via 192.0.2.2 dev eth0 proto 75", routes);
        }
        eventually("ok", || node.readiness());
    }
}

#[test]
fn keeps_another_networks_bridge() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    node.netns
        .sh("ip link add cni0 type bridge; ip address add 10.88.0.1/16 dev cni0");
    node.network(&["--cleanup"]).wait();
    node.netns.sh("ip link show cni0");
    let _network = node.network(&[DUAL_STACK]);
    node.wait_unready("cni0 has another network's address 10.88.0.1/16");
    assert!(node.netns.sh("ip address show cni0").contains("10.88.0.1/16"));
}

#[test]
fn renumbers_the_bridge_when_the_node_returns_with_another_range() {
    for backend in ["--backend=auto", "--backend=vxlan"] {
        let bed = Bed::new();
        let [first, second] = &bed.nodes;
        let _networks = bed.networks(&[DUAL_STACK, backend]);
        let _old = first.pod("x", "old");
        bed.api.delete("nodes", first.object(&[]));
        bed.api.apply(
            "nodes",
            with_ranges(first, &["10.244.7.0/24", "fd00:244:0:7::/64"]),
        );
        eventually(true, || conf(first).to_string().contains("10.244.7.0/24"));
        let (new, other) = (first.pod("x", "new"), second.pod("x", "other"));
        eventually([true; 2], || other.netns.reaches(&new.ips, 80));
        let addresses = first.netns.sh("ip address");
        assert!(
            !addresses.contains("10.244.1.") && !addresses.contains("fd00:244:0:1:"),
            "{addresses}"
        );
        eventually(true, || bed.api.has_event("n1", "PodCIDRChanged"));
    }
}

#[test]
fn is_unready_while_no_interface_has_the_nodes_address() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    eventually("ok", || node.readiness());
    node.netns.sh("ip address flush dev eth0");
    node.wait_unready("no interface has the node's address [192.0.2.1");
    node.netns.sh("ip address add 192.0.2.1/24 dev eth0");
    eventually("ok", || node.readiness());
}

#[test]
fn keeps_appended_plugins_across_a_restart_and_a_change() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let network = node.network(&[DUAL_STACK]);
    eventually(true, || node.conf().exists());
    drop(network);
    let mut expected = conf(node);
    let mesh = json!({"type": "istio-cni", "ambient_enabled": true});
    expected["plugins"].as_array_mut().unwrap().push(mesh);
    node.write("net.d/10-keelson.conflist", &expected);
    let _network = node.network(&[DUAL_STACK, "--backend=vxlan"]);
    expected["plugins"][0]["mtu"] = 1450.into();
    eventually(1450, || conf(node)["plugins"][0]["mtu"].clone());
    assert_eq!(conf(node), expected);
}

#[test]
fn stays_for_running_pods_while_the_other_networks_plugin_is_missing() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _networks = bed.networks(&[DUAL_STACK]);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    node.write("net.d/05-other.conflist", &json!({"name": "other"}));
    node.wait_unready("05-other.conflist takes precedence, but it names no plugin");
    let other = json!({"name": "other", "plugins": [{"type": "not-installed"}]});
    node.write("net.d/05-other.conflist", &other);
    node.wait_unready("05-other.conflist takes precedence, but its plugin \"not-installed\" is not in");
    eventually([true; 2], || a.netns.reaches(&b.ips, 80));
    node.write("cni/results/other-1-eth0", &json!({}));
    node.wait_unready("withdrawn: the CNI configuration 05-other.conflist");
    node.wait_unready("set network.disabled to true");
    eventually(false, || node.conf().exists());
}

#[test]
fn a_new_node_without_a_wireguard_device_routes_nothing_and_starts_no_pod() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    // This fails on kernels with and without the module.
    node.netns.sh("ip link add keelson.wg type bridge");
    let network = node.network(&[DUAL_STACK, "--encryption=wireguard"]);
    node.wait_for_check("encryption", "WireGuard: ");
    assert!(!node.conf().exists());
    assert_eq!(node.netns.sh("ip route show table all proto 75 type unicast"), "");
    drop(network);
    node.network(&["--cleanup"]).wait();
    assert_eq!(
        node.netns
            .sh("nft list tables; ip rule show priority 75; ip route show table all proto 75"),
        ""
    );
}
