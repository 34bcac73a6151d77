//! Scheduling decisions for sequences of events.

mod devices;
mod large_pods;
mod nominations;
mod preemption;
mod storage;
mod topology;
mod wake_ups;

use serde_json::{Value, json};

use super::*;
use crate::cache::objects::Budget;
use crate::cache::observed::ObjectChange;
use crate::framework::args::Args;
use crate::framework::profile::Defaults;
use crate::model::labels::Selector;
use crate::testing::{node, node_with};

/// A cluster under one default profile, driven by events with a manual clock.
struct World {
    scheduler: Scheduler,
    now: Millis,
}

impl World {
    fn new(nodes: &[Node]) -> Self {
        let profile = Profile::new("default-scheduler", &Defaults, Args::default());
        let mut world = Self {
            scheduler: Scheduler::new(vec![profile], Backoff::default()),
            now: 0,
        };
        for node in nodes {
            world.see(Observed::Node(Box::new(node.clone())));
        }
        world
    }

    fn see(&mut self, event: Observed) {
        self.scheduler.observe(event, self.now);
    }

    /// A pod of these labels and this spec appears; on a node where the spec names one.
    fn pod(&mut self, name: &str, labels: Value, spec: Value) {
        let pod = json!({
            "metadata": {"name": name, "namespace": "default", "uid": name, "labels": labels}, "spec": spec,
        });
        self.see(Observed::Pod(serde_json::from_value(pod).unwrap()));
    }

    /// The next decision: the node's name, or the message.
    fn decide(&mut self) -> Option<String> {
        Some(match self.scheduler.decide(self.now)? {
            Decision::Bind { node, .. } => node.to_string(),
            Decision::Refuse {
                message,
                nomination: Nomination::Node(node),
                victims,
                ..
            } => {
                let mut names: Vec<&str> = victims.iter().map(|v| &*v.name).collect();
                names.sort_unstable();
                format!("{message} takes {names:?} from {node}")
            }
            Decision::Refuse { message, .. } => message,
        })
    }
}

fn cpu(amount: &str) -> Value {
    json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": amount}}}]})
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}

fn zoned(name: &str, zone: &str) -> Node {
    node(name, &json!({"topology.kubernetes.io/zone": zone}).to_string())
}

fn affinity(kind: &str, selector: Value, key: &str) -> Value {
    let term = json!({"labelSelector": {"matchLabels": selector}, "topologyKey": key});
    json!({"containers": [], "affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

#[test]
fn failure_messages_match_upstream() {
    let tainted = json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}});
    let cordoned = json!({"spec": {"unschedulable": true}});
    let mut world = World::new(&[
        node("n1", "{}"),
        node_with("n2", tainted),
        node_with("n3", cordoned),
    ]);
    world.pod("big", json!({}), cpu("8"));
    assert_eq!(
        world.decide().unwrap(),
        "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), 1 node(s) were \
             unschedulable. no new claims to deallocate, preemption: 0/3 nodes are available: 3 Preemption is not \
             helpful for scheduling."
    );
    world.pod("other", json!({}), cpu("3"));
    world.pod("full", json!({}), cpu("3"));
    assert_eq!(world.decide().unwrap(), "n1");
    assert_eq!(
        world.decide().unwrap(),
        "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), 1 node(s) were \
             unschedulable. no new claims to deallocate, preemption: 0/3 nodes are available: 1 No preemption victims \
             found for incoming pod, 2 Preemption is not helpful for scheduling."
    );
    let selector = json!({"disk": "ssd"});
    world.pod(
        "picky",
        json!({}),
        with(json!({"containers": []}), "nodeSelector", selector),
    );
    let message = world.decide().unwrap();
    assert!(
        message.contains("1 node(s) didn't match Pod's node affinity/selector"),
        "{message}"
    );
}

