//! Selectors of affinity terms and spread constraints, on nodes of four cores.

use super::*;
use crate::framework::plugins::pod_topology_spread::{HOSTNAME, ZONE};
use crate::testing::object;

fn on(node: &str, spec: Value) -> Value {
    with(spec, "nodeName", json!(node))
}

fn spread(cores: &str, selector: Value) -> Value {
    let constraint = json!({"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": selector});
    with(cpu(cores), "topologySpreadConstraints", json!([constraint]))
}

#[test]
fn anti_affinity_keeps_the_label_values_from_creation() {
    let mut world = World::new(&[node("n", "{}")]);
    // The API server has merged the value that `track` had at creation.
    let mut spec = affinity("podAntiAffinity", json!({"track": "old"}), HOSTNAME);
    spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0]["matchLabelKeys"] =
        json!(["track"]);
    world.pod("relabelled", json!({"track": "new"}), on("n", spec));
    world.pod("other", json!({"track": "old"}), cpu("1"));
    let message = world.decide().unwrap();
    assert!(message.contains("existing pods anti-affinity rules"), "{message}");
}

#[test]
fn empty_spread_selector_counts_no_pods() {
    let mut world = World::new(&[zoned("a", "a"), zoned("b", "b")]);
    world.pod("small-1", json!({}), on("a", cpu("1")));
    world.pod("small-2", json!({}), on("a", cpu("1")));
    world.pod("large", json!({}), on("b", cpu("4")));
    world.pod("new", json!({}), spread("1", json!({})));
    assert_eq!(world.decide().unwrap(), "a");
}

#[test]
fn terminating_victim_does_not_lower_the_skew() {
    let mut world = World::new(&[zoned("a", "a"), zoned("b", "b")]);
    let (web, important) = (json!({"app": "web"}), |spec| with(spec, "priority", json!(9)));
    world.pod("sibling", web.clone(), important(on("a", cpu("1"))));
    world.pod("filler", json!({}), on("a", cpu("3")));
    world.pod("large", json!({}), important(on("b", cpu("4"))));
    let metadata = json!({"name": "ending", "namespace": "default", "uid": "ending", "labels": web,
        "deletionTimestamp": "2026-01-01T00:00:00Z"});
    world.see(Observed::Pod(object(
        json!({"metadata": metadata, "spec": on("a", cpu("0"))}),
    )));
    world.pod(
        "new",
        web.clone(),
        important(spread("1", json!({"matchLabels": web}))),
    );
    let message = world.decide().unwrap();
    assert!(!message.contains("takes"), "{message}");
}

#[test]
fn does_not_preempt_for_an_affinity_to_a_nominated_pod() {
    let mut world = World::new(&[node("n", "{}")]);
    world.pod("filler", json!({}), on("n", cpu("4")));
    let mut spec = with(cpu("1"), "priority", json!(9));
    let gated = with(spec.clone(), "schedulingGates", json!([{"name": "wait"}]));
    let metadata = json!({"name": "db", "namespace": "default", "uid": "db", "labels": {"app": "db"}});
    world.see(Observed::Pod(object(
        json!({"metadata": metadata, "spec": gated, "status": {"nominatedNodeName": "n"}}),
    )));
    spec["affinity"] = affinity("podAffinity", json!({"app": "db"}), HOSTNAME)["affinity"].take();
    world.pod("web", json!({}), spec);
    let message = world.decide().unwrap();
    assert!(!message.contains("takes"), "{message}");
}
