//! Pods with very long lists. Work that grows with the square of a list would take minutes at these sizes.

use super::*;
use crate::framework::plugins::pod_topology_spread::HOSTNAME;
use crate::model::volume::{BoundVolume, Claim};
use crate::testing::object;

const MANY: usize = 50_000;
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

fn many(item: impl Fn(usize) -> Value) -> Value {
    (0..MANY).map(item).collect()
}

fn on(node: &str, spec: Value) -> Value {
    with(spec, "nodeName", json!(node))
}

fn nodes(count: usize) -> World {
    World::new(&Vec::from_iter((0..count).map(|n| node(&format!("n{n}"), "{}"))))
}

fn anti_affinity(terms: Value) -> Value {
    let affinity = with(json!({}), "podAntiAffinity", with(json!({}), REQUIRED, terms));
    with(cpu("1"), "affinity", affinity)
}

#[test]
fn sums_anti_affinity_terms_once_for_each_topology() {
    let mut world = nodes(2);
    let terms = many(|_| json!({"labelSelector": {}, "topologyKey": HOSTNAME}));
    world.pod("large", json!({}), on("n0", anti_affinity(terms)));
    world.pod("small", json!({}), cpu("1"));
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn keeps_no_topology_for_a_key_until_a_node_has_it() {
    let mut world = nodes(2);
    let terms = json!([{"labelSelector": {}, "topologyKey": "rack"}]);
    world.pod("placed", json!({}), on("n0", anti_affinity(terms)));
    assert!(world.scheduler.cluster.topology("rack").is_none());
    for name in ["n0", "n1"] {
        world.see(Observed::Node(Box::new(node(name, r#"{"rack": "r"}"#))));
    }
    world.pod("small", json!({}), cpu("1"));
    let message = world.decide().unwrap();
    assert!(
        message.contains("2 node(s) didn't satisfy existing pods anti-affinity"),
        "{message}"
    );
}

#[test]
fn spread_constraints_with_unknown_keys_do_not_multiply_by_the_nodes() {
    let mut world = nodes(5_000);
    let constraints =
        many(|n| json!({"maxSkew": 1, "topologyKey": format!("k{n}"), "whenUnsatisfiable": "DoNotSchedule"}));
    world.pod(
        "large",
        json!({}),
        with(cpu("1"), "topologySpreadConstraints", constraints),
    );
    let message = world.decide().unwrap();
    assert!(
        message.contains("5000 node(s) didn't match pod topology spread constraints (missing"),
        "{message}"
    );
}

#[test]
fn looks_up_namespaces_and_selector_values() {
    let mut world = nodes(2);
    for n in 0..MANY / 2 {
        world.pod(
            &format!("p{n}"),
            json!({"app": format!("{n:07}")}),
            on("n0", cpu("0")),
        );
    }
    let list = |prefix: &str, last: &str| {
        Vec::from_iter(
            (0..4 * MANY)
                .map(|n| format!("{prefix}{n:06}"))
                .chain([last.to_owned()]),
        )
    };
    let (namespaces, values) = (list("n", "default"), list("v", "0000007"));
    let selector = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": values}]});
    let terms = json!([{"labelSelector": selector, "namespaces": namespaces, "topologyKey": HOSTNAME}]);
    world.pod("large", json!({}), anti_affinity(terms));
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn looks_up_tolerations() {
    let taints = |last: &str| {
        let taint = |value: String| json!({"key": "k", "value": value, "effect": "NoSchedule"});
        let values = (MANY - 5_000..MANY)
            .map(|n| n.to_string())
            .chain([last.to_owned()]);
        json!({"spec": {"taints": Vec::from_iter(values.map(taint))}})
    };
    let mut world = World::new(&[node_with("n0", taints("other")), node_with("n1", taints("0"))]);
    let tolerations = many(|n| json!({"key": "k", "value": n.to_string()}));
    world.pod("large", json!({}), with(cpu("1"), "tolerations", tolerations));
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn looks_up_host_ports() {
    let ports = |protocol: &str, last: &str| {
        let mut ports = many(|n| json!({"containerPort": 1, "hostPort": n + 1, "protocol": protocol}));
        ports[MANY - 1]["protocol"] = last.into();
        with(
            json!({}),
            "containers",
            Value::Array(vec![with(json!({"name": "c"}), "ports", ports)]),
        )
    };
    let mut world = nodes(1);
    world.pod("placed", json!({}), on("n0", ports("TCP", "TCP")));
    world.pod("large", json!({}), ports("UDP", "TCP"));
    assert!(world.decide().unwrap().contains("didn't have free ports"));
    world.see(Observed::PodGone(Uid("placed".into())));
    assert_eq!(world.decide().unwrap(), "n0");
}

#[test]
fn looks_up_claims_and_disks() {
    let volumes = |prefix: &str| {
        let volumes = many(|n| match (n % 2, format!("{prefix}{n}")) {
            (0, name) => json!({"persistentVolumeClaim": {"claimName": name}}),
            (_, name) => json!({"gcePersistentDisk": {"pdName": name}}),
        });
        with(cpu("1"), "volumes", volumes)
    };
    let mut world = nodes(1);
    let claim = Claim {
        bound: true,
        ..Claim::new(&object(
            json!({"spec": {"volumeName": "v", "accessModes": ["ReadWriteOncePod"]}}),
        ))
    };
    let objects = &mut world.scheduler.cluster.objects;
    objects
        .volumes
        .insert("v".into(), BoundVolume::new(&object(json!({"spec": {}}))));
    objects
        .claims
        .extend((0..MANY).map(|n| (("default".into(), format!("b{n}").into()), claim.clone())));
    world.pod("placed", json!({}), on("n0", volumes("a")));
    world.pod("large", json!({}), volumes("b"));
    assert_eq!(world.decide().unwrap(), "n0");
}

#[test]
fn bounds_the_reasons_and_sums_of_extended_resources() {
    let spec = || {
        let requests: Value = (0..MANY).map(|n| (format!("example.com/r{n}"), "1")).collect();
        json!({"containers": [{"name": "c", "resources": {"requests": requests}}]})
    };
    let mut world = nodes(1);
    world.pod("placed", json!({}), on("n0", spec()));
    world.pod("large", json!({}), spec());
    assert_eq!(world.decide().unwrap().matches("Insufficient").count(), 32);
    world.see(Observed::PodGone(Uid("placed".into())));
    assert_eq!(world.scheduler.cluster.node(0).requested.scalars.len(), 0);
}

#[test]
fn reads_many_device_claims() {
    let claim = |n: usize| json!({"name": n.to_string(), "resourceClaimName": (n / 2).to_string()});
    let claims = (0..4 * MANY).map(claim).collect();
    let pod = object(with(json!({}), "spec", with(cpu("1"), "resourceClaims", claims)));
    assert_eq!(ClaimRef::of_pod(&pod).len(), 2 * MANY);
}

#[test]
fn frees_the_classes_of_deleted_large_pods() {
    let (mut world, mut classes) = (nodes(1), Vec::new());
    for n in 0..40 {
        let spec = json!({"containers": [{"name": "c", "image": "x".repeat(1 << 20)}]});
        world.pod("large", json!({"n": n.to_string()}), on("n0", spec));
        classes.push(Arc::downgrade(&world.scheduler.cluster.node(0).pods[0].class));
    }
    let kept = classes.iter().filter(|class| class.strong_count() > 0).count();
    assert!(kept <= 10, "{kept}");
}
