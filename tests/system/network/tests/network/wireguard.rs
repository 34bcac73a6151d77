//! Encryption between nodes. The suite `wireguard` runs these tests under a kernel that has the module.

use std::io::Read;
use std::net::UdpSocket;

use serde_json::json;
use socket2::{Domain, Socket, Type};

use crate::bed::{Bed, DUAL_STACK, Node, Pod, host_ips};
use crate::eventually;
use crate::netns::{PAYLOAD, carries};
use crate::paths::{DROP_LARGE, count, wait_for_transfers};

const ON: &[&str] = &[DUAL_STACK, "--encryption=wireguard"];
const KEY: &str = "keelson.io/wireguard-key";

/// Sees every frame on the switch.
struct Capture(Socket);

impl Capture {
    fn start(bed: &Bed) -> Self {
        let all = i32::from((nix::libc::ETH_P_ALL as u16).to_be());
        let socket = bed
            .outside
            .enter(|| Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(all.into())))
            .unwrap();
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBufForce, &(256 << 20)).unwrap();
        Self(socket)
    }

    /// Since the last call.
    fn saw_payload(&mut self) -> bool {
        let (mut frame, mut found) = ([0; 256], false);
        while let Ok(length) = self.0.read(&mut frame) {
            found |= frame[..length].windows(PAYLOAD.len()).any(|part| part == PAYLOAD);
        }
        found
    }
}

/// Needs no answer, so it shows on the switch whatever route it takes.
fn send_datagrams(from: &Pod, to: &Pod) {
    let socket = from.netns.enter(|| UdpSocket::bind("[::]:0")).unwrap();
    to.ips
        .iter()
        .for_each(|ip| _ = socket.send_to(PAYLOAD, (*ip, 80)).unwrap());
}

fn pods(bed: &Bed) -> [Pod; 2] {
    let [a, b] = bed.nodes.each_ref().map(|node| node.pod("x", "p"));
    wait_for_transfers(&a, &b);
    [a, b]
}

#[track_caller]
fn wait_for_state(node: &Node, text: &str) {
    node.wait_for_check("encryption", text);
}

fn leftovers(node: &Node) -> String {
    node.netns.sh(&format!(
        "(ip link; ip rule; ip -6 rule; ip route show table all; nft list tables; find {}) |
         grep -E 'keelson.(wg|encryption|wireguard)|(lookup|table) 847' || true",
        node.dir.path().display()
    ))
}

#[test]
fn turns_on_and_off_in_a_running_cluster() {
    let bed = Bed::strict();
    let (mut capture, mut networks) = (Capture::start(&bed), bed.networks(&[DUAL_STACK]).map(Some));
    let [a, b] = pods(&bed);
    let open = a.netns.connection(&b.netns, b.ips[0]).unwrap();
    let of_host = bed.nodes[0].netns.connection(&b.netns, b.ips[0]).unwrap();
    let mut restart = |index: usize, flag, state| {
        networks[index] = None;
        networks[index] = Some(bed.nodes[index].network(&[DUAL_STACK, flag]));
        eventually("ok", || bed.nodes[index].readiness());
        wait_for_state(&bed.nodes[index], state);
    };
    let mut is_encrypted = |routes| {
        eventually([routes; 2], || count(&bed, "keelson.wg"));
        capture.saw_payload();
        wait_for_transfers(&a, &b);
        assert!(carries(&open));
        !capture.saw_payload()
    };
    bed.filter("udp dport 8473 drop");
    restart(0, ON[1], "such as n2, is not encrypted");
    assert!(!is_encrypted(0));
    restart(1, ON[1], "allow UDP port 8473");
    assert!(!is_encrypted(0));
    bed.filter("accept");
    bed.nodes.iter().for_each(|node| wait_for_state(node, "ok"));
    assert!(is_encrypted(2));
    assert!(
        !carries(&of_host) && of_host[0].peer_addr().is_err(),
        "it was reset"
    );
    restart(0, "--backend=vxlan", "stays on");
    restart(1, "--encryption=permissive", "permissive");
    assert!(is_encrypted(2));
    restart(0, "--encryption=off", "ok");
    assert!(!is_encrypted(0));
    assert_eq!(leftovers(&bed.nodes[0]), "");
}

