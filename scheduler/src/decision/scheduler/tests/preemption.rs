//! Preemption while the watch is late or deletions fail, on nodes of four cores.

use std::collections::BTreeSet;

use super::*;
use crate::testing::object;

impl World {
    /// Nodes `n0`, `n1` and so on, each filled with equal pods of low priority.
    fn full(nodes: usize, pods_per_node: usize) -> Self {
        let mut world = Self::new(&Vec::from_iter((0..nodes).map(|n| node(&format!("n{n}"), "{}"))));
        for (n, pod) in (0..nodes).flat_map(|n| (0..pods_per_node).map(move |pod| (n, pod))) {
            let request = cpu(&format!("{}m", 4000 / pods_per_node));
            world.pod(
                &format!("low-{n}-{pod}"),
                json!({}),
                with(request, "nodeName", json!(format!("n{n}"))),
            );
        }
        world
    }

    fn preemptor(&mut self, name: &str, cores: &str, nominated: Option<&str>) {
        let metadata = json!({"name": name, "namespace": "default", "uid": name});
        let spec = with(cpu(cores), "priority", json!(100));
        let pod = json!({"metadata": metadata, "spec": spec, "status": {"nominatedNodeName": nominated}});
        self.see(Observed::Pod(object(pod)));
    }

    /// Decides about all pods that are ready, and returns the victims that the driver would delete.
    fn deletions(&mut self) -> Vec<Arc<Pod>> {
        let decisions = std::iter::from_fn(|| self.scheduler.decide(self.now)).take(1000);
        let victims = decisions.flat_map(|decision| match decision {
            Decision::Refuse { victims, .. } => victims,
            Decision::Bind { .. } => Vec::new(),
        });
        victims.filter(|victim| !victim.deleting).collect()
    }

    /// The deletion of a small pod wakes all preemptors, and frees nothing that they need.
    fn delete_unrelated_pod(&mut self) {
        self.pod(
            "unrelated",
            json!({}),
            with(cpu("1m"), "nodeName", json!("elsewhere")),
        );
        self.see(Observed::PodGone(Uid("unrelated".into())));
    }

    /// The watch shows a version of a victim from before its deletion.
    fn see_running(&mut self, victim: &Pod, cores: &str) {
        self.pod(
            &victim.name,
            json!({}),
            with(cpu(cores), "nodeName", json!(victim.node)),
        );
    }

    fn fail_deletion(&mut self, preemptor: &str, spared: &[Arc<Pod>]) {
        self.scheduler
            .refusal_failed(&Uid(preemptor.into()), spared, self.now);
    }
}

#[test]
fn preempts_once_while_the_watch_does_not_show_the_deletion() {
    let mut world = World::full(20, 1);
    world.preemptor("urgent", "4", None);
    let [victim] = world.deletions().try_into().unwrap();
    for _ in 0..20 {
        world.see_running(&victim, "4");
        world.delete_unrelated_pod();
        let message = world.decide().unwrap();
        assert!(
            message.ends_with("a terminating pod on the nominated node."),
            "{message}"
        );
    }
    world.see(Observed::PodGone(victim.uid.clone()));
    assert_eq!(world.decide().as_deref(), victim.node.as_deref());
}

#[test]
fn each_of_many_preemptors_takes_one_victim() {
    let mut world = World::full(30, 1);
    (0..10).for_each(|n| world.preemptor(&format!("urgent-{n}"), "4", None));
    let victims = world.deletions();
    assert_eq!(victims.len(), 10);
    for victim in victims {
        world.see(Observed::PodGone(victim.uid.clone()));
        assert_eq!(world.deletions().len(), 0);
    }
    assert_eq!(world.scheduler.queue.pods().count(), 0);
}

#[test]
fn preemptors_on_one_node_count_each_others_victims() {
    let mut world = World::full(1, 4);
    let mut deleted = BTreeSet::new();
    for count in 1..=3 {
        world.preemptor(&format!("urgent-{count}"), "1", None);
        for victim in world.deletions() {
            assert!(
                deleted.insert(victim.name.clone()),
                "{} is deleted twice",
                victim.name
            );
        }
        assert_eq!(deleted.len(), count);
        // Updates change the order of the node's pods, which decides among equals.
        for pod in world.scheduler.cluster.node(0).pods.clone() {
            if !deleted.contains(&pod.name) {
                world.see_running(&pod, "1");
            }
        }
    }
}

