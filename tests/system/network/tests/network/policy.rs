//! NetworkPolicy. `KEELSON_POLICY_SEEDS=FIRST..END` selects the seeds of the random comparison.

use std::net::IpAddr;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::bed::{Bed, DUAL_STACK, OUTSIDE, PORTS, Pod, host_ips, service_ips};
use crate::eventually;
use crate::model::{self, End};

const OPEN: [bool; 2] = [true; 2];
const CLOSED: [bool; 2] = [false; 2];

fn ports() -> impl Iterator<Item = (&'static str, u16)> {
    PORTS.into_iter().flat_map(|port| [("TCP", port), ("UDP", port)])
}

fn deny_all() -> Value {
    json!({"metadata": {"namespace": "x", "name": "deny"}, "spec": {"policyTypes": ["Ingress", "Egress"]}})
}

/// Probes every host from one, directly and through its Service, and returns the differences from the model.
fn differences(from: &Pod, hosts: &[Pod], namespaces: &Value, policies: &[Value]) -> Vec<String> {
    let (mut targets, mut expected) = (Vec::new(), Vec::new());
    for (number, to) in (1..).zip(hosts) {
        for (family, service_ip) in service_ips(number).into_iter().enumerate() {
            let [source, destination] = [from, to].map(|host| End {
                ip: host.ips[family],
                pod: &host.object,
                namespace: &namespaces[host.object["metadata"]["namespace"].as_str().unwrap_or_default()],
            });
            let service_ip = (!from.object.is_null() && !to.object.is_null()).then_some(service_ip);
            for ip in service_ip.into_iter().chain([destination.ip]) {
                for (protocol, port) in ports() {
                    targets.push(((ip, port).into(), protocol));
                    expected.push(model::allows(policies, source, destination, protocol, port));
                }
            }
        }
    }
    let found = from.netns.probe(&targets);
    let wrong = (0..targets.len()).filter(|at| found[*at] != expected[*at]);
    wrong
        .map(|at| format!("{} to {:?}: reached={}", from.ips[0], targets[at], found[at]))
        .collect()
}

#[test]
fn random_policies_match_the_model() {
    let bed = Bed::new();
    let _programs = (
        bed.networks(&[DUAL_STACK]),
        bed.nodes.each_ref().map(|node| node.proxy(&[])),
    );
    let mut hosts = Vec::new();
    for (number, namespace) in (1..).zip(["x", "x", "x", "y", "y"]) {
        let pod = bed.nodes[number % 2].pod(namespace, &format!("p{number}"));
        let port = |(protocol, port): (_, u16)| {
            json!({"name": format!("p{port}"), "protocol": protocol, "port": port,
                "targetPort": port})
        };
        bed.service(
            number,
            json!({"ports": ports().map(port).collect::<Value>()}),
            &pod,
            &json!({}),
        );
        hosts.push(pod);
    }
    bed.outside.sh("for n in 1 2; do
        ip route add 10.244.$n.0/24 via 192.0.2.$n; ip route add fd00:244:0:$n::/64 via 2001:db8::$n; done");
    hosts.push(Pod {
        netns: bed.outside,
        ips: host_ips(OUTSIDE),
        object: Value::Null,
    });
    let compare = |hosts: &[Pod], namespaces: &Value, policies: &[Value]| {
        for from in hosts {
            eventually([""; 0], || differences(from, hosts, namespaces, policies));
        }
    };
    compare(&hosts, &Value::Null, &[]);
    let seeds = std::env::var("KEELSON_POLICY_SEEDS").unwrap_or_else(|_| "0..20".to_owned());
    let (first, end) = seeds.split_once("..").expect("seeds are FIRST..END");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut namespaces = json!({});
        for name in ["x", "y"] {
            namespaces[name] = json!({"metadata": {"name": name, "labels": model::labels(rng)}});
            bed.api.apply("namespaces", namespaces[name].clone());
        }
        for pod in hosts.iter_mut().filter(|host| !host.object.is_null()) {
            pod.object["metadata"]["labels"] = model::labels(rng);
            pod.object["spec"]["containers"][0]["ports"] = model::container_ports(rng);
            bed.api.apply("pods", pod.object.clone());
        }
        let policies =
            [("a", "x"), ("b", "x"), ("c", "y")].map(|(name, namespace)| model::policy(rng, name, namespace));
        eprintln!("seed {seed}: {}", json!(policies));
        for policy in &policies {
            bed.api.apply("networkpolicies", policy.clone());
        }
        compare(&hosts, &namespaces, &policies);
    }
}

