//! What becomes of packets to services of every kind.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::*;
use crate::model::{Entry, Family, NodeInfo, ServiceInfo, ServiceName, Slice};
use crate::render::{Dialect, MASQUERADE_BIT};
use crate::rules::Piece;
use crate::service_rules::Context;
use crate::table::Table;

const HOST: &str = "192.168.0.1";
const POD: &str = "10.244.0.9";
const OUTSIDE: &str = "203.0.113.7";

fn service(spec: Value, status: Value) -> ServiceInfo {
    let mut service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": {
        "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"],
        "ports": [{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]}, "status": status});
    for (key, value) in spec.as_object().unwrap() {
        service["spec"][key] = value.clone();
    }
    ServiceInfo::new(&serde_json::from_value(service).unwrap()).unwrap()
}

/// Endpoints as (address, node, ready).
fn slice(endpoints: &[(&str, &str, bool)]) -> Slice {
    let endpoints: Vec<Value> = endpoints
        .iter()
        .map(|(ip, node, ready)| json!({"addresses": [ip], "nodeName": node, "conditions": {"ready": ready}}))
        .collect();
    let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints,
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}]});
    Slice::new(&serde_json::from_value(slice).unwrap(), "here")
}

fn table(info: ServiceInfo, endpoints: &[(&str, &str, bool)]) -> Table {
    let entry = Entry {
        info: Some(info),
        slices: [("s".to_owned(), slice(endpoints))].into(),
    };
    let name = ServiceName {
        namespace: "ns".into(),
        name: "web".into(),
    };
    let mut table = Table::new(Dialect {
        family: Family::V4,
        masquerade_bit: MASQUERADE_BIT,
    });
    let context = Context {
        node: NodeInfo {
            name: "here".into(),
            addresses: vec![HOST.parse().unwrap()],
            ..NodeInfo::default()
        },
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        masquerade_all: false,
    };
    let model: BTreeMap<_, _> = [(name, entry)].into();
    table.update(&model, &BTreeSet::new(), &context, &[HOST.parse().unwrap()]);
    table
}

fn packet(from: &str, to: &str) -> Packet {
    let (ip, port) = to.rsplit_once(':').unwrap();
    Packet {
        saddr: from.parse().unwrap(),
        daddr: ip.parse().unwrap(),
        protocol: Protocol::Tcp,
        port: port.parse().unwrap(),
        from_host: from == HOST,
    }
}

/// `reject`, `drop`, or `address:port`, with ` masq` where the source is hidden.
fn fate(tracer: &mut Tracer, from: &str, to: &str) -> String {
    match tracer.trace(packet(from, to)) {
        Fate::Rejected => "reject".into(),
        Fate::Dropped => "drop".into(),
        Fate::Delivered {
            to: (ip, port),
            masqueraded,
        } => {
            format!("{ip}:{port}{}", if masqueraded { " masq" } else { "" })
        }
    }
}

fn check(info: ServiceInfo, endpoints: &[(&str, &str, bool)], cases: &[(&str, &str, &str)]) {
    let table = table(info, endpoints);
    let mut tracer = Tracer::new(&table, &[HOST.parse().unwrap()]);
    for (from, to, expected) in cases {
        assert_eq!(fate(&mut tracer, from, to), *expected, "{from} -> {to}");
    }
}

const BOTH: &[(&str, &str, bool)] = &[("10.244.0.2", "here", true), ("10.244.1.2", "there", true)];
const THERE: &[(&str, &str, bool)] = &[("10.244.1.2", "there", true)];

#[test]
fn cluster_ips_lead_to_ready_endpoints() {
    let endpoints = [("10.244.0.2", "here", true), ("10.244.1.3", "there", false)];
    check(
        service(json!({}), json!({})),
        &endpoints,
        &[
            (POD, "10.96.0.5:80", "10.244.0.2:8080"),
            (HOST, "10.96.0.5:80", "10.244.0.2:8080 masq"),
            (OUTSIDE, "10.96.0.5:80", "10.244.0.2:8080 masq"),
            ("10.244.0.2", "10.96.0.5:80", "10.244.0.2:8080 masq"),
            (POD, "10.96.0.5:81", "reject"),
            (POD, "8.8.8.8:53", "8.8.8.8:53"),
        ],
    );
}

