//! Policies admit the ingress of another node as a pod, and nothing else of that node with it.

use nix::unistd::{Uid, setfsuid};
use serde_json::{Value, json};

use crate::bed::{Bed, DUAL_STACK, Pod, host_ips};
use crate::eventually;
use crate::netns::Netns;

/// Nothing but a socket's owner is set to it.
const INGRESS_UID: u32 = 64_001;

/// The file system ID belongs to the thread, and decides who owns its new sockets.
fn reaches_as_ingress(from: &Netns, to: &Pod, port: u16) -> Vec<bool> {
    from.enter(|| {
        setfsuid(Uid::from_raw(INGRESS_UID));
        from.reaches(&to.ips, port)
    })
}

/// Rules for the backend, and whether they admit the ingress to ports 80 and 81, the host, and its NodePort.
fn cases() -> [(Value, [bool; 4]); 5] {
    let own = json!({"matchLabels": {"kubernetes.io/metadata.name": "keelson-ingress"}});
    let app = |name: &str| {
        let labels = json!({"app.kubernetes.io/name": name});
        json!({"namespaceSelector": own, "podSelector": {"matchLabels": labels}})
    };
    let nodes = [
        "192.0.2.1/32",
        "2001:db8::1/128",
        "10.244.1.0/32",
        "fd00:244:0:1::/128",
    ]
    .map(|cidr| json!({"ipBlock": {"cidr": cidr}}));
    let on = |port: u16, from: Value| json!({"from": from, "ports": [{"port": port}]});
    [
        (
            json!([{"from": [{"namespaceSelector": {}}]}]),
            [true, true, false, false],
        ),
        (json!([{"from": [app("other")]}]), [false; 4]),
        (
            json!([on(80, json!([app("keelson-ingress")]))]),
            [true, false, false, false],
        ),
        (json!([on(80, json!(nodes))]), [true, false, true, true]),
        (
            json!([on(80, json!(nodes)), on(81, json!([app("keelson-ingress")]))]),
            [true; 4],
        ),
    ]
}

/// Runs the cases with these further flags of keelson-network.
pub fn check(flag: &str) {
    let bed = Bed::strict();
    let user = format!("--ingress-user={INGRESS_UID}");
    let _programs = (
        bed.networks(&[DUAL_STACK, flag, user.as_str()]),
        bed.nodes.each_ref().map(|node| node.proxy(&[])),
    );
    let [other, backend] = [(0, "y"), (1, "x")].map(|(at, namespace)| bed.nodes[at].pod(namespace, "p"));
    bed.api.apply("pods", backend.object.clone());
    let labels = json!({"kubernetes.io/metadata.name": "keelson-ingress"});
    bed.api.apply(
        "namespaces",
        json!({"metadata": {"name": "keelson-ingress", "labels": labels}}),
    );
    let spec = json!({"type": "NodePort", "ports": [{"port": 80, "targetPort": 80, "nodePort": 30080}]});
    bed.service(1, spec, &backend, &json!({}));
    let sender = &bed.nodes[0].netns;
    for (rules, expected) in cases() {
        let spec = json!({"policyTypes": ["Ingress"], "ingress": rules});
        bed.api.apply(
            "networkpolicies",
            json!({"metadata": {"namespace": "x", "name": "a"}, "spec": spec}),
        );
        eventually(expected.map(|is_open| [is_open; 2]), || {
            [
                reaches_as_ingress(sender, &backend, 80),
                reaches_as_ingress(sender, &backend, 81),
                sender.reaches(&backend.ips, 80),
                bed.outside.reaches(&host_ips(1), 30080),
            ]
        });
    }
    // Port 81 admits only the ingress. A pod with its user, and then also its addresses, is refused.
    assert_eq!(reaches_as_ingress(&other.netns, &backend, 81), [false; 2]);
    backend.netns.sh(
        "nft 'table inet seen { chain arriving { type filter hook input priority 0; tcp dport 81 counter; }; }'",
    );
    other.netns.sh(
        "nft 'table inet source { chain leaving { type filter hook postrouting priority 0;
            tcp dport 81 ip saddr set 10.244.1.255; tcp dport 81 ip6 saddr set fd00:244:0:1:ffff:ffff:ffff:fff0; }; }'",
    );
    other.netns.reaches(&backend.ips, 81);
    assert!(
        backend
            .netns
            .sh("nft list table inet seen")
            .contains("packets 0 ")
    );
}

#[test]
fn admits_the_ingress_over_direct_routes() {
    check("--backend=auto");
}

#[test]
fn admits_the_ingress_over_vxlan() {
    check("--backend=vxlan");
}
