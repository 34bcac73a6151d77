//! The revision of a pod that replaces one which an update has deleted.

use super::*;

fn old_revision(update: &ControllerRevision) -> Arc<ControllerRevision> {
    let mut current = update.clone();
    (current.metadata.name, current.metadata.labels) = (Some("old".into()), None);
    (current.data, current.revision) = Default::default();
    Arc::new(current)
}

/// Otherwise a pod without a grace period would be created again from the old revision.
#[test]
fn current_replicas_exclude_the_pod_that_an_update_deletes() {
    let mut set = set(2, "OrderedReady");
    let update = revision(&set);
    set.status.get_or_insert_default().current_revision = Some("old".into());
    let pods = [0, 1].map(|n| pod(n, "old", "Running", true));
    let plan = decide(&set, &pods, &[old_revision(&update), update]);
    assert_eq!(writes(&plan), ["-db-1"]);
    assert_eq!(plan.status.unwrap().body["status"]["currentReplicas"], 1);
}

#[test]
fn replacement_gets_the_new_revision_after_a_failed_status() {
    let mut set = set(2, "OrderedReady");
    let update = revision(&set);
    let new = update.metadata.name.clone().unwrap();
    set.status = object(json!({"replicas": 2, "currentRevision": "old", "currentReplicas": 2}));
    let (pods, revisions) = ([pod(0, "old", "Running", true)], [old_revision(&update), update]);
    let failed = [keelson_controller::Failure {
        verb: Verb::Update,
        kind: "StatefulSet".to_owned(),
        code: 409,
        message: String::new(),
        namespace_terminating: false,
    }];
    for (failures, expected) in [(&failed[..0], "old"), (&failed, &new)] {
        let plan = plan_for(&Observed {
            refusals: Refusals::new(failures, crate::testing::at(1000)),
            ..observed(&set, &pods, &revisions)
        });
        let created = plan.actions.iter().find(|action| action.target.name == "db-1");
        assert_eq!(created.unwrap().body["metadata"]["labels"][HASH_LABEL], expected);
    }
}
