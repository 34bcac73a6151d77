//! Replica proposals, and the status when metrics are missing.

use serde_json::{Value, json};

use super::error::{FetchError, MetricError};
use super::usage::{Sample, Subject, propose};
use super::*;
use crate::testing::cached;

fn pod(name: &str, phase: &str, ready: bool) -> Arc<CachedPod> {
    let ready = json!({"type": "Ready", "status": if ready { "True" } else { "False" },
        "lastTransitionTime": "2030-01-01T00:00:10Z"});
    let container = json!({"name": "c", "resources": {"requests": {"cpu": "200m"}}});
    let pod = json!({
        "metadata": {"name": name},
        "spec": {"containers": [container]},
        "status": {"phase": phase, "startTime": "2030-01-01T00:00:00Z", "conditions": [ready]},
    });
    Arc::new(serde_json::from_value(pod).unwrap())
}

/// What is proposed for pods with this use of CPU (`None`: not measured), at 50 % of what they request.
fn proposed(uses: &[Option<i64>], target: Value) -> Result<i32, String> {
    let now: Timestamp = "2030-01-01T01:00:00Z".parse().unwrap();
    let names = ["a", "b", "c", "d"];
    let pods: Vec<Arc<CachedPod>> = names
        .iter()
        .take(uses.len())
        .map(|name| pod(name, "Running", true))
        .collect();
    let sample = |milli| Sample {
        milli,
        at: now,
        window_s: 15,
    };
    let samples = names.iter().zip(uses);
    let samples = samples.filter_map(|(name, milli)| Some(((*name).to_owned(), sample((*milli)?))));
    let subject = Subject {
        resource: "cpu",
        container: None,
    };
    let target = serde_json::from_value(target).unwrap();
    let current = i32::try_from(uses.len()).unwrap();
    let found = propose(
        current,
        subject,
        &target,
        &pods,
        &samples.collect(),
        (0.1, 0.1),
        now,
    );
    found
        .map(|proposal| proposal.replicas)
        .map_err(|error| error.to_string())
}

#[test]
fn replicas_follow_usage() {
    let half = || json!({"type": "Utilization", "averageUtilization": 50});
    let table: [(&[Option<i64>], i32); 7] = [
        (&[Some(100), Some(100)], 2),
        (&[Some(105), Some(105)], 2),
        (&[Some(200), Some(200)], 4),
        (&[Some(20), Some(20), Some(20), Some(20)], 1),
        // Not measured: idle where there would be more, fully used where there would be fewer.
        (&[Some(200), Some(200), None], 4),
        (&[Some(120), Some(120), None], 3),
        (&[Some(50), Some(50), None], 3),
    ];
    for (uses, expected) in table {
        assert_eq!(proposed(uses, half()), Ok(expected), "{uses:?}");
    }
    let average = json!({"type": "AverageValue", "averageValue": "50m"});
    assert_eq!(proposed(&[Some(100), Some(100)], average), Ok(4));
    assert!(
        proposed(&[None], half())
            .unwrap_err()
            .starts_with("did not receive metrics")
    );
    assert!(proposed(&[], half()).unwrap_err().starts_with("no pods returned"));
}

#[test]
fn sample_of_a_deleted_pod_counts_for_an_average_but_not_for_a_utilization() {
    let at: Timestamp = "2030-01-01T01:00:00Z".parse().unwrap();
    let samples = [("a", 100), ("deleted", 300)]
        .map(|(name, milli)| {
            (
                name.to_owned(),
                Sample {
                    milli,
                    at,
                    window_s: 15,
                },
            )
        })
        .into();
    let subject = Subject {
        resource: "cpu",
        container: None,
    };
    for (target, expected) in [
        (
            json!({"type": "AverageValue", "averageValue": "100m"}),
            ("200m", 2),
        ),
        (
            json!({"type": "Utilization", "averageUtilization": 50}),
            ("100m", 1),
        ),
    ] {
        let (target, pods) = (
            serde_json::from_value(target).unwrap(),
            [pod("a", "Running", true)],
        );
        let found = propose(1, subject, &target, &pods, &samples, (0.1, 0.1), at).unwrap();
        assert_eq!(
            (&*found.current.average_value.unwrap().0, found.replicas),
            expected
        );
    }
}

