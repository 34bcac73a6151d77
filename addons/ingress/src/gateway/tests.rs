//! Tests what a cluster cannot show: that updates are incremental and equal a fresh start, and the limits.
//!
//! `tests/differential/edge/gateway` covers the specification's behaviour.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::Key;
use rand::prelude::*;
use serde_json::{Value, from_value, json};

use super::model::Model;
use super::objects::{Cluster, GROUP, Kind, Object};
use super::record;
use super::service::service_name;
use super::tenant::TenantCompiler;
use crate::routing::configuration::CONTROLLER;
use crate::routing::frontend::VirtualHost;
use crate::routing::proxy_ports::{MANAGED_ANNOTATION, ProxyPorts, SERVICE_LABEL};
use crate::routing::quota::Held;
use crate::routing::settings::Settings;

#[derive(Clone, Default)]
pub struct Objects {
    objects: BTreeMap<(Kind, Key), Arc<Object>>,
    labels: BTreeMap<String, Value>,
    pub deleted_namespace: Option<&'static str>,
    pub services: BTreeMap<Key, Arc<Service>>,
    /// By namespace.
    pub slices: BTreeMap<String, Vec<Arc<EndpointSlice>>>,
    pub records: BTreeMap<String, Arc<ConfigMap>>,
}

impl Cluster for Objects {
    fn objects(&self, kind: Kind, namespace: &str) -> Held<Object> {
        let own = self
            .objects
            .iter()
            .filter(|((other, key), _)| *other == kind && key.namespace == namespace);
        Held {
            objects: own.map(|(_, object)| object.clone()).collect(),
            overflow: None,
        }
    }

    fn services(&self, namespace: &str) -> Held<Service> {
        let own = self.services.iter().filter(|(key, _)| key.namespace == namespace);
        Held {
            objects: own.map(|(_, service)| service.clone()).collect(),
            overflow: None,
        }
    }

    fn slices(&self, namespace: &str) -> Held<EndpointSlice> {
        Held {
            objects: self.slices.get(namespace).cloned().unwrap_or_default(),
            overflow: None,
        }
    }

    fn proxy_ports(&self) -> Arc<ProxyPorts> {
        Arc::default()
    }

    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        from_value(json!({"metadata": {"labels": self.labels.get(name)}}))
            .ok()
            .filter(|_| self.deleted_namespace != Some(name))
            .map(Arc::new)
    }

    fn record(&self, name: &str) -> Option<Arc<ConfigMap>> {
        self.records.get(name).cloned()
    }
}

#[derive(Default)]
pub struct Fixture {
    pub cluster: Objects,
    pub model: Model,
    compilers: BTreeMap<String, TenantCompiler>,
    created: i64,
}

fn key(name: &str) -> Key {
    let (namespace, name) = name.split_once('/').unwrap();
    Key::new(namespace, name)
}

pub fn parent(kind: &str, name: &str) -> Value {
    json!({"group": GROUP, "kind": kind, "namespace": key(name).namespace, "name": key(name).name})
}

pub fn listener(port: u16, hostname: &str, from: &str) -> Value {
    let namespaces = json!({"from": from, "selector": {"matchLabels": {"open": "yes"}}});
    json!({"name": format!("{hostname}{port}"), "port": port, "protocol": "HTTP", "hostname": hostname,
        "allowedRoutes": {"namespaces": namespaces}})
}

pub fn gateway(listeners: &[Value]) -> Value {
    let namespaces = json!({"from": "Selector", "selector": {"matchLabels": {"open": "yes"}}});
    json!({"gatewayClassName": "ours", "listeners": listeners, "allowedListeners": {"namespaces": namespaces}})
}

pub fn route(hostnames: &[&str]) -> Value {
    json!({"parentRefs": [parent("Gateway", "edge/main")], "hostnames": hostnames, "rules": [{}]})
}

impl Fixture {
    /// Has the Gateway `edge/main`, which is open to all namespaces.
    pub fn new() -> Self {
        let mut fixture = Self::default();
        fixture.model.settings = Arc::new(Settings::read(&ConfigMap::default(), &mut Vec::new()));
        fixture.apply(
            Kind::GatewayClass,
            "/ours",
            &json!({"controllerName": CONTROLLER}),
        );
        fixture.apply(Kind::Gateway, "edge/main", &gateway(&[listener(80, "", "All")]));
        fixture
    }