#[test]
fn never_falls_back_to_plain_text() {
    let bed = Bed::strict();
    let (node, mut capture) = (&bed.nodes[0], Capture::start(&bed));
    let [network, _other] = bed.networks(ON);
    let [a, b] = pods(&bed);
    let no_routes =
        "for ip in 'ip -4' 'ip -6'; do $ip route flush table all proto 75; $ip rule del table 8473; done";
    node.netns.sh("ip link del keelson.wg; nft flush ruleset");
    wait_for_transfers(&a, &b);
    drop(network);
    node.netns
        .sh("nft flush ruleset; ip route add 10.244.2.0/25 via 192.0.2.2");
    wait_for_transfers(&a, &b);
    node.netns.sh("ip link del keelson.wg");
    send_datagrams(&a, &b);
    assert!(!capture.saw_payload());

    // As after a reboot, except that a pod is left to show that the capture works.
    node.netns.sh(no_routes);
    send_datagrams(&a, &b);
    eventually(true, || capture.saw_payload());
    let refusal = node.attach("new", &crate::netns::Netns::new());
    assert!(refusal["msg"].as_str().unwrap().contains("keelson.wg"));
    *bed.api.failing.lock() = Some(("nodes", 503));
    let network = node.network(&[DUAL_STACK]);
    eventually(true, || leftovers(node).contains("inet keelson-encryption"));
    capture.saw_payload();
    send_datagrams(&a, &b);
    drop(network);
    node.netns.sh(no_routes);
    send_datagrams(&a, &b);

    *bed.api.failing.lock() = None;
    node.write("cni/keelson-wireguard.key", &json!("damaged"));
    node.write("net.d/.keelson-encryption", &json!("damaged"));
    let network = node.network(ON);
    wait_for_transfers(&a, &b);
    drop(network);
    bed.api.apply("nodes", node.object(&host_ips(1)));
    eventually(0, || count(&bed, "dev")[1]);
    send_datagrams(&b, &a);
    assert!(!capture.saw_payload());
    node.network(&["--cleanup"]).wait();
    assert_eq!(leftovers(node), "");
}

#[test]
fn follows_nodes_and_ignores_a_copied_key() {
    let bed = Bed::strict();
    let [first, second] = &bed.nodes;
    let _networks = bed.networks(ON);
    let [a, b] = pods(&bed);
    let metadata = json!({"name": "older", "creationTimestamp": "2025-01-01T00:00:00Z",
        "annotations": {KEY: bed.api.node("n2")["metadata"]["annotations"][KEY]}});
    bed.api.apply(
        "nodes",
        json!({"metadata": metadata, "spec": {"podCIDRs": ["10.244.3.0/24"]}}),
    );
    eventually(true, || bed.api.has_event("older", "InvalidNodeKey"));
    wait_for_transfers(&a, &b);

    second
        .netns
        .sh("ip -4 address flush dev eth0; ip address add 192.0.2.12/24 dev eth0");
    let mut moved = bed.api.node("n2");
    moved["status"]["addresses"][0]["address"] = "192.0.2.12".into();
    bed.api.apply("nodes", moved.clone());
    wait_for_transfers(&a, &b);
    bed.api.delete("nodes", moved.clone());
    eventually("", || first.netns.sh("wg show keelson.wg peers"));
    assert!(!b.netns.transfers(&a.netns, a.ips[0]));
    moved["metadata"]["annotations"].take();
    bed.api.apply("nodes", moved);
    wait_for_transfers(&a, &b);
}

#[test]
fn reaches_the_pods_and_the_kubelet_behind_nat_on_a_narrow_path() {
    let bed = Bed::strict();
    let [first, second] = &bed.nodes;
    let hidden = [172, 16, 0, 2].into();
    bed.outside.sh("ip link set n2 nomaster; ip address add 172.16.0.1/24 dev n2; echo 1 > /proc/sys/net/ipv4/ip_forward
        nft 'table ip nat { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade random; }; }'");
    bed.filter(&format!("oifname n2 ct state new drop; {DROP_LARGE}"));
    second
        .netns
        .sh("ip address flush dev eth0; ip address add 172.16.0.2/24 dev eth0
         ip route add default via 172.16.0.1");
    bed.api.apply("nodes", second.object(&[hidden]));
    second.netns.listen(hidden, 10250);
    let [network, _other] = bed.networks(ON);
    eventually([3, 2], || count(&bed, "mtu lock 1328"));
    let [a, b] = pods(&bed);
    let check = || {
        for client in [&first.netns, &a.netns] {
            eventually([true], || client.reaches(&[hidden], 10250));
            assert!(client.transfers(&b.netns, b.ips[0]));
        }
    };
    check();
    drop(network);
    let _network = first.network(ON);
    eventually("ok", || first.readiness());
    check();
    bed.filter("oifname n2 ct state new drop");
    eventually([0, 0], || count(&bed, "mtu lock"));
}

#[test]
fn policies_admit_the_ingress() {
    crate::ingress_identity::check(ON[1]);
}
