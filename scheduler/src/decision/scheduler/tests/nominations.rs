//! Pods that wait for the room that preemption makes, on nodes of four cores.

use super::*;
use crate::testing::object;

impl World {
    /// A pending pod of three cores and high priority.
    fn urgent(&mut self, nominated: Option<&str>) {
        let metadata = json!({"name": "urgent", "namespace": "default", "uid": "urgent"});
        let spec = with(cpu("3"), "priority", json!(100));
        let pod = json!({"metadata": metadata, "spec": spec, "status": {"nominatedNodeName": nominated}});
        self.see(Observed::Pod(object(pod)));
    }
}

#[test]
fn preemptor_waits_only_for_preempted_pods() {
    for (reason, waits) in [("PreemptionByScheduler", true), ("EvictionByEvictionAPI", false)] {
        let mut world = World::new(&[node("n1", "{}")]);
        world.pod("running", json!({}), with(cpu("3"), "nodeName", json!("n1")));
        world.see(Observed::Pod(object(json!({
            "metadata": {"name": "ending", "uid": "ending", "deletionTimestamp": "2026-01-01T00:00:00Z"},
            "spec": with(cpu("1"), "nodeName", json!("n1")),
            "status": {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason}]},
        }))));
        world.urgent(Some("n1"));
        let message = world.decide().unwrap();
        let end = if waits {
            "a terminating pod on the nominated node."
        } else {
            r#"takes ["running"] from n1"#
        };
        assert!(message.ends_with(end), "{message}");
        world.see(Observed::PodGone(Uid("ending".into())));
        let preempted = Vec::from_iter(
            world
                .scheduler
                .cluster
                .details
                .preempted
                .keys()
                .map(|uid| &*uid.0),
        );
        assert_eq!(preempted, if waits { vec![] } else { vec!["running"] });
    }
}

#[test]
fn cleared_or_moved_nomination_wakes_a_waiting_pod() {
    for nominated in [None, Some("n2")] {
        let mut world = World::new(&[node("n1", "{}")]);
        world.pod("victim", json!({}), with(cpu("2"), "nodeName", json!("n1")));
        world.urgent(None);
        assert!(world.decide().unwrap().ends_with("from n1"));
        world.pod("waiting", json!({}), cpu("2"));
        assert!(world.decide().unwrap().contains("Insufficient cpu"));
        for shown in [None, Some("n1")] {
            world.urgent(shown);
            assert_eq!(
                world.scheduler.nominations.node_of(&Uid("urgent".into())),
                Some("n1")
            );
            assert_eq!(world.decide(), None);
        }
        world.urgent(nominated);
        assert_eq!(
            world.scheduler.nominations.node_of(&Uid("urgent".into())),
            nominated
        );
        assert_eq!(world.scheduler.queue.depths().unschedulable, 0);
    }
}

#[test]
fn preemptor_keeps_its_room_after_a_failed_binding() {
    let mut world = World::new(&[node("n1", "{}")]);
    world.urgent(Some("n1"));
    assert_eq!(world.decide().unwrap(), "n1");
    world.scheduler.bound(&Uid("urgent".into()), false, 0);
    world.pod("replacement", json!({}), cpu("3"));
    let message = world.decide().unwrap();
    assert!(message.contains("Insufficient cpu"), "{message}");
}

#[test]
fn refusal_without_preemption_clears_the_nomination() {
    let mut world = World::new(&[]);
    world.urgent(Some("n1"));
    let Some(Decision::Refuse { nomination, .. }) = world.scheduler.decide(0) else {
        panic!("the pod is refused");
    };
    assert_eq!(nomination, Nomination::Clear);
    assert!(world.scheduler.nominations.is_empty());
}