    pub fn apply(&mut self, kind: Kind, name: &str, spec: &Value) {
        let Key { namespace, name: own } = key(name);
        self.created += 1;
        let time = jiff::Timestamp::from_second(self.created).unwrap().to_string();
        let metadata = json!({"namespace": namespace, "name": own, "uid": self.created.to_string(), "generation": 1,
            "creationTimestamp": time});
        let mut object: Object = from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        if let Some(old) = self.cluster.objects.get(&(kind, key(name))) {
            object.metadata = old.metadata.clone();
            object.metadata.generation = Some(self.created);
        }
        self.cluster.objects.insert((kind, key(name)), Arc::new(object));
        self.update(&[&namespace]);
    }

    /// Replaces the annotations of an object. The names get our prefix.
    pub fn annotate(&mut self, kind: Kind, name: &str, annotations: &[(&str, &str)]) {
        let object = Arc::make_mut(self.cluster.objects.get_mut(&(kind, key(name))).unwrap());
        let entries = annotations
            .iter()
            .map(|(name, value)| (format!("ingress.keelson.io/{name}"), (*value).to_owned()));
        object.metadata.annotations = Some(entries.collect());
        self.update(&[&key(name).namespace]);
    }

    /// Adds a Service whose port 80 has one endpoint.
    pub fn add_service(&mut self, key: Key, endpoint: std::net::SocketAddr) {
        let service = json!({"metadata": {"name": key.name}, "spec": {"ports": [{"port": 80}]}});
        let slice = json!({
            "metadata": {"labels": {SERVICE_LABEL: key.name}},
            "addressType": "IPv4",
            "ports": [{"port": endpoint.port()}],
            "endpoints": [{"addresses": [endpoint.ip()]}],
        });
        self.cluster
            .slices
            .entry(key.namespace.clone())
            .or_default()
            .push(Arc::new(from_value(slice).unwrap()));
        self.cluster
            .services
            .insert(key, Arc::new(from_value(service).unwrap()));
    }

    /// Opens port 80 of every Gateway.
    pub fn open_ports(&mut self) {
        let layouts = self.model.gateways.values().map(|gateway| &gateway.layout);
        let ids = layouts.flat_map(|layout| layout.ports.keys().map(|id| layout.record_id(*id)));
        let ports = ConfigMap {
            data: Some(record::render_ports(ids.zip(61_000..).collect())),
            ..ConfigMap::default()
        };
        self.cluster
            .records
            .insert(record::PORTS.to_owned(), Arc::new(ports));
        for name in Vec::from_iter(self.model.gateways.keys().map(Key::to_string)) {
            self.expose(&name, "LoadBalancer", 80);
        }
    }

    /// Writes the Service of a Gateway.
    pub fn expose(&mut self, gateway: &str, service_type: &str, port: u16) {
        let (namespace, name) = (key(gateway).namespace, service_name(&key(gateway).name));
        let service = json!({
            "metadata": {"name": name, "annotations": {MANAGED_ANNOTATION: ""}},
            "spec": {"type": service_type, "ports": [{"protocol": "TCP", "port": port}]},
        });
        self.cluster.services.insert(
            Key::new(&namespace, &name),
            Arc::new(from_value(service).unwrap()),
        );
        self.update(&[&namespace]);
    }

    pub fn delete(&mut self, kind: Kind, name: &str) {
        self.cluster.objects.remove(&(kind, key(name)));
        self.update(&[&key(name).namespace]);
    }

    pub fn update(&mut self, namespaces: &[&str]) {
        let compile = |&name: &&str| {
            let tenant = self
                .compilers
                .entry(name.to_owned())
                .or_default()
                .compile(&self.cluster, name, 1);
            tenant.resolve(&self.cluster, name, 1);
            (name.to_owned(), tenant)
        };
        let (tenants, settings) = (
            namespaces.iter().map(compile).collect(),
            self.model.settings.clone(),
        );
        self.model.update(tenants, &self.cluster, &settings);
    }

