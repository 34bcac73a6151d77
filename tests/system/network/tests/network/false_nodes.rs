//! What a worker writes into its Node and its pods' status changes nothing for other nodes and pods.
//! `KEELSON_SEED` selects the random values.

use std::net::{Ipv4Addr, Ipv6Addr};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::bed::{Bed, DUAL_STACK, Node, OUTSIDE, host_ips};
use crate::eventually;

/// The only ranges that the false Nodes can get.
const FREE: [&str; 2] = ["10.244.200.0/24", "fd00:244:0:200::/64"];
const RANGES: &str = "192.0.2.9/32 192.0.2.0/24 198.51.100.7/32 0.0.0.0/0 10.0.0.0/8 10.244.0.0/16 10.244.2.0/24 \
    10.244.2.2/32 10.244.1.128/25 10.244.2.7/23 10.96.0.1/32 ::/0 fd00:244:0:2::/65 fd00:244::/48 2001:db8::9/128";
const ADDRESSES: &str = "0.0.0.0 127.0.0.1 169.254.7.7 224.0.0.1 255.255.255.255 192.0.2.255 192.0.2.0 192.0.2.1 \
    192.0.2.2 10.244.1.2 10.244.2.2 :: ::1 ff02::1 fe80::1 ::ffff:192.0.2.2 2001:db8:: 2001:db8::1 2001:db8::2 \
    fd00:244:0:2::2";
const TEXT: [&str; 5] = [
    "",
    "1.2.3.4 }; flush ruleset; #",
    "\u{1b}[2J\n",
    "10.244.2.0/24\0",
    "010.244.2.2",
];

fn value(rng: &mut StdRng, known: &str) -> String {
    let known: Vec<_> = known.split_whitespace().collect();
    match rng.random_range(0..10) {
        0 => TEXT.choose(rng).unwrap().repeat(rng.random_range(1..3)),
        1 => (0..rng.random_range(0..2000))
            .map(|_| rng.random::<char>())
            .collect(),
        2 => Ipv4Addr::from_bits(rng.random()).to_string(),
        3 => Ipv6Addr::from_bits(rng.random()).to_string(),
        _ => known.choose(rng).unwrap().to_string(),
    }
}

fn node(name: &str, ranges: &Value, addresses: &Value) -> Value {
    json!({"metadata": {"name": name, "creationTimestamp": "2026-02-01T00:00:00Z"},
        "spec": {"podCIDRs": ranges}, "status": {"addresses": addresses}})
}

fn internal(address: impl Into<Value>) -> Value {
    json!({"type": "InternalIP", "address": address.into()})
}

fn random_node(rng: &mut StdRng, name: &str) -> Value {
    let mut addresses = Vec::new();
    for _ in 0..rng.random_range(0..20) {
        let text = value(rng, ADDRESSES);
        let kind = *["InternalIP", "InternalIP", "ExternalIP", "Hostname", &text]
            .choose(rng)
            .unwrap();
        addresses.push(json!({"type": kind, "address": value(rng, ADDRESSES)}));
    }
    let ranges = match name {
        "a" => json!(FREE),
        _ => json!([value(rng, RANGES), value(rng, RANGES)]),
    };
    let mut node = node(name, &ranges, &addresses.into());
    node["spec"]["podCIDR"] = value(rng, RANGES).into();
    node["spec"]["providerID"] = value(rng, ADDRESSES).into();
    for key in ["alpha.kubernetes.io/provided-node-ip", "keelson.io/external-ip"] {
        node["metadata"]["annotations"][key] = value(rng, ADDRESSES).into();
    }
    node["metadata"]["labels"]["topology.kubernetes.io/zone"] = value(rng, RANGES).into();
    node
}

/// Returns once `host` has handled every earlier change, which it shows by routing the range of one more Node.
fn settle(bed: &Bed, host: &Node, protocol: u8) {
    let marker = node(
        "marker",
        &json!(["10.244.201.0/24"]),
        &json!([internal("192.0.2.201")]),
    );
    let is_routed = || {
        !host
            .netns
            .sh(&format!("ip route show 10.244.201.0/24 proto {protocol}"))
            .is_empty()
    };
    bed.api.apply("nodes", marker.clone());
    eventually(true, is_routed);
    bed.api.delete("nodes", marker);
    eventually(false, is_routed);
}

/// Writes false Nodes, and compares the output of `show` on the first node, except for the lines about `FREE`.
fn check_random_nodes(bed: &Bed, protocol: u8, show: &str) {
    let host = &bed.nodes[0];
    let state = || {
        settle(bed, host, protocol);
        let is_free = |line: &&str| FREE.iter().any(|range| line.starts_with(range));
        Vec::from_iter(
            host.netns
                .sh(show)
                .lines()
                .filter(|line| !is_free(line))
                .map(str::to_owned),
        )
    };
    let before = state();
    let seed = std::env::var("KEELSON_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    for round in 0..6 {
        for name in ["a", "b", "c", "d", "e", "f", "x", "y", "z"] {
            bed.api.apply("nodes", random_node(&mut rng, name));
        }
        assert_eq!(state(), before, "seed {seed}, round {round}");
    }
}

