//! Generates random NetworkPolicies, and decides one connection at a time what they allow.
//!
//! The model follows the API's documentation, works on JSON and shares no code with the product.

use std::net::IpAddr;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

/// One end of a connection. Outside the cluster, `pod` and `namespace` are null.
#[derive(Clone, Copy)]
pub struct End<'a> {
    pub ip: IpAddr,
    pub pod: &'a Value,
    pub namespace: &'a Value,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn empty_or_any(list: &Value, test: impl Fn(&Value) -> bool) -> bool {
    items(list).count() == 0 || items(list).any(test)
}

pub fn allows(policies: &[Value], from: End, to: End, protocol: &str, port: u16) -> bool {
    let side = |own: End, other: End, kind: &str, peers: &str| {
        let applies = |policy: &&Value| {
            policy["metadata"]["namespace"] == own.pod["metadata"]["namespace"]
                && selects(&policy["spec"]["podSelector"], own.pod)
                && items(&policy["spec"]["policyTypes"]).any(|listed| listed == kind)
        };
        let mut rules = policies
            .iter()
            .filter(applies)
            .flat_map(|policy| items(&policy["spec"][kind.to_lowercase()]));
        policies.iter().filter(applies).count() == 0
            || rules.any(|rule| {
                empty_or_any(&rule[peers], |peer| is_peer(peer, own, other))
                    && empty_or_any(&rule["ports"], |entry| {
                        entry["protocol"] == protocol && has_port(entry, to.pod, port)
                    })
            })
    };
    from.ip == to.ip || (side(from, to, "Egress", "to") && side(to, from, "Ingress", "from"))
}

fn selects(selector: &Value, object: &Value) -> bool {
    let label = &object["metadata"]["labels"]["k"];
    let exact = &selector["matchLabels"]["k"];
    (exact.is_null() || exact == label)
        && items(&selector["matchExpressions"]).all(|term| match term["operator"].as_str().unwrap() {
            "In" => items(&term["values"]).any(|value| value == label),
            "NotIn" => items(&term["values"]).all(|value| value != label),
            "Exists" => !label.is_null(),
            _ => label.is_null(),
        })
}

fn is_peer(peer: &Value, own: End, other: End) -> bool {
    if let Some(block) = peer.get("ipBlock") {
        return within(&block["cidr"], other.ip)
            && !items(&block["except"]).any(|cidr| within(cidr, other.ip));
    }
    let in_namespace = peer
        .get("namespaceSelector")
        .map_or(own.namespace == other.namespace, |selector| {
            selects(selector, other.namespace)
        });
    !other.pod.is_null() && in_namespace && selects(&peer["podSelector"], other.pod)
}

fn within(cidr: &Value, ip: IpAddr) -> bool {
    let bits = |ip| match ip {
        IpAddr::V4(ip) => format!("4{:032b}", ip.to_bits()),
        IpAddr::V6(ip) => format!("6{:0128b}", ip.to_bits()),
    };
    let (network, length) = cidr.as_str().unwrap().split_once('/').unwrap();
    bits(ip).starts_with(&bits(network.parse().unwrap())[..=length.parse().unwrap()])
}

fn has_port(entry: &Value, pod: &Value, port: u16) -> bool {
    if let Some(first) = entry["port"].as_u64() {
        return (first..=entry["endPort"].as_u64().unwrap_or(first)).contains(&port.into());
    }
    let named = json!({"name": entry["port"], "protocol": entry["protocol"], "containerPort": port});
    entry["port"].is_null()
        || items(&pod["spec"]["containers"][0]["ports"]).any(|declared| *declared == named)
}

fn pick(rng: &mut StdRng, choices: &Value) -> Value {
    choices.as_array().unwrap().choose(rng).unwrap().clone()
}

fn several(rng: &mut StdRng, generate: impl Fn(&mut StdRng) -> Value) -> Value {
    (0..rng.random_range(0..4)).map(|_| generate(rng)).collect()
}

pub fn labels(rng: &mut StdRng) -> Value {
    pick(rng, &json!([{}, {"k": "a"}, {"k": "b"}]))
}

pub fn container_ports(rng: &mut StdRng) -> Value {
    let protocol = pick(rng, &json!(["TCP", "UDP"]));
    json!([{"name": "web", "containerPort": rng.random_range(80..82), "protocol": protocol}])
}

fn selector(rng: &mut StdRng) -> Value {
    let term = pick(
        rng,
        &json!([
            {"key": "k", "operator": "In", "values": ["a", "c"]}, {"key": "k", "operator": "NotIn", "values": ["a"]},
            {"key": "k", "operator": "Exists"}, {"key": "k", "operator": "DoesNotExist"},
        ]),
    );
    let choices = json!([{}, {"matchLabels": labels(rng)}, {"matchExpressions": [term]}]);
    pick(rng, &choices)
}

fn peer(rng: &mut StdRng) -> Value {
    let block = pick(
        rng,
        &json!([
            {"cidr": "0.0.0.0/0"}, {"cidr": "192.0.2.9/32"}, {"cidr": "::/0"}, {"cidr": "fd00:244:0:2::/64"},
            {"cidr": "0.0.0.0/0", "except": ["10.244.1.0/24", "10.244.1.2/32"]},
            {"cidr": "10.244.0.7/16", "except": ["10.244.2.3/32"]},
            {"cidr": "::/0", "except": ["fd00:244:0:1::2/128", "2001:db8::/32"]},
        ]),
    );
    let (pods, namespaces) = (selector(rng), selector(rng));
    pick(
        rng,
        &json!([
            {"ipBlock": block}, {"podSelector": pods}, {"namespaceSelector": namespaces},
            {"ipBlock": block}, {"podSelector": pods, "namespaceSelector": namespaces},
        ]),
    )
}

fn port(rng: &mut StdRng) -> Value {
    let mut port = pick(
        rng,
        &json!([
            {}, {"port": 80}, {"port": "web"}, {"port": "web"}, {"port": "absent"},
            {"port": 70, "endPort": 80}, {"port": 81, "endPort": 90},
        ]),
    );
    port["protocol"] = pick(rng, &json!(["TCP", "UDP", "TCP", "UDP", "SCTP"]));
    port
}

pub fn policy(rng: &mut StdRng, name: &str, namespace: &str) -> Value {
    json!({"metadata": {"namespace": namespace, "name": name}, "spec": {
        "podSelector": selector(rng),
        "policyTypes": pick(rng, &json!([["Ingress"], ["Egress"], ["Ingress", "Egress"]])),
        "ingress": several(rng, |rng| json!({"from": several(rng, peer), "ports": several(rng, port)})),
        "egress": several(rng, |rng| json!({"to": several(rng, peer), "ports": several(rng, port)})),
    }})
}
