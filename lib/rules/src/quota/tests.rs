//! Scope changes and usage of pods and claims.

use serde_json::json;

use super::*;

const PODS: GroupResource = GroupResource::new("", "pods");
const CLAIMS: GroupResource = GroupResource::new("", "persistentvolumeclaims");

fn scoped(expression: Value) -> Value {
    json!({
        "metadata": {"name": "q"}, "spec": {"scopeSelector": {"matchExpressions": [expression]}},
        "status": {"hard": {"pods": "1"}, "used": {"pods": "1"}},
    })
}

#[test]
fn update_into_a_scope_is_charged_in_full() {
    let quota = scoped(json!({"scopeName": "Terminating", "operator": "Exists"}));
    let (old, new) = (json!({"spec": {}}), json!({"spec": {"activeDeadlineSeconds": 5}}));
    assert!(handles_update(&PODS, ""));
    assert_eq!(
        charge(&PODS, &quota, &new, Some(&old)).unwrap_err().to_string(),
        "exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1"
    );
    assert_eq!(charge(&PODS, &quota, &new, Some(&new)), Ok(None));
}

#[test]
fn claim_is_in_scope_of_its_desired_current_and_target_class() {
    let claim = json!({
        "spec": {"volumeAttributesClassName": "a"},
        "status": {
            "currentVolumeAttributesClassName": "b",
            "modifyVolumeStatus": {"targetVolumeAttributesClassName": "c"},
        },
    });
    for (class, expected) in [("a", true), ("b", true), ("c", true), ("d", false)] {
        let quota =
            scoped(json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": [class]}));
        assert_eq!(in_scopes(&CLAIMS, &quota, &claim), expected, "{class}");
    }
}

#[test]
fn claim_is_charged_in_whole_bytes() {
    for (size, charged) in [("1.1Gi", "1181116007"), ("1500m", "2"), ("3Gi", "3Gi")] {
        let claim = json!({"spec": {"storageClassName": "a", "resources": {"requests": {"storage": size}}}});
        let used = usage(&CLAIMS, &claim);
        for name in [
            "requests.storage",
            "a.storageclass.storage.k8s.io/requests.storage",
        ] {
            assert_eq!(used[name].to_string(), charged);
        }
    }
}

#[test]
fn pod_stuck_past_its_grace_period_is_not_charged() {
    let pod =
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30}});
    let charged = |now: &str| usage_at(&PODS, &pod, now.parse().unwrap()).contains_key("pods");
    assert!(charged("2026-01-01T00:00:29Z"));
    assert!(!charged("2026-01-01T00:00:31Z"));
}

#[test]
fn devices_are_charged_by_class() {
    let resource = GroupResource::new("resource.k8s.io", "resourceclaims");
    let devices = |count: i64| json!({"deviceClassName": "gpu", "count": count});
    let requests = json!([{"exactly": devices(2)}, {"firstAvailable": [devices(3), devices(1)]}]);
    let name = "gpu.deviceclass.resource.k8s.io/devices";
    assert!(tracks(&resource, name));
    assert_eq!(
        usage(&resource, &json!({"spec": {"devices": {"requests": requests}}}))[name].value(),
        5
    );
}

#[test]
fn limits_of_extended_resources_are_not_counted() {
    let name = "limits.example.com/gpu";
    let pod = json!({"spec": {"containers": [{"resources": {"limits": {"example.com/gpu": "1"}}}]}});
    let quota = json!({"status": {"hard": {name: "0"}, "used": {name: "0"}}});
    assert_eq!(charge(&PODS, &quota, &pod, None), Ok(None));
    assert!(!usage(&PODS, &pod).contains_key(name));
}

#[test]
fn resize_must_specify_what_the_quota_limits() {
    let quota =
        json!({"metadata": {"name": "q"}, "status": {"hard": {"memory": "1Gi"}, "used": {"memory": "0"}}});
    let pod =
        |cpu: &str| json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}});
    assert_eq!(
        charge(&PODS, &quota, &pod("2"), Some(&pod("1")))
            .unwrap_err()
            .to_string(),
        "failed quota: q: must specify memory for: c"
    );
    assert_eq!(charge(&PODS, &quota, &pod("1"), Some(&pod("1"))), Ok(None));
}

fn pod_with_memory(memory: &str) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": memory}}}]}})
}

#[test]
fn refuses_an_unreadable_amount_unless_it_is_unchanged() {
    let quota = json!({"metadata": {"name": "q"},
        "status": {"hard": {"limits.memory": "32Mi"}, "used": {"limits.memory": "0"}}});
    let junk = pod_with_memory("junk");
    for old in [None, Some(&pod_with_memory("1Mi"))] {
        assert_eq!(
            charge(&PODS, &quota, &junk, old).unwrap_err().to_string(),
            "failed quota: q: must specify a valid quantity for limits.memory of container c"
        );
    }
    assert_eq!(charge(&PODS, &quota, &junk, Some(&junk)), Ok(None));
    let padded = charge(&PODS, &quota, &pod_with_memory(" 64Mi"), None);
    assert!(matches!(padded, Err(QuotaError::Exceeded { .. })), "{padded:?}");
}

#[test]
fn unreadable_hard_limit_refuses_only_new_usage() {
    let (small, large) = (pod_with_memory("1Mi"), pod_with_memory("2Mi"));
    for part in ["spec", "status"] {
        let quota = json!({"metadata": {"name": "q"}, part: {"hard": {"limits.memory": "junk"}}});
        for old in [None, Some(&small)] {
            assert_eq!(
                charge(&PODS, &quota, &large, old).unwrap_err().to_string(),
                "failed quota: q: must specify a valid quantity for the quota's hard limit of limits.memory"
            );
        }
        assert_eq!(charge(&PODS, &quota, &small, Some(&large)), Ok(None));
        assert_eq!(charge(&CLAIMS, &quota, &json!({}), None), Ok(None));
    }
}