const ROUTES: &str = "ip route; ip -6 route | grep -v ^fe80";

#[test]
fn random_nodes_leave_routes_tunnels_and_rules_intact() {
    let bed = Bed::new();
    let host = &bed.nodes[0];
    let _networks = bed.networks(&[DUAL_STACK, "--backend=vxlan"]);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    eventually([true; 2], || a.netns.reaches(&b.ips, 80));
    let tunnels = "bridge fdb show dev keelson.vxlan | grep 02:4b:c0:00:02:02";
    let rules = "nft list table ip keelson-network; nft list table ip6 keelson-network";
    let show = format!("{ROUTES}; {tunnels}; {rules}; cat {}", host.conf().display());
    check_random_nodes(&bed, 75, &show);
    eventually([true; 2], || a.netns.reaches(&b.ips, 80));
    assert_eq!(host.readiness(), "ok");
    let entries = host.netns.sh("bridge fdb show dev keelson.vxlan");
    assert!(entries.matches(" dst ").count() <= 2, "{entries}");
}

#[test]
fn random_nodes_leave_a_routers_routes_intact() {
    let bed = Bed::new();
    bed.api.delete("nodes", bed.nodes[0].object(&[]));
    let mut elsewhere = bed.nodes[0].object(&host_ips(3));
    elsewhere["metadata"]["name"] = "n3".into();
    bed.api.apply("nodes", elsewhere);
    let own = [
        "--controllers=route",
        "--configure-cloud-routes",
        "--leader-elect=false",
        "--secure-port=0",
    ];
    let _router = bed.nodes[0].spawn("cloud-controller-manager", &own, &[DUAL_STACK]);
    check_random_nodes(&bed, 76, ROUTES);
}

#[test]
fn reports_ignored_ranges_and_addresses_and_still_starts() {
    let bed = Bed::new();
    let host = &bed.nodes[0];
    let cases = [
        ("outside", "198.51.100.7/32", "192.0.2.3", "InvalidPodCIDR"),
        ("inside", "10.244.2.2/32", "192.0.2.3", "InvalidPodCIDR"),
        ("broadcast", "10.244.3.0/24", "192.0.2.255", "InvalidNodeAddress"),
    ];
    for (name, range, address, _) in cases {
        bed.api
            .apply("nodes", node(name, &json!([range]), &json!([internal(address)])));
    }
    let _network = host.network(&[DUAL_STACK]);
    eventually(true, || host.conf().exists());
    assert_eq!(
        host.netns.sh("ip route show proto 75 type unicast").trim(),
        "10.244.2.0/24 via 192.0.2.2 dev eth0"
    );
    for (name, _, _, reason) in cases {
        eventually(true, || bed.api.has_event(name, reason));
    }
    eventually("ok", || host.readiness());
}

#[test]
fn false_addresses_open_no_policy() {
    let bed = Bed::new();
    let (host, outside) = (&bed.nodes[0], host_ips(OUTSIDE));
    let _network = host.network(&[DUAL_STACK]);
    let (pod, neighbour) = (host.pod("x", "p"), host.pod("y", "q"));
    bed.outside.listen(outside[0], 53);
    neighbour.netns.listen(neighbour.ips[0], 53);
    let listed = json!([internal("192.0.2.3"), internal(outside[0].to_string())]);
    bed.api.apply("nodes", node("many", &json!([]), &listed));
    bed.api.apply(
        "nodes",
        node(
            "pod",
            &json!([]),
            &json!([internal(neighbour.ips[0].to_string())]),
        ),
    );
    let liar = json!({"metadata": {"namespace": "x", "name": "liar"}, "spec": {"nodeName": "n2", "containers": []},
        "status": {"podIPs": [{"ip": outside[0]}]}});
    for object in [&pod.object, &neighbour.object, &liar] {
        bed.api.apply("pods", object.clone());
    }
    let system = json!({"kubernetes.io/metadata.name": "kube-system"});
    bed.api.apply(
        "namespaces",
        json!({"metadata": {"name": "kube-system", "labels": system}}),
    );
    let egress = json!([
        {"to": [{"namespaceSelector": {"matchLabels": system}}, {"podSelector": {}}]},
        {"ports": [{"port": 81}]},
    ]);
    let targets = [
        (outside[0], 53),
        (neighbour.ips[0], 53),
        (outside[0], 80),
        (outside[0], 81),
    ];
    let reached = || pod.netns.probe(&targets.map(|target| (target.into(), "TCP")));
    eventually([true; 4], reached);
    let policy = json!({"metadata": {"namespace": "x", "name": "n"},
        "spec": {"policyTypes": ["Egress"], "egress": egress}});
    bed.api.apply("networkpolicies", policy);
    eventually([false, false, false, true], reached);
}