fn scaler() -> HorizontalPodAutoscaler {
    let metric = json!({"type": "Resource",
        "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let scaler = json!({"metadata": {"name": "web", "namespace": "ns", "generation": 1},
                        "spec": {"scaleTargetRef": target, "maxReplicas": 5, "metrics": [metric]}});
    serde_json::from_value(scaler).unwrap()
}

#[test]
fn missing_metrics_are_reported_without_scaling() {
    let scaler = scaler();
    let metric = &scaler.spec.metrics.as_ref().unwrap()[0];
    let empty = MetricError::Fetch(
        "metrics for resource cpu".to_owned(),
        FetchError::Empty("resource"),
    );
    let error = MetricError::Resource("cpu".to_owned(), "utilization", Box::new(empty));
    let mut outcome = Outcome::new(2);
    outcome.readings = vec![Reading::of(metric, Err(error))];
    let why = status::highest(&outcome.readings, 2).unwrap_err().to_string();
    assert!(
        why.starts_with("invalid metrics (1 invalid out of 1), first error is: failed to get cpu"),
        "{why}"
    );
    let next = status::next(&scaler, outcome, Timestamp::UNIX_EPOCH);
    let conditions: Vec<String> = next
        .conditions
        .unwrap()
        .into_iter()
        .map(|condition| {
            format!(
                "{}={} {}",
                condition.type_,
                condition.status,
                condition.reason.unwrap()
            )
        })
        .collect();
    assert_eq!(
        conditions,
        [
            "AbleToScale=True SucceededGetScale",
            "ScalingActive=False FailedGetResourceMetric"
        ]
    );
    assert_eq!((next.current_replicas, next.desired_replicas), (Some(2), 0));
    assert_eq!(json!(next.current_metrics), json!([{"type": ""}]));
}

#[test]
fn bounds_apply_without_metrics() {
    let scaler = scaler();
    assert_eq!(status::check_bounds(&scaler, 3), None);
    assert_eq!(
        status::check_bounds(&scaler, 0),
        Some(status::WithoutMetrics::Off)
    );
    assert!(matches!(
        status::check_bounds(&scaler, 9),
        Some(status::WithoutMetrics::Bound(5, _))
    ));
}

#[test]
fn rescale_is_reported() {
    let scaler = scaler();
    let mut outcome = Outcome::new(2);
    outcome.allowed = Some(History::new(Duration::ZERO, 2, crate::testing::instant(0)).allow(
        &scaler.spec,
        2,
        4,
        crate::testing::instant(0),
    ));
    outcome.set = Some(Ok(4));
    let next = status::next(&scaler, outcome, Timestamp::UNIX_EPOCH);
    assert_eq!((next.current_replicas, next.desired_replicas), (Some(2), 4));
    assert!(next.last_scale_time.is_some());
    assert_eq!(
        next.conditions.unwrap()[0].reason.as_deref(),
        Some("SucceededRescale")
    );
}

#[test]
fn metrics_without_the_container_are_missing_not_zero() {
    let containers = json!([{"name": "c", "usage": {"cpu": "5m"}}]);
    let metrics = json!({"metadata": {"name": "a"}, "timestamp": "2030-01-01T00:00:00Z", "window": "15s",
        "containers": containers});
    let metrics: metrics_api::PodMetrics = serde_json::from_value(metrics).unwrap();
    let milli = |container| {
        metrics
            .sample(Subject {
                resource: "cpu",
                container: Some(container),
            })
            .map(|(_, sample)| sample.milli)
    };
    assert_eq!((milli("c"), milli("other")), (Some(5), None));
}

#[test]
fn target_without_a_valid_selector_is_not_scaled() {
    for (selector, reason) in [("", "SelectorRequired"), ("a b", "InvalidSelector")] {
        let selected =
            Selectors::default().select(&Key::default(), selector, vec![pod("a", "Running", true)]);
        let error = selected.unwrap_err();
        assert_eq!(
            (error.event_reason(), error.condition().0),
            (reason, "InvalidSelector")
        );
    }
}