#[test]
fn connections_spread_over_all_endpoints() {
    let table = table(service(json!({}), json!({})), BOTH);
    let mut tracer = Tracer::new(&table, &[HOST.parse().unwrap()]);
    let mut seen = BTreeSet::new();
    for choice in 0..2 {
        tracer.choice = choice;
        seen.insert(fate(&mut tracer, POD, "10.96.0.5:80"));
    }
    assert_eq!(
        seen,
        ["10.244.0.2:8080".to_owned(), "10.244.1.2:8080".to_owned()].into()
    );
}

#[test]
fn without_endpoints_connections_are_rejected() {
    check(
        service(json!({"externalIPs": ["198.51.100.1"]}), json!({})),
        &[],
        &[
            (POD, "10.96.0.5:80", "reject"),
            (HOST, "10.96.0.5:80", "reject"),
            (OUTSIDE, "192.168.0.1:30080", "reject"),
            (OUTSIDE, "198.51.100.1:80", "reject"),
        ],
    );
}

#[test]
fn node_ports_and_external_addresses_hide_the_source() {
    check(
        service(json!({"externalIPs": ["198.51.100.1"]}), json!({})),
        THERE,
        &[
            (OUTSIDE, "192.168.0.1:30080", "10.244.1.2:8080 masq"),
            (POD, "192.168.0.1:30080", "10.244.1.2:8080 masq"),
            (OUTSIDE, "198.51.100.1:80", "10.244.1.2:8080 masq"),
            (OUTSIDE, "192.168.0.1:30081", "192.168.0.1:30081"),
        ],
    );
}

#[test]
fn external_policy_local_keeps_the_source_and_the_node() {
    let local = json!({"externalTrafficPolicy": "Local", "type": "LoadBalancer"});
    let status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.9"}]}});
    check(
        service(local.clone(), status.clone()),
        BOTH,
        &[
            (OUTSIDE, "192.168.0.1:30080", "10.244.0.2:8080"),
            (OUTSIDE, "198.51.100.9:80", "10.244.0.2:8080"),
            (POD, "198.51.100.9:80", "10.244.0.2:8080"),
            (HOST, "198.51.100.9:80", "10.244.0.2:8080 masq"),
        ],
    );
    check(
        service(local, status),
        THERE,
        &[
            (OUTSIDE, "192.168.0.1:30080", "drop"),
            (OUTSIDE, "198.51.100.9:80", "drop"),
            (POD, "198.51.100.9:80", "10.244.1.2:8080"),
            (POD, "10.96.0.5:80", "10.244.1.2:8080"),
        ],
    );
}

#[test]
fn internal_policy_local_stays_on_the_node() {
    let local = service(json!({"internalTrafficPolicy": "Local"}), json!({}));
    check(local.clone(), BOTH, &[(POD, "10.96.0.5:80", "10.244.0.2:8080")]);
    check(local.clone(), THERE, &[(POD, "10.96.0.5:80", "drop")]);
    check(local, &[], &[(POD, "10.96.0.5:80", "reject")]);
}

#[test]
fn source_ranges_guard_load_balancers() {
    let guarded = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["203.0.113.0/24"]});
    let status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.9"}]}});
    check(
        service(guarded, status),
        THERE,
        &[
            (OUTSIDE, "198.51.100.9:80", "10.244.1.2:8080 masq"),
            ("192.0.2.1", "198.51.100.9:80", "drop"),
            ("192.0.2.1", "192.168.0.1:30080", "10.244.1.2:8080 masq"),
        ],
    );
}

#[test]
fn source_ranges_with_the_node_admit_the_load_balancer_address() {
    let status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.9"}]}});
    for (range, fate) in [
        ("192.168.0.0/24", "10.244.1.2:8080 masq"),
        ("203.0.113.0/24", "drop"),
    ] {
        let guarded = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": [range]});
        check(
            service(guarded, status.clone()),
            THERE,
            &[("198.51.100.9", "198.51.100.9:80", fate)],
        );
    }
}