#[test]
fn a_new_pod_is_closed_until_it_is_identified() {
    let bed = Bed::new();
    let (node, outside) = (&bed.nodes[0], host_ips(OUTSIDE));
    let mut policy = deny_all();
    policy["spec"]["podSelector"] = json!({"matchLabels": {"k": "a"}});
    bed.api.apply("networkpolicies", policy);
    let network = node.network(&[DUAL_STACK]);
    // In a namespace without policies, the sandbox alone is enough.
    let free = node.pod("y", "free");
    eventually(OPEN, || free.netns.reaches(&outside, 80));

    drop(network);
    let mut new = node.pod("x", "new");
    eventually(OPEN, || node.netns.reaches(&new.ips, 80));
    let both_ways = || [free.netns.reaches(&new.ips, 80), new.netns.reaches(&outside, 80)];
    assert_eq!(both_ways(), [CLOSED; 2], "while the agent is down");

    new.object["status"] = json!({});
    let mut predecessor = new.object.clone();
    predecessor["metadata"]["uid"] = "old".into();
    bed.api.apply("pods", predecessor);
    let _network = node.network(&[DUAL_STACK]);
    let later = node.pod("y", "later");
    eventually(OPEN, || later.netns.reaches(&outside, 80));
    assert_eq!(both_ways(), [CLOSED; 2], "while its labels are unknown");
    bed.api.apply("pods", new.object.clone());
    eventually([OPEN; 2], both_ways);
}

#[test]
fn enforcement_starts_with_permission_and_survives_lost_rules() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    *bed.api.failing.lock() = Some(("networkpolicies", 403));
    bed.api.apply("networkpolicies", deny_all());
    let network = node.network(&[DUAL_STACK]);
    let (denied, free) = (node.pod("x", "denied"), node.pod("y", "free"));
    let reached = || free.netns.reaches(&denied.ips, 80);
    eventually(OPEN, reached);
    *bed.api.failing.lock() = None;
    eventually(CLOSED, reached);
    node.netns.sh("nft flush ruleset");
    eventually(CLOSED, reached);

    // A reboot while the API server is unavailable.
    drop(network);
    *bed.api.failing.lock() = Some(("networkpolicies", 500));
    eventually(OPEN, || {
        node.netns.sh("nft flush ruleset");
        reached()
    });
    let _network = node.network(&[DUAL_STACK]);
    eventually(CLOSED, reached);
    *bed.api.failing.lock() = None;
    bed.api.delete("networkpolicies", deny_all());
    eventually(false, || {
        node.netns.sh("nft list tables").contains("keelson-policy")
    });
    eventually(OPEN, reached);
}