#[test]
fn first_node_wakes_a_pending_pod() {
    let mut world = World::new(&[]);
    world.pod("a", json!({}), cpu("1"));
    assert_eq!(world.decide().unwrap(), "no nodes available to schedule pods");
    assert_eq!(world.decide(), None);
    world.see(Observed::Node(Box::new(node("n1", "{}"))));
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn assumed_pod_counts_until_its_binding_fails() {
    let mut world = World::new(&[node("n1", "{}")]);
    world.pod("a", json!({}), cpu("3"));
    world.pod("b", json!({}), cpu("3"));
    assert_eq!(world.decide().unwrap(), "n1");
    assert!(world.decide().unwrap().contains("Insufficient cpu"));
    world.scheduler.bound(&Uid("a".into()), false, world.now);
    assert_eq!(
        world.decide().unwrap(),
        "n1",
        "b takes the place while a backs off"
    );
    world.scheduler.bound(&Uid("b".into()), true, world.now);
    world.pod("b", json!({}), with(cpu("3"), "nodeName", json!("n1")));
    world.now = 5000;
    assert!(world.decide().unwrap().contains("Insufficient cpu"));
    world.see(Observed::PodGone(Uid("b".into())));
    world.now = 10_000;
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn pods_go_where_most_is_free_and_replicas_spread() {
    let mut world = World::new(&[node("n1", "{}"), node("n2", "{}")]);
    world.pod("x", json!({}), with(cpu("2"), "nodeName", json!("n1")));
    world.pod("a", json!({}), cpu("1"));
    assert_eq!(world.decide().unwrap(), "n2");
    let mut world = World::new(&[zoned("n1", "a"), zoned("n2", "a"), zoned("n3", "b")]);
    let selector: Selector = Selector::from_map(Some(&[("app".to_owned(), "web".to_owned())].into()));
    let key = ("default".into(), "web".into());
    world.see(Observed::Object(ObjectChange::Selector(
        "Service",
        key,
        Some(selector),
    )));
    for name in ["a", "b", "c"] {
        world.pod(name, json!({"app": "web"}), cpu("100m"));
    }
    let mut nodes: Vec<_> = std::iter::from_fn(|| world.decide()).collect();
    nodes.sort();
    assert_eq!(nodes, ["n1", "n2", "n3"]);
}

#[test]
fn spread_constraints_hold() {
    let mut world = World::new(&[zoned("n1", "a"), zoned("n2", "b"), node("n3", "{}")]);
    let constraint = json!([{"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}}]);
    let spec = with(json!({"containers": []}), "topologySpreadConstraints", constraint);
    world.pod(
        "old1",
        json!({"app": "web"}),
        json!({"containers": [], "nodeName": "n1"}),
    );
    for (name, expected) in [("a", Some("n2")), ("b", None)] {
        world.pod(name, json!({"app": "web"}), spec.clone());
        let decided = world.decide().unwrap();
        assert!(expected.is_none_or(|e| e == decided), "{decided}");
    }
    world.see(Observed::NodeGone("n2".into()));
    world.see(Observed::Node(Box::new(node_with(
            "n2",
            json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "b"}}, "spec": {"unschedulable": true}}),
        ))));
    world.pod(
        "old2",
        json!({"app": "web"}),
        json!({"containers": [], "nodeName": "n1"}),
    );
    world.pod("c", json!({"app": "web"}), spec);
    let message = world.decide().unwrap();
    assert!(
        message.contains("1 node(s) didn't match pod topology spread constraints,"),
        "{message}"
    );
    assert!(
        message.contains("constraints (missing required label)"),
        "{message}"
    );
    assert!(message.contains("1 node(s) were unschedulable"), "{message}");
}

#[test]
fn pods_keep_near_and_away() {
    let zone = "topology.kubernetes.io/zone";
    let mut world = World::new(&[zoned("n1", "a"), zoned("n2", "b")]);
    world.pod(
        "db",
        json!({"app": "db"}),
        json!({"containers": [], "nodeName": "n2"}),
    );
    world.pod(
        "near",
        json!({}),
        affinity("podAffinity", json!({"app": "db"}), zone),
    );
    assert_eq!(world.decide().unwrap(), "n2");
    world.pod(
        "away",
        json!({"app": "x"}),
        affinity("podAntiAffinity", json!({"app": "db"}), zone),
    );
    assert_eq!(world.decide().unwrap(), "n1");
    world.pod("db2", json!({"app": "db"}), json!({"containers": []}));
    assert_eq!(
        world.decide().unwrap(),
        "n2",
        "the pod on n1 wants to be away from it"
    );
    world.pod(
        "lost",
        json!({}),
        affinity("podAffinity", json!({"app": "none"}), zone),
    );
    assert!(
        world
            .decide()
            .unwrap()
            .contains("2 node(s) didn't match pod affinity rules")
    );
    world.pod(
        "first",
        json!({"app": "new"}),
        affinity("podAffinity", json!({"app": "new"}), zone),
    );
    let first = world.decide().unwrap();
    world.pod(
        "second",
        json!({"app": "new"}),
        affinity("podAffinity", json!({"app": "new"}), zone),
    );
    assert_eq!(
        world.decide().unwrap(),
        first,
        "the first of a group starts it, the second joins"
    );
}

#[test]
fn preemption_takes_the_least_and_spares_budgets() {
    let mut world = World::new(&[node("n1", "{}"), node("n2", "{}")]);
    let low = |node: &str, priority: i32, amount: &str| {
        with(
            with(cpu(amount), "nodeName", json!(node)),
            "priority",
            json!(priority),
        )
    };
    world.pod("guarded", json!({"app": "guarded"}), low("n1", 1, "3"));
    world.pod("small", json!({}), low("n2", 1, "1"));
    world.pod("large", json!({}), low("n2", 2, "3"));
    let selector = Selector::from_map(Some(&[("app".to_owned(), "guarded".to_owned())].into()));
    let budget = Budget {
        selector,
        allowed: 0,
        disrupted: vec![],
    };
    let key = ("default".into(), "guarded".into());
    world.see(Observed::Object(ObjectChange::Budget(key, Some(budget))));
    world.pod("vip", json!({}), with(cpu("2"), "priority", json!(100)));
    assert_eq!(
        world.decide().unwrap(),
        "0/2 nodes are available: 2 Insufficient cpu. preemption: found a potential placement for pod on node n2, \
         preempting 1 victims takes [\"large\"] from n2"
    );
    world.see(Observed::PodGone(Uid("large".into())));
    world.pod("late", json!({}), with(cpu("3"), "priority", json!(50)));
    let late = world.decide().unwrap();
    assert!(
        late.ends_with("takes [\"guarded\"] from n1"),
        "the room on n2 is not for it: {late}"
    );
    assert_eq!(world.decide().unwrap(), "n2", "the room is the preemptor's");
    let never = with(
        with(cpu("3"), "priority", json!(100)),
        "preemptionPolicy",
        json!("Never"),
    );
    world.pod("polite", json!({}), never);
    assert!(
        world
            .decide()
            .unwrap()
            .ends_with("preemption: not eligible due to preemptionPolicy=Never.")
    );
}

#[test]
fn room_of_an_abandoned_nomination_goes_to_a_waiting_pod() {
    let urgent = || with(cpu("3"), "priority", json!(100));
    for is_deleted in [true, false] {
        let mut world = World::new(&[node("n1", "{}")]);
        world.pod("victim", json!({}), with(cpu("2"), "nodeName", json!("n1")));
        world.pod("urgent", json!({}), urgent());
        assert!(world.decide().unwrap().ends_with("from n1"));
        world.pod("waiting", json!({}), cpu("2"));
        assert!(world.decide().unwrap().contains("Insufficient cpu"));
        assert_eq!(world.decide(), None);
        if is_deleted {
            world.see(Observed::PodGone(Uid("urgent".into())));
        } else {
            world.pod("urgent", json!({}), with(urgent(), "nodeName", json!("n2")));
        }
        assert_eq!(world.decide().as_deref(), Some("n1"));
    }
}

#[test]
fn gated_deleted_and_foreign_pods_are_left_alone() {
    let mut world = World::new(&[node("n1", "{}")]);
    let gated = with(
        json!({"containers": []}),
        "schedulingGates",
        json!([{"name": "g"}]),
    );
    world.pod("gated", json!({}), gated);
    world.pod(
        "foreign",
        json!({}),
        with(json!({"containers": []}), "schedulerName", json!("other")),
    );
    assert_eq!(world.decide(), None);
    world.pod("gated", json!({}), json!({"containers": []}));
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn missing_or_unbound_claim_blocks_the_pod() {
    let mut world = World::new(&[node("n1", "{}")]);
    let spec = json!({"containers": [], "volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
    world.pod("a", json!({}), spec);
    assert_eq!(
        world.decide().unwrap(),
        "0/1 nodes are available: persistentvolumeclaim \"data\" not found. no new claims to deallocate, \
             preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling."
    );
    let claim = serde_json::from_value(json!({"spec": {}})).unwrap();
    let claim = crate::model::volume::Claim::new(&claim);
    let key = ("default".into(), "data".into());
    world.see(Observed::Object(ObjectChange::Claim(key, Some(claim))));
    assert!(
        world
            .decide()
            .unwrap()
            .contains(": pod has unbound immediate PersistentVolumeClaims. ")
    );
}

#[test]
fn pod_waits_for_a_node_that_declares_its_features() {
    let mut world = World::new(&[node("n1", "{}")]);
    world.pod(
        "a",
        json!({}),
        json!({"containers": [{"restartPolicyRules": [{"action": "RestartAllContainers"}]}]}),
    );
    assert!(
        world
            .decide()
            .unwrap()
            .contains("didn't match Pod's required features")
    );
    let status = json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}});
    world.see(Observed::Node(Box::new(node_with("n1", status))));
    assert_eq!(world.decide().unwrap(), "n1");
}

#[test]
fn pod_is_not_bound_without_its_devices() {
    let mut world = World::new(&[node("n1", "{}")]);
    world.pod(
        "a",
        json!({}),
        json!({"resourceClaims": [{"resourceClaimName": "gpu"}]}),
    );
    assert!(
        world
            .decide()
            .unwrap()
            .contains("waiting for the resource.k8s.io/v1 API")
    );
}

#[test]
fn extenders_reject_and_rank_nodes() {
    let mut world = World::new(&["n1", "n2", "n3"].map(|name| node(name, "{}")));
    world.pod("load", json!({}), with(cpu("2"), "nodeName", json!("n2")));
    world.pod("a", json!({}), cpu("1"));
    let popped = world.scheduler.next(0).unwrap();
    assert_eq!(world.scheduler.feasible_nodes(&popped.pod).len(), 3);
    let advice = Advice {
        rejected: [("n1".into(), "no".into())].into(),
        scores: [("n1".into(), 900), ("n2".into(), 500)].into(),
    };
    assert!(
        matches!(world.scheduler.decide_on(popped, Some(&advice), 0), Decision::Bind { node, .. } if &*node == "n2")
    );
}

#[test]
fn schedules_other_pods_and_retries_after_a_panic_in_a_decision() {
    let mut world = World::new(&[node("a", "{}")]);
    for name in ["first", "second"] {
        world.pod(name, json!({}), json!({"containers": [{"name": "c"}]}));
    }
    let popped = world.scheduler.next(0).unwrap();
    let profiles = std::mem::take(&mut world.scheduler.profiles);
    let decide = || world.scheduler.decide_on(popped.clone(), None, 0);
    assert!(keelson_client::set_aside::on_panic(String::new, decide).is_none());
    world.scheduler.profiles = profiles;
    world.scheduler.queue.requeue(popped, Failure::Error, 0);
    assert_eq!(world.decide().unwrap(), "a");
    world.now = 60_000;
    assert_eq!((world.decide().unwrap(), world.decide()), ("a".to_owned(), None));
}