#[test]
fn slices_serve_by_default_and_have_no_port_zero() {
    let slice = json!({"addressType": "IPv4", "ports": [{"name": "zero", "port": 0}, {"port": 80}],
        "endpoints": [{"addresses": [POD], "conditions": {"ready": false, "terminating": true}}]});
    let slice = Slice::new(&serde_json::from_value(slice).unwrap(), "here");
    let endpoints = slice.ports.iter().flat_map(|(_, _, endpoints)| endpoints);
    assert_eq!(
        Vec::from_iter(endpoints.map(|e| (e.port, e.serving))),
        [(80, true)]
    );
}

#[test]
fn clients_stay_with_their_endpoint() {
    let table = table(service(json!({"sessionAffinity": "ClientIP"}), json!({})), BOTH);
    let mut tracer = Tracer::new(&table, &[HOST.parse().unwrap()]);
    tracer.choice = 1;
    let first = fate(&mut tracer, POD, "10.96.0.5:80");
    tracer.choice = 0;
    assert_eq!(fate(&mut tracer, POD, "10.96.0.5:80"), first);
    assert_ne!(fate(&mut tracer, "10.244.0.10", "10.96.0.5:80"), first);
}

#[test]
fn the_first_of_two_services_keeps_a_shared_address() {
    let names = ["a", "b"].map(|n| ServiceName {
        namespace: "ns".into(),
        name: n.into(),
    });
    let entry = |name: &ServiceName, cluster_ip: &str, endpoint: &str| {
        let mut info = service(
            json!({"clusterIP": cluster_ip, "clusterIPs": [cluster_ip], "externalIPs": ["198.51.100.1"],
                "ports": [{"name": "http", "port": 80}]}),
            json!({}),
        );
        info.name = name.clone();
        Entry {
            info: Some(info),
            slices: [("s".to_owned(), slice(&[(endpoint, "here", true)]))].into(),
        }
    };
    let mut model: BTreeMap<_, _> = [
        (names[0].clone(), entry(&names[0], "10.96.0.5", "10.244.0.2")),
        (names[1].clone(), entry(&names[1], "10.96.0.6", "10.244.0.3")),
    ]
    .into();
    let mut table = Table::new(Dialect {
        family: Family::V4,
        masquerade_bit: MASQUERADE_BIT,
    });
    table.update(&model, &BTreeSet::new(), &Context::default(), &[]);
    let to = "198.51.100.1:80";
    let mut tracer = Tracer::new(&table, &[HOST.parse().unwrap()]);
    assert_eq!(fate(&mut tracer, OUTSIDE, to), "10.244.0.2:8080 masq");
    model.remove(&names[0]);
    let text = table.update(&model, &[names[0].clone()].into(), &Context::default(), &[]);
    assert!(
        text.contains("add element ip kube-proxy service-ips { 198.51.100.1 . tcp . 80 :"),
        "{text}"
    );
    let mut tracer = Tracer::new(&table, &[HOST.parse().unwrap()]);
    assert_eq!(fate(&mut tracer, OUTSIDE, to), "10.244.0.3:8080 masq");
}

#[test]
fn remote_endpoints_get_equal_shares_without_chains_of_their_own() {
    let endpoints = ["10.244.1.1", "10.244.1.2", "10.244.1.3"].map(|ip| (ip, "there", true));
    let (table, mut transaction) = (
        table(service(json!({}), json!({})), &endpoints),
        crate::render::Transaction::default(),
    );
    let dialect = Dialect {
        family: Family::V4,
        masquerade_bit: MASQUERADE_BIT,
    };
    table
        .pieces()
        .for_each(|piece| transaction.change(dialect, &Piece::default(), piece));
    let text = transaction.text();
    let rules = text.lines().filter(|line| line.contains("dnat to"));
    assert_eq!(
        Vec::from_iter(rules.filter_map(|line| Some(line.split_once("/tcp/http ")?.1))),
        [
            "numgen random mod 3 == 0 meta l4proto tcp dnat to 10.244.1.1:8080",
            "numgen random mod 2 == 0 meta l4proto tcp dnat to 10.244.1.2:8080",
            "meta l4proto tcp dnat to 10.244.1.3:8080",
        ]
    );
    assert!(!text.contains(" endpoint-"), "{text}");
}

