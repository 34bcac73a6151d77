//! Networks that drop pod addresses or large packets.

use std::net::{IpAddr, UdpSocket};

use crate::bed::{Bed, DUAL_STACK, Node, Pod, host_ips};
use crate::eventually;
use crate::netns::carries;

const DROP_POD_SOURCES: &str = "ip saddr 10.244.0.0/16 drop; ip6 saddr fd00:244::/48 drop";
pub const DROP_LARGE: &str =
    "meta length > 1400 drop; meta l4proto icmp drop; icmpv6 type packet-too-big drop";

fn routes(node: &Node) -> String {
    node.netns
        .sh("for family in -4 -6; do ip $family route show table all proto 75 type unicast; done")
}

/// How many routes of each node contain the text.
pub fn count(bed: &Bed, text: &str) -> [usize; 2] {
    bed.nodes
        .each_ref()
        .map(|node| routes(node).matches(text).count())
}

#[track_caller]
pub fn wait_for_transfers(a: &Pod, b: &Pod) {
    for ip in &b.ips {
        eventually(true, || a.netns.transfers(&b.netns, *ip));
    }
}

/// Sends datagrams that fill a packet of 1,500 bytes until one is answered.
#[track_caller]
fn wait_for_datagrams(a: &Pod, b: &Pod) {
    for ip in &b.ips {
        let socket = a.netns.enter(|| UdpSocket::bind("[::]:0")).unwrap();
        socket.set_nonblocking(true).unwrap();
        let data = vec![0; if ip.is_ipv6() { 1452 } else { 1472 }];
        eventually(true, || {
            socket
                .send_to(&data, (*ip, 80))
                .and_then(|_| socket.recv(&mut [0; 2]))
                .is_ok()
        });
    }
}

#[test]
fn tunnels_while_one_direction_drops_pod_addresses() {
    let bed = Bed::strict();
    bed.filter("ip saddr 10.244.1.0/24 drop");
    let _networks = bed.networks(&[DUAL_STACK]);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    wait_for_transfers(&a, &b);
    assert_eq!(count(&bed, "vxlan"), [1, 1], "IPv6 stays direct");
    let open = [&a.netns, &bed.nodes[0].netns].map(|client| client.connection(&b.netns, b.ips[0]).unwrap());
    bed.filter("accept");
    eventually([0, 0], || count(&bed, "vxlan"));
    assert!(open.iter().all(carries));
}

#[test]
fn pods_from_before_the_tunnel_fit_a_narrow_path_and_a_restart_keeps_it() {
    let bed = Bed::strict();
    let [first, second] = &bed.nodes;
    bed.filter(&format!("{DROP_POD_SOURCES}; {DROP_LARGE}"));
    let network = first.network(&[DUAL_STACK]);
    let a = first.pod("x", "p");
    assert!(a.netns.sh("ip link show eth0").contains("mtu 1500"));
    let other = second.network(&[DUAL_STACK]);
    let b = second.pod("x", "p");
    eventually([2, 2], || count(&bed, "mtu lock 1350"));
    a.netns.sh(
        "nft 'table inet deaf { chain in { type filter hook input priority 0;
        meta l4proto icmp drop; icmpv6 type packet-too-big drop; }; }'",
    );
    wait_for_transfers(&a, &b);
    a.netns.sh("nft flush ruleset");
    wait_for_datagrams(&a, &b);
    wait_for_datagrams(&a, &first.pod("x", "later"));

    let before = routes(first);
    drop((network, other));
    let _network = first.network(&[DUAL_STACK]);
    eventually("ok", || first.readiness());
    assert_eq!(routes(first), before);
}

#[test]
fn an_open_connection_survives_a_direct_path_that_narrows() {
    let bed = Bed::strict();
    let _networks = bed.networks(&[DUAL_STACK]);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    wait_for_transfers(&a, &b);
    let open = Vec::from_iter(b.ips.iter().map(|ip| a.netns.connection(&b.netns, *ip).unwrap()));
    bed.filter(DROP_LARGE);
    eventually([2, 2], || count(&bed, "mtu lock 1400"));
    assert!(open.iter().all(carries));
    assert_eq!(count(&bed, "vxlan"), [0, 0]);
}

#[test]
fn follows_a_node_that_is_set_to_vxlan() {
    let bed = Bed::strict();
    let _networks = [
        bed.nodes[0].network(&[DUAL_STACK]),
        bed.nodes[1].network(&[DUAL_STACK, "--backend=vxlan"]),
    ];
    eventually([2, 2], || count(&bed, "vxlan"));
}

#[test]
fn a_pods_probes_do_not_leave_its_node() {
    let bed = Bed::new();
    let _network = bed.nodes[0].network(&[DUAL_STACK]);
    let pod = bed.nodes[0].pod("x", "p");
    let listener = bed.outside.enter(|| UdpSocket::bind("192.0.2.9:8472")).unwrap();
    listener.set_nonblocking(true).unwrap();
    let socket = pod.netns.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    for payload in [b"PATH", b"else"] {
        socket.send_to(payload, listener.local_addr().unwrap()).unwrap();
    }
    let mut first = [0; 4];
    eventually(true, || listener.recv(&mut first).is_ok());
    assert_eq!(&first, b"else");
}

/// The header carries the pod network's identifier, so a node would deliver the inner packet with any source address.
#[test]
fn pods_cannot_send_into_the_tunnel() {
    let bed = Bed::new();
    let _networks = bed.networks(&[DUAL_STACK, "--backend=vxlan"]);
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    wait_for_transfers(&a, &b);
    for node in &bed.nodes {
        node.netns
            .sh("nft 'table inet witness { counter ours {}; counter other {}
            chain in { type filter hook input priority 100
                udp dport 8472 udp length 16 @th,96,24 75 counter name ours
                udp dport 8472 udp length 16 @th,96,24 76 counter name other; }
            chain service { type nat hook prerouting priority -100; udp dport 30000 redirect to 8472; }; }'");
    }
    let packets = |counter: &str| -> usize {
        let of = |node: &Node| {
            let listed = node
                .netns
                .sh(&format!("nft -j list counter inet witness {counter}"));
            let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
            listed["nftables"][1]["counter"]["packets"].as_u64().unwrap()
        };
        bed.nodes.iter().map(of).sum::<u64>().try_into().unwrap()
    };
    let gateway = bed.nodes[1]
        .netns
        .sh("ip -o -4 address show cni0 | awk -F '[ /]+' '{ print $4 }'");
    let gateway: IpAddr = gateway.trim().parse().unwrap();
    let nodes = [host_ips(1), host_ips(2), vec![gateway]].concat();
    let targets = Vec::from_iter(nodes.into_iter().flat_map(|ip| [(ip, 8472), (ip, 30000)]));
    let socket = a.netns.enter(|| UdpSocket::bind("[::]:0")).unwrap();
    for identifier in [75, 76] {
        for target in &targets {
            socket
                .send_to(&[8, 0, 0, 0, 0, 0, identifier, 0], target)
                .unwrap();
        }
    }
    eventually(targets.len(), || packets("other"));
    assert_eq!(packets("ours"), 0);
}