#[test]
fn a_rule_for_kube_dns_pods_admits_only_the_nodes_dns_port() {
    let bed = Bed::new();
    let _network = bed.nodes[0].network(&[DUAL_STACK]);
    let pod = bed.nodes[0].pod("x", "p");
    bed.api.apply("pods", pod.object.clone());
    let labels = json!({"kubernetes.io/metadata.name": "kube-system"});
    bed.api.apply(
        "namespaces",
        json!({"metadata": {"name": "kube-system", "labels": labels}}),
    );
    let mut targets = Vec::new();
    for node in &bed.nodes {
        for ip in host_ips(node.number) {
            node.netns.listen(ip, 53);
            node.netns.listen(ip, 22);
            targets.extend(
                [(53, "UDP"), (53, "TCP"), (22, "TCP")].map(|(port, protocol)| ((ip, port).into(), protocol)),
            );
        }
    }
    eventually([true; 12], || pod.netns.probe(&targets));
    for (app, ports, expected) in [
        ("kube-dns", json!([]), [true, true, false]),
        (
            "kube-dns",
            json!([{"port": 53, "protocol": "UDP"}]),
            [true, false, false],
        ),
        ("kube-dns", json!([{"port": "dns-tcp"}]), [false, true, false]),
        ("other", json!([]), [false; 3]),
    ] {
        let peer = json!({"namespaceSelector": {"matchLabels": labels},
            "podSelector": {"matchLabels": {"k8s-app": app}}});
        let mut policy = deny_all();
        policy["spec"]["egress"] = json!([{"to": [peer], "ports": ports}]);
        bed.api.apply("networkpolicies", policy);
        eventually(expected.repeat(4), || pod.netns.probe(&targets));
    }
}

#[test]
fn a_rule_for_kube_dns_pods_admits_an_endpoint_that_the_node_does_not_report() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    bed.api.apply("pods", pod.object.clone());
    bed.api
        .apply("namespaces", json!({"metadata": {"name": "kube-system"}}));
    node.netns.sh("ip address add 198.51.100.1/32 dev lo");
    let address: [IpAddr; 1] = [[198, 51, 100, 1].into()];
    node.netns.listen(address[0], 53);
    let mut policy = deny_all();
    policy["spec"]["egress"] = json!([{"to": [{"namespaceSelector": {}}]}]);
    bed.api.apply("networkpolicies", policy);
    eventually([false], || pod.netns.reaches(&address, 53));
    let slice = json!({"metadata": {"namespace": "kube-system", "name": "kube-dns-n1"}, "addressType": "IPv4",
        "endpoints": [{"addresses": address, "nodeName": "n1"}]});
    bed.api.apply("endpointslices", slice);
    eventually([true], || pod.netns.reaches(&address, 53));
}

#[test]
fn a_pod_attached_through_a_delegating_plugin_is_identified_without_its_status() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let network = node.network(&[DUAL_STACK]);
    let (denied, free) = (node.pod("x", "denied"), node.pod("y", "free"));
    drop(network);
    let results = node.dir.path().join("cni/results");
    let [ours, delegated] =
        ["keelson", "multus-cni-network"].map(|name| results.join(format!("{name}-free-eth0")));
    keelson_base::durable::rename_unsynced(ours, delegated).unwrap();
    bed.api.apply("networkpolicies", deny_all());
    let _network = node.network(&[DUAL_STACK]);
    eventually([CLOSED, OPEN], || {
        [&denied, &free].map(|pod| pod.netns.reaches(&host_ips(OUTSIDE), 80))
    });
}

#[test]
fn services_and_policies_work_between_local_pods_without_br_netfilter() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.netns.enter(|| {
        // Only this thread and the program see the empty directory.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        node.netns
            .sh("echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-ip*tables
            mount --make-rprivate /; mount -t tmpfs -o ro none /proc/sys/net/bridge");
        node.network(&[DUAL_STACK])
    });
    let _proxy = node.proxy(&[]);
    let (server, client) = (node.pod("x", "server"), node.pod("y", "client"));
    bed.service(
        1,
        json!({"ports": [{"port": 80, "targetPort": 80}]}),
        &server,
        &json!({}),
    );
    let reached = || [&server.ips, &service_ips(1)].map(|ips| client.netns.reaches(ips, 80));
    eventually([OPEN; 2], reached);
    bed.api.apply("networkpolicies", deny_all());
    eventually([CLOSED; 2], reached);
}
