//! Allocations from one pool on node `n`.

use serde_json::{Value, json};

use super::*;
use crate::testing::{node, object, pod};

fn cluster(devices: Value) -> Devices {
    let spec = json!({
        "driver": "d.example", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}, "devices": devices,
        "sharedCounters": [{"name": "chip", "counters": {"memory": {"value": "8Gi"}}}],
    });
    let mut state = Devices {
        synced_kinds: KINDS,
        ..Devices::default()
    };
    state
        .slices
        .insert("s".into(), Arc::new(object(json!({"spec": spec}))));
    state.classes.insert("".into(), Arc::default());
    state
}

/// Adds a claim and allocates it. Returns the names of its devices, or the error.
fn claim(state: &mut Devices, devices: Value) -> String {
    let name = format!("c{}", state.claims.len());
    let claim =
        object(json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"devices": devices}}));
    let key = key_of(&claim);
    state.claims.insert(key.clone(), Arc::new(claim));
    let pod = pod(
        "p",
        &json!({"resourceClaims": [{"resourceClaimName": name}]}).to_string(),
    );
    match Allocator::new(state, &pod.class).and_then(|allocator| allocator.allocate(&node("n", "{}"))) {
        Ok(allocations) => {
            state.assume(&allocations);
            state.assumed[&key]
                .devices
                .iter()
                .map(|result| result.device.as_str())
                .collect()
        }
        Err(error) => error.to_string(),
    }
}

fn exactly(request: Value) -> Value {
    json!({"requests": [{"name": "r", "exactly": request}]})
}

const NONE_LEFT: &str = "cannot allocate all claims";

#[test]
fn device_is_allocated_once_except_for_admin_access() {
    let state = &mut cluster(json!([{"name": "a"}, {"name": "b"}]));
    assert_eq!(claim(state, exactly(json!({}))), "a");
    assert_eq!(claim(state, exactly(json!({"allocationMode": "All"}))), NONE_LEFT);
    assert_eq!(
        claim(
            state,
            exactly(json!({"allocationMode": "All", "adminAccess": true}))
        ),
        "ab"
    );
    assert_eq!(
        claim(
            state,
            json!({"requests": [{"firstAvailable": [{"count": 2}, {"count": 1}]}]})
        ),
        "b"
    );
    assert_eq!(claim(state, exactly(json!({}))), NONE_LEFT);
}

#[test]
fn selectors_read_attributes_and_capacity() {
    let device = |name: &str, version: &str, memory: &str| {
        json!({"name": name,
            "attributes": {"v": {"version": version}}, "capacity": {"memory": {"value": memory}}})
    };
    for (expression, expected) in [
        (
            "device.attributes['d.example'].v.isGreaterThan(semver('1.9.0'))",
            "b",
        ),
        (
            "device.capacity[device.driver].memory.compareTo(quantity('2Gi')) >= 0",
            "b",
        ),
        ("!has(device.attributes['other.example'].v)", "a"),
        (
            "device.attributes['d.example'].x",
            "CEL runtime error: no such key: x",
        ),
    ] {
        let state = &mut cluster(json!([device("a", "1.2.0", "1Gi"), device("b", "1.10.0", "4Gi")]));
        assert_eq!(
            claim(
                state,
                exactly(json!({"selectors": [{"cel": {"expression": expression}}]}))
            ),
            expected
        );
    }
}

#[test]
fn constraints_make_the_search_backtrack() {
    let devices = [("a", 0), ("b", 1), ("c", 1)]
        .map(|(name, numa)| json!({"name": name, "attributes": {"numa": {"int": numa}}}));
    for (constraint, expected) in [("matchAttribute", "bc"), ("distinctAttribute", "ab")] {
        let mut wanted = exactly(json!({"count": 2}));
        wanted["constraints"] = json!([{constraint: "d.example/numa"}]);
        assert_eq!(claim(&mut cluster(json!(devices)), wanted), expected);
    }
}

#[test]
fn partitions_share_their_counters() {
    let partition = |(name, size)| {
        json!({"name": name,
            "consumesCounters": [{"counterSet": "chip", "counters": {"memory": {"value": size}}}]})
    };
    let state = &mut cluster(
        [("a", "4Gi"), ("w", "8Gi"), ("b", "4Gi")]
            .into_iter()
            .map(partition)
            .collect(),
    );
    for expected in ["a", "b", NONE_LEFT] {
        assert_eq!(claim(state, exactly(json!({}))), expected);
    }
}

#[test]
fn shared_capacity_is_rounded_up_and_runs_out() {
    let capacity =
        json!({"rate": {"value": "10", "requestPolicy": {"validRange": {"min": "2", "step": "2"}}}});
    let state = &mut cluster(json!([{"name": "a", "allowMultipleAllocations": true, "capacity": capacity}]));
    for expected in ["a", "a", NONE_LEFT] {
        assert_eq!(
            claim(state, exactly(json!({"capacity": {"requests": {"rate": "3"}}}))),
            expected
        );
    }
}

#[test]
fn tainted_device_needs_a_toleration() {
    let state = &mut cluster(json!([{"name": "a", "taints": [{"key": "k", "effect": "NoSchedule"}]}]));
    assert_eq!(claim(state, exactly(json!({}))), NONE_LEFT);
    assert_eq!(
        claim(state, exactly(json!({"tolerations": [{"operator": "Exists"}]}))),
        "a"
    );
}

#[test]
fn hopeless_search_is_cut_off() {
    let state = &mut cluster((0..25).map(|n| json!({"name": n.to_string()})).collect());
    let half = json!({"exactly": {"count": 13}});
    assert_eq!(
        claim(state, json!({"requests": [half, half]})),
        AllocationError::TooComplex.to_string()
    );
}

#[test]
fn configuration_for_all_requests_lists_none() {
    let mut state = cluster(json!([{"name": "a"}, {"name": "b"}]));
    state
        .classes
        .insert("".into(), Arc::new(object(json!({"spec": {"config": [{}]}}))));
    let devices = json!({
        "requests": [{"name": "x", "exactly": {}}, {"name": "y", "exactly": {}}],
        "config": [{"requests": ["x", "y"]}, {"requests": ["y"]}],
    });
    let claim = object(json!({"spec": {"devices": devices}}));
    state
        .claims
        .insert(("default".into(), "c".into()), Arc::new(claim));
    let pod = pod("p", r#"{"resourceClaims": [{"resourceClaimName": "c"}]}"#);
    let allocations = Allocator::new(&state, &pod.class)
        .unwrap()
        .allocate(&node("n", "{}"));
    assert_eq!(
        json!(allocations.unwrap()[0].allocation)["devices"]["config"],
        json!([{"source": "FromClass"}, {"source": "FromClaim"}, {"source": "FromClaim", "requests": ["y"]}])
    );
}