    /// The reason of an HTTPRoute's `Accepted` condition.
    pub fn reason(&self, name: &str) -> &'static str {
        let object = &self.cluster.objects[&(Kind::HttpRoute, key(name))];
        let route = &self.model.tenants[object.namespace()].routes[object.uid()];
        let acceptance = self.model.acceptance(route, &route.outline.parents[0]).unwrap();
        acceptance.map_or_else(|problem| problem.reason, |_| "Accepted")
    }

    fn hosts(&self) -> BTreeMap<(String, String), Arc<VirtualHost>> {
        let mut hosts = BTreeMap::new();
        for (key, gateway) in &self.model.gateways {
            hosts.extend(
                gateway
                    .hosts
                    .published
                    .read()
                    .iter()
                    .map(|(pattern, host)| ((key.name.clone(), pattern.clone()), host.clone())),
            );
        }
        hosts
    }

    fn describe(&self) -> Vec<String> {
        let describe = |(id, host): (_, Arc<VirtualHost>)| {
            let routes = host.routes.iter().map(|(listeners, route)| {
                (
                    listeners,
                    &route.source.metadata().uid,
                    route.source.metadata().generation,
                )
            });
            format!("{id:?} {:?} {:?}", host.owner, Vec::from_iter(routes))
        };
        self.hosts().into_iter().map(describe).collect()
    }

    /// Another proxy that starts now, after the controller has recorded the owners.
    fn restarted(&self, namespaces: &[&str]) -> Self {
        let mut other = Self {
            cluster: self.cluster.clone(),
            ..Self::default()
        };
        for namespace in namespaces {
            let owned = self.model.gateways.values().flat_map(|gateway| {
                let uid = gateway.layout.gateway().object.uid();
                gateway
                    .hosts
                    .owned_by(namespace)
                    .map(move |(host, _)| ((uid.to_owned(), host), None))
            });
            let map = ConfigMap {
                data: Some(record::render_hosts(owned.collect())),
                ..ConfigMap::default()
            };
            other
                .cluster
                .records
                .insert(record::hosts_name(namespace), Arc::new(map));
        }
        other.update(namespaces);
        other
    }
}

#[test]
fn incremental_updates_equal_a_fresh_start() {
    const NAMESPACES: [&str; 3] = ["edge", "a", "b"];
    const HOSTS: [&str; 6] = ["", "", "*.test", "*.x.test", "x.test", "y.x.test"];
    let parents = [
        ("Gateway", "edge/main"),
        ("Gateway", "edge/other"),
        ("ListenerSet", "a/set"),
    ]
    .map(|(kind, name)| parent(kind, name));
    for seed in 0..20 {
        let (mut fixture, random) = (Fixture::new(), &mut StdRng::seed_from_u64(seed));
        for step in 0..150 {
            let namespace = NAMESPACES.choose(random).unwrap();
            let listeners = [80, 81].map(|port| {
                listener(
                    port,
                    HOSTS.choose(random).unwrap(),
                    ["All", "All", "Same", "Selector"].choose(random).unwrap(),
                )
            });
            let (kind, name, spec) = match random.random_range(0..12) {
                0 => (
                    Kind::Gateway,
                    format!("edge/{}", ["main", "other"].choose(random).unwrap()),
                    gateway(&listeners),
                ),
                1 => (
                    Kind::ListenerSet,
                    "a/set".to_owned(),
                    json!({"parentRef": parents[..2].choose(random), "listeners": listeners}),
                ),
                number => {
                    let mut spec = route(&Vec::from_iter(
                        HOSTS
                            .choose_multiple(random, 2)
                            .copied()
                            .filter(|host| !host.is_empty()),
                    ));
                    spec["parentRefs"] = parents.choose_multiple(random, 2).cloned().collect();
                    (
                        if number < 4 {
                            Kind::GrpcRoute
                        } else {
                            Kind::HttpRoute
                        },
                        format!("{namespace}/{}", number % 3),
                        spec,
                    )
                }
            };
            if random.random_bool(0.2) {
                fixture.cluster.labels.insert(
                    key(&name).namespace,
                    json!({"open": *["yes", "no"].choose(random).unwrap()}),
                );
            }
            match random.random_bool(0.25) {
                true => fixture.delete(kind, &name),
                false => fixture.apply(kind, &name, &spec),
            }
            assert_eq!(
                fixture.describe(),
                fixture.restarted(&NAMESPACES).describe(),
                "seed {seed}, step {step}"
            );
        }
    }
}

#[test]
fn changed_route_rebuilds_only_its_own_hosts() {
    let mut fixture = Fixture::new();
    for (name, host) in [
        ("a/one", "one.test"),
        ("a/two", "two.test"),
        ("b/three", "three.test"),
    ] {
        fixture.apply(Kind::HttpRoute, name, &route(&[host]));
    }
    let before = fixture.hosts();
    fixture.apply(Kind::HttpRoute, "a/two", &route(&["two.test"]));
    let rebuilt = fixture
        .hosts()
        .into_iter()
        .filter(|(id, host)| !Arc::ptr_eq(host, &before[id]));
    assert_eq!(
        Vec::from_iter(rebuilt.map(|((_, pattern), _)| pattern)),
        ["two.test"]
    );
}