fn plain(spec: Value) -> ServiceInfo {
    let mut info = service(spec, json!({}));
    info.ports[0].node_port = 0;
    info
}

#[test]
fn ports_in_the_endpoint_maps_masquerade_like_those_with_chains() {
    check(
        plain(json!({})),
        BOTH,
        &[
            (POD, "10.96.0.5:80", "10.244.0.2:8080"),
            (OUTSIDE, "10.96.0.5:80", "10.244.0.2:8080 masq"),
            ("10.244.0.2", "10.96.0.5:80", "10.244.0.2:8080 masq"),
            (POD, "10.96.0.5:81", "reject"),
        ],
    );
    let local = plain(json!({"internalTrafficPolicy": "Local"}));
    check(local.clone(), BOTH, &[(POD, "10.96.0.5:80", "10.244.0.2:8080")]);
    check(local, THERE, &[(POD, "10.96.0.5:80", "drop")]);
}

#[test]
fn reused_cluster_ip_passes_to_the_new_service_when_the_old_one_goes() {
    let named = |name: &str, endpoint| {
        let mut info = plain(json!({}));
        info.name.name = name.into();
        let slices = [("s".to_owned(), slice(&[(endpoint, "here", true)]))].into();
        (
            info.name.clone(),
            Entry {
                info: Some(info),
                slices,
            },
        )
    };
    let mut model: BTreeMap<_, _> = [named("a", "10.244.0.2"), named("b", "10.244.0.3")].into();
    let mut table = Table::new(Dialect {
        family: Family::V4,
        masquerade_bit: MASQUERADE_BIT,
    });
    let text = table.update(&model, &BTreeSet::new(), &Context::default(), &[]);
    assert!(!text.contains("10.244.0.3"), "{text}");
    let (old, _) = model.pop_first().unwrap();
    table.update(&model, &[old].into(), &Context::default(), &[]);
    let mut tracer = Tracer::new(&table, &[HOST.parse().unwrap()]);
    assert_eq!(
        fate(&mut tracer, "10.244.0.3", "10.96.0.5:80"),
        "10.244.0.3:8080 masq"
    );
}

#[test]
fn ports_share_the_source_ranges() {
    let ports = Vec::from_iter((1..=50).map(|n| json!({"name": format!("p{n}"), "port": n})));
    let spec =
        json!({"type": "LoadBalancer", "ports": ports, "loadBalancerSourceRanges": ["198.51.100.0/24"]});
    let table = table(
        service(spec, json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}})),
        &[],
    );
    let piece = table.pieces().last().unwrap();
    let guarded = piece
        .elements
        .keys()
        .filter(|(map, _)| *map == crate::rules::Map::FirewallIps);
    let chains = piece.chains.keys().filter(|name| name.starts_with("firewall-"));
    assert_eq!((guarded.count(), chains.count()), (50, 1));
}

/// A search of all ports for each port would take minutes.
#[test]
fn looks_up_the_endpoints_of_each_port() {
    const PORTS: u16 = 60_000;
    let mut info = service(json!({"healthCheckNodePort": 30000}), json!({}));
    let port = |port| crate::model::Port {
        name: format!("p{port:05}"),
        protocol: Protocol::Udp,
        port,
        node_port: 0,
    };
    info.ports = (1..=PORTS).map(port).collect();
    let (_, _, endpoints) = slice(&[("10.244.0.2", "here", true)]).ports.remove(0);
    let ports = info
        .ports
        .iter()
        .map(|port| (port.name.clone(), port.protocol, endpoints.clone()));
    let entry = Entry {
        slices: [(
            "s".to_owned(),
            Slice {
                ports: ports.collect(),
            },
        )]
        .into(),
        info: Some(info),
    };
    let mut slots = crate::slots::Slots::default();
    crate::service_rules::service_rules_with(
        &entry,
        &Context::default(),
        Family::V4,
        Some(&mut slots),
        false,
    );
    assert_eq!(slots.endpoints.len(), usize::from(PORTS));
    assert_eq!(crate::conntrack::frontends(&entry, &[]).len(), usize::from(PORTS));
    assert_eq!(crate::health::Checked::new(&entry).unwrap().local_endpoints, 1);
}