#[test]
fn utilization_is_relative_to_pod_level_requests() {
    let now: Timestamp = "2030-01-01T01:00:00Z".parse().unwrap();
    let target = serde_json::from_value(json!({"type": "Utilization", "averageUtilization": 50})).unwrap();
    let sample = Sample {
        milli: 400,
        at: now,
        window_s: 15,
    };
    let samples = [("a".to_owned(), sample)].into();
    let replicas = |resources: Value, resource, container| {
        let mut pod = pod("a", "Running", true).to_pod();
        pod.spec.as_mut().unwrap().resources = serde_json::from_value(resources).unwrap();
        let (subject, pods) = (Subject { resource, container }, [cached(pod)]);
        propose(1, subject, &target, &pods, &samples, (0.1, 0.1), now).map(|proposal| proposal.replicas)
    };
    // The container requests 200m of CPU and no memory.
    let (cpu, memory) = (
        json!({"requests": {"cpu": "400m"}}),
        json!({"requests": {"memory": "100m"}}),
    );
    assert_eq!(replicas(cpu.clone(), "cpu", None), Ok(2));
    assert_eq!(replicas(cpu.clone(), "cpu", Some("c")), Ok(4));
    assert_eq!(replicas(memory.clone(), "cpu", None), Ok(4));
    assert_eq!(replicas(memory, "memory", None), Ok(8));
    assert_eq!(
        replicas(cpu, "memory", None).unwrap_err().to_string(),
        "missing pod-level request for memory in Pod a"
    );
    let limits_only = replicas(json!({"limits": {"cpu": "1"}}), "memory", None);
    assert_eq!(
        limits_only.unwrap_err().to_string(),
        "missing request for memory in container c of Pod a"
    );
}

#[test]
fn memory_is_reported_with_binary_suffixes() {
    for (resource, milli, expected) in [
        ("memory", 178_782_208_000, "174592Ki"),
        ("memory", 1_500_500, "1500500m"),
        ("cpu", 1_024_000, "1024"),
    ] {
        assert_eq!(usage::to_quantity(resource, milli).0, expected);
    }
}

#[test]
fn wakes_only_a_target_that_it_scaled_to_zero() {
    let mut scaler = scaler();
    scaler.spec.min_replicas = Some(0);
    assert_eq!(
        status::check_bounds(&scaler, 0),
        Some(status::WithoutMetrics::Off)
    );
    let mut outcome = Outcome::new(1);
    outcome.wants_zero = true;
    scaler.status = Some(status::next(&scaler, outcome, Timestamp::UNIX_EPOCH));
    scaler.status = Some(status::next(&scaler, Outcome::new(0), Timestamp::UNIX_EPOCH));
    assert_eq!(status::check_bounds(&scaler, 0), None);
    scaler.spec.min_replicas = Some(2);
    assert!(matches!(
        status::check_bounds(&scaler, 0),
        Some(status::WithoutMetrics::Bound(2, _))
    ));
    // Somebody scales it up, and then to zero.
    scaler.status = Some(status::next(&scaler, Outcome::new(3), Timestamp::UNIX_EPOCH));
    assert_eq!(
        status::check_bounds(&scaler, 0),
        Some(status::WithoutMetrics::Off)
    );
}

#[test]
fn conditions_keep_the_generation_at_which_they_were_evaluated() {
    let limited = json!({"type": "ScalingLimited", "status": "False", "observedGeneration": 1});
    let cached: CachedAutoscaler =
        crate::testing::object(json!({"metadata": {"generation": 2}, "status": {"conditions": [limited]}}));
    let outcome = Outcome::no_scale(RequestError::UnknownResource);
    let evaluated = outcome.condition_types(&cached.object);
    let next = status::next(&cached.object, outcome, Timestamp::UNIX_EPOCH);
    let status = cached.write_status(next, &evaluated).unwrap().body["status"].take();
    let generations = [&status, &status["conditions"][0], &status["conditions"][1]];
    assert_eq!(
        generations.map(|part| part["observedGeneration"].clone()),
        [2, 1, 2]
    );
}

#[test]
fn generations_of_conditions_cause_no_second_write() {
    let sync = |object| {
        let cached: CachedAutoscaler = crate::testing::object(object);
        let outcome = Outcome::no_scale(RequestError::UnknownResource);
        let evaluated = outcome.condition_types(&cached.object);
        cached.write_status(
            status::next(&cached.object, outcome, Timestamp::UNIX_EPOCH),
            &evaluated,
        )
    };
    let written = sync(json!({"metadata": {"generation": 2}})).unwrap().body;
    assert_eq!(written["status"]["conditions"][0]["observedGeneration"], 2);
    assert_eq!(sync(written), None);
}