#[test]
fn wildcard_and_names_below_it_wait_for_each_other() {
    let mut fixture = Fixture::new();
    fixture.apply(Kind::HttpRoute, "edge/redirect", &route(&["*.x.test"]));
    fixture.apply(Kind::HttpRoute, "a/shop", &route(&["shop.x.test"]));
    fixture.apply(Kind::HttpRoute, "b/all", &route(&["*.x.test"]));
    assert_eq!(
        ["a/shop", "b/all"].map(|name| fixture.reason(name)),
        ["Accepted", "HostConflict"]
    );
    fixture.delete(Kind::HttpRoute, "a/shop");
    fixture.apply(Kind::HttpRoute, "a/shop", &route(&["shop.x.test"]));
    assert_eq!(
        ["a/shop", "b/all", "edge/redirect"].map(|name| fixture.reason(name)),
        ["HostConflict", "Accepted", "Accepted"]
    );
}

#[test]
fn namespace_over_its_matches_loses_only_its_newest_routes_until_there_is_room() {
    let mut fixture = Fixture::new();
    let hosts = Vec::from_iter((0..16).map(|number| format!("h{number}.test")));
    let mut large = route(&Vec::from_iter(hosts.iter().map(String::as_str)));
    large["rules"] = json!(vec![json!({"matches": vec![json!({}); 64]}); 2]);
    (0..10).for_each(|number| fixture.apply(Kind::HttpRoute, &format!("a/{number}"), &large));
    fixture.apply(Kind::HttpRoute, "edge/own", &large);
    assert_eq!(
        ["a/8", "a/9", "edge/own"].map(|name| fixture.reason(name)),
        ["Accepted", "LimitExceeded", "Accepted"]
    );
    let is_closed = |fixture: &Fixture| {
        let mut rules = fixture.model.tenants["a"]
            .routes
            .values()
            .flat_map(|route| &route.rules);
        rules.all(|(_, rule)| rule.blocked)
    };
    assert!(!is_closed(&fixture));
    fixture.annotate(Kind::HttpRoute, "a/9", &[("allowlist-source-range", "192.0.2.1")]);
    assert!(is_closed(&fixture));
    fixture.delete(Kind::HttpRoute, "a/0");
    assert_eq!(fixture.reason("a/9"), "Accepted");
    assert!(!is_closed(&fixture));
}

#[test]
fn expressions_of_unchanged_routes_still_count_against_the_limit() {
    let mut fixture = Fixture::new();
    for number in 0..16 {
        let paths = (0..64).map(
            |index| json!({"path": {"type": "RegularExpression", "value": format!("/{number}/{index}")}}),
        );
        let mut spec = route(&[]);
        spec["rules"][0]["matches"] = paths.collect();
        fixture.apply(Kind::HttpRoute, &format!("a/{number}"), &spec);
    }
    assert_eq!(
        ["a/14", "a/15"].map(|name| fixture.reason(name)),
        ["Accepted", "UnsupportedValue"]
    );
    fixture.delete(Kind::HttpRoute, "a/0");
    assert_eq!(fixture.reason("a/15"), "Accepted");
}

#[test]
fn listener_that_lost_its_port_does_not_conflict_with_its_siblings() {
    let raw = json!({"name": "raw", "port": 80, "protocol": "TCP"});
    let web = listener(80, "b.test", "All");
    for (listeners, expected) in [
        ([&web, &raw], [None, Some("ProtocolConflict")]),
        ([&raw, &web], [Some("ProtocolConflict"), None]),
    ] {
        let mut fixture = Fixture::new();
        fixture
            .cluster
            .labels
            .insert("team".into(), json!({"open": "yes"}));
        let set = json!({"parentRef": parent("Gateway", "edge/main"), "listeners": listeners});
        fixture.apply(Kind::ListenerSet, "team/set", &set);
        let listeners = &fixture.model.gateways[&key("edge/main")].layout.groups[1].listeners;
        let reasons = listeners
            .iter()
            .map(|listener| listener.refusal.as_ref().map(|problem| problem.reason));
        assert_eq!(Vec::from_iter(reasons), expected);
    }
}

#[test]
fn waiting_route_does_not_take_an_edited_routes_host_when_the_record_is_lost() {
    for (other, guests, expected) in [
        ("b/shop", "", ["HostConflict", "HostConflict"]),
        ("b/shop", "b", ["Accepted", "Accepted"]),
        ("edge/shop", "", ["Accepted", "Accepted"]),
    ] {
        let mut before = Fixture::new();
        for name in ["a/shop", "a/shop", other] {
            before.apply(Kind::HttpRoute, name, &route(&["shop.test"]));
        }
        before.annotate(Kind::HttpRoute, "a/shop", &[("share-hosts-with", guests)]);
        let mut after = Fixture {
            cluster: before.cluster,
            ..Fixture::default()
        };
        after.update(&["edge", "a", "b"]);
        assert_eq!(["a/shop", other].map(|name| after.reason(name)), expected);
        after.delete(Kind::HttpRoute, other);
        assert_eq!(after.reason("a/shop"), "Accepted");
    }
}
