//! cloud-controller-manager's announcer and routes, as another host's kernel sees them.

use serde_json::{Value, json};

use crate::bed::{Bed, DUAL_STACK, Node, Process, host_ips};
use crate::eventually;

const ADDRESS: usize = 100;

fn start(node: &Node, flags: &[&str]) -> Process {
    node.spawn(
        "cloud-controller-manager",
        &[&format!("--node-name=n{}", node.number), "--secure-port=0"],
        flags,
    )
}

fn publish(bed: &Bed, policy: &str, endpoint_node: &str) {
    for family in ["IPv4", "IPv6"] {
        let metadata =
            json!({"namespace": "x", "name": family, "labels": {"kubernetes.io/service-name": "s"}});
        bed.api.apply(
            "endpointslices",
            json!({"metadata": metadata, "addressType": family, "endpoints": [{"nodeName": endpoint_node}]}),
        );
    }
    let ingress: Value = host_ips(ADDRESS).iter().map(|ip| json!({"ip": ip})).collect();
    let condition =
        json!({"type": "keelson.io/AddressAssigned", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    bed.api.apply(
        "services",
        json!({
            "metadata": {"namespace": "x", "name": "s"}, "spec": {"externalTrafficPolicy": policy},
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": [condition]},
        }),
    );
}

/// Whether the external host's cache maps the IPv4 and the IPv6 address to `node`, in the given state.
fn cached(bed: &Bed, node: &Node, state: &str) -> Vec<bool> {
    let link: Value = serde_json::from_str(&node.netns.sh("ip -json link show eth0")).unwrap();
    let mac = link[0]["address"].as_str().unwrap();
    host_ips(ADDRESS)
        .iter()
        .map(|ip| {
            bed.outside
                .sh(&format!("ip neighbour show {ip} nud {state}"))
                .contains(mac)
        })
        .collect()
}

#[test]
fn addresses_follow_local_endpoints_and_survive_their_node() {
    let bed = Bed::new();
    let [_first, second] = bed
        .nodes
        .each_ref()
        .map(|node| start(node, &["--controllers=announcer"]));
    publish(&bed, "Local", "n1");
    // Only a reply to its own query makes an entry reachable.
    eventually([true, true], || {
        bed.outside.reaches(&host_ips(ADDRESS), 80);
        cached(&bed, &bed.nodes[0], "reachable")
    });
    // The external host asks no more, so the announcements must update its cache.
    publish(&bed, "Local", "n2");
    eventually([true, true], || cached(&bed, &bed.nodes[1], "all"));
    publish(&bed, "Cluster", "n2");
    drop(second);
    eventually([true, true], || cached(&bed, &bed.nodes[0], "all"));
}

#[test]
fn routes_follow_nodes() {
    let bed = Bed::new();
    let [router, node] = &bed.nodes;
    bed.api.delete("nodes", router.object(&[]));
    router.netns.sh("ip route add 10.9.0.0/24 via 192.0.2.9 proto 76");
    let _process = start(
        router,
        &[
            "--controllers=route",
            "--configure-cloud-routes",
            "--leader-elect=false",
            DUAL_STACK,
        ],
    );
    let routes = || {
        router
            .netns
            .sh("{ ip route show proto 76; ip -6 route show proto 76; } | cut -d' ' -f1,3")
    };
    let unrelated = "10.9.0.0/24 192.0.2.9\n";
    for host in [2, 3] {
        bed.api.apply("nodes", node.object(&host_ips(host)));
        eventually(
            format!("{unrelated}10.244.2.0/24 192.0.2.{host}\nfd00:244:0:2::/64 2001:db8::{host}\n"),
            routes,
        );
    }
    bed.api.delete("nodes", node.object(&[]));
    eventually(unrelated, routes);
}
