//! Rules that Kubernetes 1.37 added or changed for existing kinds.

use keelson_kinds::{find, ratchet};
use serde_json::json;

use crate::certificates::assert_error;
use crate::pods::{created, pod, pods, with};
use crate::samples::sample;

#[test]
fn driver_does_not_prevent_scheduling_by_default() {
    let kind = keelson_kinds::find("storage.k8s.io", "csidrivers").unwrap();
    let driver = crate::strategies::created(kind, json!({}));
    assert_eq!(driver["spec"]["preventPodSchedulingIfMissing"], false);
}

#[test]
fn pod_certificate_lasts_from_an_hour_to_91_days() {
    for (seconds, expected) in [
        (3_599, ">= 3600"),
        (3_600, ""),
        (7_862_400, ""),
        (7_862_401, "<= 7862400"),
    ] {
        let source = json!({"signerName": "a.b/c", "keyType": "ED25519", "credentialBundlePath": "a",
            "maxExpirationSeconds": seconds});
        let volume = json!({"name": "a", "projected": {"sources": [{"podCertificate": source}]}});
        assert_error(
            &pods().validate(&created(pod(json!({"volumes": [volume]}))), None),
            expected,
        );
    }
}

#[test]
fn resize_defaults_pod_level_limits_to_the_containers_total() {
    let old = created(with(json!({"resources": {"limits": {"cpu": "2"}}})));
    let mut new = old.clone();
    new["spec"]["resources"] = json!({"requests": {"cpu": "2"}});
    pods().set_defaults(&mut new);
    assert_eq!(new["spec"]["resources"].get("limits"), None);
    pods()
        .subresource("resize")
        .unwrap()
        .prepare_update(&mut new, &old);
    assert_eq!(new["spec"]["resources"]["limits"], json!({"cpu": "2"}));
}

#[test]
fn status_takes_every_linux_user_id() {
    let (status, old) = (pods().subresource("status").unwrap(), created(pod(json!({}))));
    for (uid, errors) in [((1_i64 << 32) - 1, 0), (1 << 32, 1)] {
        let mut new = old.clone();
        new["status"]["containerStatuses"] =
            json!([{"name": "a", "user": {"linux": {"uid": uid, "gid": 0}}}]);
        assert_eq!(status.validate(&new, &old).0.len(), errors, "{uid}");
    }
}

#[test]
fn stored_pod_keeps_sys_admin_without_privilege_escalation() {
    let context = json!({"allowPrivilegeEscalation": false, "capabilities": {"add": ["CAP_SYS_ADMIN"]}});
    let pod = created(with(json!({"securityContext": context})));
    assert_error(&pods().validate(&pod, None), "CAP_SYS_ADMIN");
    let errors = || pods().validate(&pod, Some(&pod));
    assert_error(&ratchet::introduced(errors(), &pod, &pod, errors), "");
}

#[test]
fn stateful_set_refuses_recreate() {
    let sets = find("apps", "statefulsets").unwrap();
    let mut set = sample(sets);
    set["spec"]["updateStrategy"] = json!({"type": "Recreate"});
    let errors = sets.validate(&set, None).to_string();
    assert!(
        errors.contains("must be 'RollingUpdate' or 'OnDelete'"),
        "{errors}"
    );
}

#[test]
fn empty_pod_level_resources_do_not_decide_the_qos_class() {
    let mut pod = with(json!({"resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}));
    pod["spec"]["resources"] = json!({});
    assert_eq!(created(pod)["status"]["qosClass"], "Guaranteed");
}

#[test]
fn stateful_set_replaces_one_pod_at_a_time_by_default() {
    let set = crate::strategies::created(find("apps", "statefulsets").unwrap(), json!({}));
    assert_eq!(
        set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"],
        1
    );
}

#[test]
fn empty_handler_is_reported_as_missing() {
    let classes = find("node.k8s.io", "runtimeclasses").unwrap();
    let mut class = sample(classes);
    class["handler"] = "".into();
    assert!(
        classes
            .validate(&class, None)
            .to_string()
            .contains("handler: Required value")
    );
}

#[test]
fn bad_key_of_a_device_is_reported_at_its_map() {
    let slices = find("resource.k8s.io", "resourceslices").unwrap();
    let device = json!({"name": "a", "attributes": {"a-b": {"int": 1}}, "capacity": {"a-b": {"value": "1"}},
        "consumesCounters": [{"counterSet": "a", "counters": {"A": {"value": "1"}}}]});
    let errors = slices.validate(
        &crate::strategies::created(slices, json!({"devices": [device]})),
        None,
    );
    for map in ["attributes", "capacity", "counters"] {
        assert!(
            errors.0.iter().any(|error| error.field.ends_with(map)),
            "{errors}"
        );
    }
}

#[test]
fn some_kinds_need_only_a_path_segment_as_their_name_prefix() {
    for (group, resource, is_lenient) in [
        ("", "replicationcontrollers", true),
        ("resource.k8s.io", "deviceclasses", true),
        ("apps", "replicasets", false),
    ] {
        let kind = find(group, resource).unwrap();
        for (prefix, is_accepted) in [("Unused_", is_lenient), ("a/b", false)] {
            let mut object = sample(kind);
            object["metadata"]["generateName"] = prefix.into();
            let errors = kind.validate(&object, None).to_string();
            assert_eq!(
                !errors.contains("metadata.generateName"),
                is_accepted,
                "{resource}: {errors}"
            );
        }
    }
}
