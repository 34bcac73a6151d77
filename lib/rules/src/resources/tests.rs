//! Every case runs through both the JSON and the typed reader.

use serde_json::{Value, json};

use super::*;

fn read(pod: Value) -> PodResources {
    let from_json = PodResources::from_json_pod(&pod);
    assert_eq!(
        from_json,
        PodResources::from_pod(&serde_json::from_value(pod).unwrap())
    );
    from_json
}

fn container(cpu: &str) -> Value {
    json!({"name": "c", "resources": {"requests": {"cpu": cpu}}})
}

#[test]
fn init_containers_run_beside_earlier_sidecars() {
    let mut sidecar = container("1");
    sidecar["restartPolicy"] = "Always".into();
    let pod = read(json!({"spec": {
        "containers": [container("1"), container("500m")],
        "initContainers": [container("3500m"), sidecar, container("3")],
        "overhead": {"cpu": "250m"},
    }}));
    assert_eq!(pod.requests()["cpu"].to_string(), "4250m");
    assert!(pod.limits().is_empty());
}

#[test]
fn pod_level_resources_replace_the_container_sum() {
    let both = json!({"cpu": "2", "memory": "1Gi"});
    let pod = read(json!({"spec": {
        "containers": [container("1")], "overhead": {"cpu": "1"},
        "resources": {"requests": both, "limits": both},
    }}));
    assert_eq!(pod.requests()["cpu"].value(), 3);
    assert_eq!(pod.limits()["cpu"].value(), 3);
    assert_eq!(pod.container_requests()["cpu"].value(), 1);
    assert_eq!(pod.qos(), Qos::Guaranteed);
}

#[test]
fn resize_counts_the_larger_value_unless_infeasible() {
    for (desired, reason, expected) in [("1", "Deferred", 2), ("3", "Deferred", 3), ("3", "Infeasible", 2)] {
        let pod = read(json!({
            "spec": {"containers": [container(desired)]},
            "status": {
                "containerStatuses": [container("2")],
                "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
            },
        }));
        assert_eq!(pod.requests()["cpu"].value(), expected, "{desired} {reason}");
    }
}

#[test]
fn qos_classes() {
    let both = json!({"cpu": "1", "memory": "1Gi"});
    let guaranteed = json!({"name": "g", "resources": {"requests": both, "limits": both}});
    for (containers, expected) in [
        (json!([container("0")]), Qos::BestEffort),
        (json!([container("1")]), Qos::Burstable),
        (json!([guaranteed]), Qos::Guaranteed),
        (json!([guaranteed, {"name": "c"}]), Qos::Burstable),
    ] {
        assert_eq!(read(json!({"spec": {"containers": containers}})).qos(), expected);
    }
}
