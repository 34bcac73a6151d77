//! Rolling updates of a `Parallel` set whose pods are not all available.

use super::*;

#[test]
fn unready_pod_counts_against_the_default_budget() {
    let set = set(3, "Parallel");
    let revisions = [revision(&set)];
    let new = revisions[0].metadata.name.as_deref().unwrap();
    for (revision, expected) in [("old", "-db-0"), (new, "")] {
        let up = |n| pod(n, "old", "Running", true);
        let pods = [pod(0, revision, "Running", false), up(1), up(2)];
        assert_eq!(writes(&decide(&set, &pods, &revisions)).join(" "), expected);
    }
}

#[test]
fn ready_pods_are_kept_during_their_min_ready_seconds() {
    let mut set = set(3, "Parallel");
    let spec = set.spec.or_default_mut();
    spec.update_strategy = object(json!({"rollingUpdate": {"maxUnavailable": 2}}));
    spec.min_ready_seconds = Some(60);
    let pods = [0, 1, 2].map(|n| {
        let mut pod = pod(n, "old", "Running", true).to_pod();
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": crate::testing::at(990)});
        pod.status.as_mut().unwrap().conditions = object(json!([ready]));
        cached(pod)
    });
    let plan = decide(&set, &pods, &[revision(&set)]);
    assert_eq!(writes(&plan), [""; 0]);
    assert_eq!(plan.retry_after, Some(Duration::from_secs(50)));
}
