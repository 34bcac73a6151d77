//! Tests of the timers and of the eviction's writes.

use keelson_controller::Verb;
use keelson_rules::taints::{NOT_READY, UNREACHABLE};
use serde_json::{Value, json};

use super::*;
use crate::testing::{at, instant, object};

/// A pod that was created and started long ago. Each pair is a tolerated key and its seconds.
fn pod(tolerated: &[(&str, Option<i64>)]) -> CachedPod {
    let toleration = |(key, seconds): &(&str, Option<i64>)| {
        json!({"key": key, "operator": "Exists",
        "tolerationSeconds": seconds})
    };
    object(json!({
        "metadata": {"name": "web", "uid": "1", "creationTimestamp": at(0)},
        "spec": {"nodeName": "n", "tolerations": Value::from_iter(tolerated.iter().map(toleration))},
        "status": {"startTime": at(0)},
    }))
}

fn key() -> Key {
    Key::new("", "web")
}

/// The timers of a process that started at second 0.
fn started() -> Timers {
    let mut timers = Timers::default();
    timers.start(instant(0));
    timers
}

/// The seconds until the pod is due under taints that were added long ago, and whether a cancellation is reported.
fn plan(timers: &mut Timers, pod: &CachedPod, keys: &[&str], second: i64) -> (Option<u64>, bool) {
    let taints = Vec::from_iter(keys.iter().map(|key| taints::taint(key, NO_EXECUTE, Some(at(0)))));
    let plan = timers.plan(&key(), Some(pod), &taints, instant(second));
    (
        plan.retry_after.map(|left| left.as_secs()),
        !plan.report.notes.is_empty(),
    )
}

#[test]
fn shortest_of_the_first_matching_tolerations_applies() {
    for (tolerated, keys, expected) in [
        (&[("a", None), ("a", Some(0))][..], &["a"][..], None),
        (&[], &["a"], Some(0)),
        (&[], &[], None),
        (&[("a", Some(-1))], &["a"], Some(0)),
        (&[("a", Some(300))], &["a", "b"], Some(0)),
        (
            &[("a", Some(300)), ("b", Some(20)), ("c", None)],
            &["a", "b", "c"],
            Some(20),
        ),
        (&[("a", Some(i64::MAX))], &["a"], Some(i64::MAX.unsigned_abs())),
    ] {
        let (left_s, _) = plan(&mut started(), &pod(tolerated), keys, 0);
        assert_eq!(left_s, expected, "{tolerated:?}");
    }
}

#[test]
fn old_taint_gets_the_whole_toleration_after_a_restart() {
    let (mut timers, pod) = (started(), pod(&[(UNREACHABLE, Some(300))]));
    let left_s = [0, 299, 300].map(|second| plan(&mut timers, &pod, &[UNREACHABLE], second).0);
    assert_eq!(left_s, [Some(300), Some(1), Some(0)]);
}

#[test]
fn readiness_taints_evict_nothing_just_after_the_start() {
    for pod in [pod(&[]), pod(&[(UNREACHABLE, Some(0)), ("a", Some(0))])] {
        let mut timers = started();
        let left_s = [0, 9, 10].map(|second| plan(&mut timers, &pod, &[UNREACHABLE], second).0);
        assert_eq!(left_s, [Some(10), Some(1), Some(0)]);
        assert_eq!(plan(&mut started(), &pod, &["a"], 0).0, Some(0));
    }
}

#[test]
fn alternating_taints_share_one_timer() {
    let (mut timers, pod) = (started(), pod(&[(UNREACHABLE, Some(25)), (NOT_READY, Some(25))]));
    let steps = [
        (NOT_READY, 100),
        (UNREACHABLE, 110),
        (NOT_READY, 120),
        (UNREACHABLE, 125),
    ];
    let results = steps.map(|(key, second)| plan(&mut timers, &pod, &[key], second));
    assert_eq!(results, [25, 15, 5, 0].map(|left_s| (Some(left_s), false)));
}

#[test]
fn pending_pod_gets_its_whole_toleration_once_it_is_bound() {
    let (mut timers, pod) = (started(), pod(&[("a", Some(20))]));
    assert_eq!(plan(&mut timers, &pod, &[], 100).0, None);
    assert_eq!(plan(&mut timers, &pod, &["a"], 900).0, Some(20));
}

