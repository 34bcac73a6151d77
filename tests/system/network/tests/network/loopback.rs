//! The node's loopback listeners stay closed to pods when a host port has set `route_localnet`.

use std::net::{IpAddr, Ipv4Addr};

use serde_json::json;

use crate::bed::{Bed, DUAL_STACK, host_ips};
use crate::eventually;

#[test]
fn either_program_keeps_pods_from_loopback_listeners() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    let listener = IpAddr::from(Ipv4Addr::new(127, 0, 0, 2));
    node.netns.listen(listener, 80);
    node.netns
        .sh("echo 1 > /proc/sys/net/ipv4/conf/cni0/route_localnet");
    pod.netns.sh(
        "ip link set lo down; ip address flush dev lo; echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet
         ip route add 127.0.0.0/8 via 10.244.1.1",
    );
    let reached = || {
        pod.netns
            .probe(&["TCP", "UDP"].map(|protocol| ((listener, 80).into(), protocol)))
    };
    let check = || {
        for damage in ["true", "nft flush ruleset", "nft flush table ip kube-firewall"] {
            node.netns.sh(damage);
            eventually([false; 2], reached);
        }
    };
    check();
    node.write(
        "net.d/10-flannel.conflist",
        &json!({"name": "cbr0", "plugins": [{"type": "bridge"}]}),
    );
    eventually(false, || node.conf().exists());
    check();

    drop(network);
    eventually([true; 2], || {
        node.netns.sh("nft flush ruleset");
        reached()
    });
    let _proxy = node.proxy(&[]);
    check();

    assert_eq!(node.netns.reaches(&[listener], 80), [true], "from the node");
    node.netns.sh(
        "nft 'table ip own { chain in { type nat hook prerouting priority dstnat;
        tcp dport 8080 dnat to 127.0.0.2:80; }; }'",
    );
    eventually([true], || pod.netns.reaches(&host_ips(1)[..1], 8080));
}