#[test]
fn retries_after_the_backoff_when_a_deletion_fails() {
    let mut world = World::full(1, 1);
    world.preemptor("urgent", "4", None);
    for backoff in [1000, 2000, 4000] {
        let victims = world.deletions();
        assert_eq!(victims.len(), 1);
        world.fail_deletion("urgent", &victims);
        world.now += backoff - 1;
        world.delete_unrelated_pod();
        assert_eq!(world.decide(), None);
        world.now += 1;
    }
}

#[test]
fn failed_deletion_wakes_a_pod_that_shares_the_victim() {
    let mut world = World::full(1, 1);
    world.preemptor("first", "2", None);
    world.preemptor("second", "2", None);
    let victims = world.deletions();
    assert_eq!(victims.len(), 1);
    world.see(Observed::PodGone(Uid("first".into())));
    assert_eq!(world.deletions().len(), 0);
    world.fail_deletion("first", &victims);
    world.now += 10_000;
    assert_eq!(world.deletions().len(), 1);
}

#[test]
fn late_event_does_not_bring_back_an_earlier_nomination() {
    let mut world = World::full(20, 1);
    world.preemptor("urgent", "4", None);
    let spared = world.deletions();
    world.fail_deletion("urgent", &spared);
    world.now += 1000;
    let [victim] = world.deletions().try_into().unwrap();
    assert_ne!(victim.node, spared[0].node, "the tie must fall on another node");
    for shown in [&spared[0], &victim] {
        world.preemptor("urgent", "4", shown.node.as_deref());
        world.delete_unrelated_pod();
        assert_eq!(world.deletions().len(), 0);
    }
}

#[test]
fn victim_whose_binding_is_cancelled_no_longer_counts_as_preempted() {
    let mut world = World::new(&[node("n0", "{}")]);
    world.pod("low", json!({}), cpu("4"));
    assert_eq!(world.decide().unwrap(), "n0");
    world.preemptor("urgent", "4", None);
    let [victim] = world.deletions().try_into().unwrap();
    world.scheduler.bound(&victim.uid, false, world.now);
    assert_eq!(world.decide().unwrap(), "n0");
    assert!(world.scheduler.cluster.details.preempted.is_empty());
    assert!(world.scheduler.queue.get(&victim.uid).is_some());
}

#[test]
fn victims_count_against_their_budget_before_the_watch_shows_them() {
    let mut world = World::new(&["a", "b", "c"].map(|name| node(name, "{}")));
    for (node, app, priority) in [("a", "db", 0), ("b", "db", 1), ("c", "web", 2)] {
        let spec = with(
            with(cpu("4"), "nodeName", json!(node)),
            "priority",
            json!(priority),
        );
        world.pod(&format!("{app}-{node}"), json!({"app": app}), spec);
    }
    let budget = Budget {
        selector: Selector::from_map(Some(&object(json!({"app": "db"})))),
        allowed: 1,
        disrupted: Vec::new(),
    };
    world.see(Observed::Object(ObjectChange::Budget(
        ("default".into(), "db".into()),
        Some(budget),
    )));
    world.preemptor("first", "4", None);
    world.preemptor("second", "4", None);
    let victims = world.deletions();
    assert_eq!(
        Vec::from_iter(victims.iter().map(|pod| &*pod.name)),
        ["db-a", "web-c"]
    );
}

#[test]
fn terminating_victim_does_not_violate_its_budget_again() {
    let mut world = World::new(&["a", "b"].map(|name| node(name, "{}")));
    let on = |node: &str, cores| with(cpu(cores), "nodeName", json!(node));
    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"});
    let metadata = json!({"name": "victim", "namespace": "default", "uid": "victim", "labels": {"app": "db"},
        "deletionTimestamp": "2026-01-01T00:00:00Z"});
    let victim = json!({"metadata": metadata, "spec": on("a", "2"), "status": {"conditions": [condition]}});
    world.see(Observed::Pod(object(victim)));
    world.pod("low", json!({}), on("a", "2"));
    world.pod("medium", json!({}), with(on("b", "4"), "priority", json!(50)));
    let budget = Budget {
        selector: Selector::from_map(Some(&object(json!({"app": "db"})))),
        allowed: 0,
        disrupted: Vec::new(),
    };
    let key = ("default".into(), "db".into());
    world.see(Observed::Object(ObjectChange::Budget(key, Some(budget))));
    world.preemptor("urgent", "2", None);
    let decision = world.decide().unwrap();
    assert!(decision.ends_with(r#"takes ["victim"] from a"#), "{decision}");
}