#[test]
fn changes_never_shorten_a_running_timer_unless_a_taint_is_not_tolerated() {
    for (tolerated, keys, expected) in [
        (&[("a", Some(5))][..], &["a"][..], (Some(70), false)),
        (
            &[("a", Some(100)), ("b", Some(5))],
            &["a", "b"],
            (Some(70), false),
        ),
        (&[("a", Some(200))], &["a"], (Some(170), false)),
        (&[("a", None)], &["a"], (None, true)),
        (&[("a", Some(100))], &[], (None, true)),
        (&[("a", Some(100))], &["a", "b"], (Some(0), true)),
    ] {
        let mut timers = started();
        plan(&mut timers, &pod(&[("a", Some(100))]), &["a"], 0);
        let result = plan(&mut timers, &pod(tolerated), keys, 30);
        assert_eq!(result, expected, "{tolerated:?} {keys:?}");
    }
}

#[test]
fn timer_restarts_after_a_time_without_taints() {
    let (mut timers, pod) = (started(), pod(&[("a", Some(100))]));
    plan(&mut timers, &pod, &["a"], 0);
    plan(&mut timers, &pod, &[], 50);
    assert_eq!(plan(&mut timers, &pod, &["a"], 60), (Some(100), false));
    timers.cancel(&[key()]);
    assert_eq!(plan(&mut timers, &pod, &["a"], 90), (Some(100), true));
}

#[test]
fn replacement_of_the_same_name_gets_its_own_timer() {
    let (mut timers, old) = (started(), pod(&[("a", Some(100))]));
    let mut new = old.clone();
    new.identity.uid = Some("2".into());
    plan(&mut timers, &old, &["a"], 0);
    assert_eq!(plan(&mut timers, &new, &["a"], 90), (Some(100), true));
    let (old, new) = (Arc::new(old), Arc::new(new));
    assert_eq!(affected_pod(&Event::Modified { old, new }), Some(key()));
}

#[test]
fn reports_the_cancellation_once_when_a_waiting_pod_is_gone() {
    let mut timers = started();
    plan(&mut timers, &pod(&[("a", Some(100))]), &["a"], 0);
    let notes = [1, 2].map(|second| timers.plan(&key(), None, &[], instant(second)).report.notes.len());
    assert_eq!(notes, [1, 0]);
}

#[test]
fn refused_deletion_is_retried_only_while_the_pod_is_due() {
    for (seconds, keys, expected) in [(20, &["a"][..], Some(0)), (20, &[], None), (50, &["a"], Some(50))] {
        let mut timers = started();
        for second in [0, 20] {
            plan(&mut timers, &pod(&[("a", Some(20))]), &["a"], second);
        }
        assert!(timers.is_due_after_read(&key(), instant(20)));
        let retry = plan(&mut timers, &pod(&[("a", Some(seconds))]), keys, 60);
        assert_eq!(retry, (expected, false));
    }
}

#[test]
fn timer_restarts_after_an_outage_of_the_api_server() {
    for (answered, expected_s) in [(22, 0), (80, 20)] {
        let (mut timers, pod) = (started(), pod(&[("a", Some(20))]));
        for second in [0, 20, answered] {
            plan(&mut timers, &pod, &["a"], second);
        }
        assert_eq!(
            timers.is_due_after_read(&key(), instant(answered)),
            expected_s == 0
        );
        assert_eq!(plan(&mut timers, &pod, &["a"], answered).0, Some(expected_s));
    }
}

#[test]
fn stored_node_must_agree_with_the_cache() {
    let node = |ready: &str, effect: &str| -> Arc<Node> {
        Arc::new(object(json!({
            "spec": {"taints": [{"key": UNREACHABLE, "effect": effect}]},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        })))
    };
    let live = [
        ("Unknown", NO_EXECUTE),
        ("True", NO_EXECUTE),
        ("Unknown", "NoSchedule"),
    ];
    let results = live.map(|(ready, effect)| confirms(&node(ready, effect), &node("Unknown", NO_EXECUTE)));
    assert_eq!(results, [true, false, false]);
}

#[test]
fn evicts_finished_pods_and_records_the_generation() {
    let pod = object(json!({"metadata": {"generation": 3}, "status": {"phase": "Succeeded"}}));
    let actions = plan_eviction(&pod, at(0)).actions;
    assert_eq!(
        actions[0].body["status"]["conditions"][0]["observedGeneration"],
        3
    );
    assert_eq!(actions[1].verb, Verb::Delete);
}

#[test]
fn marked_pod_is_deleted_only_at_the_cached_version() {
    let status = json!({"conditions": [{"type": "DisruptionTarget", "status": "True"}]});
    let pod = object(json!({"metadata": {"resourceVersion": "7"}, "status": status}));
    let actions = plan_eviction(&pod, at(0)).actions;
    assert_eq!(actions[0].body["preconditions"]["resourceVersion"], "7");
}
