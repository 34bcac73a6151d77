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
        assert!(world.scheduler.cluster.details.preempted.is_empty());
    }
}
