//! Warnings and table cells that depend on several fields.

use keelson_kinds::find;
use serde_json::json;

use crate::strategies::created;

#[test]
fn driver_is_warned_of_tokens_in_attributes_once() {
    let kind = find("storage.k8s.io", "csidrivers").unwrap();
    let mut driver = created(kind, json!({"tokenRequests": [{"audience": "a"}]}));
    assert_eq!(kind.warnings(&driver, None).len(), 1);
    assert!(kind.warnings(&driver, Some(&driver)).is_empty());
    driver["spec"]["serviceAccountTokenInSecrets"] = false.into();
    assert!(kind.warnings(&driver, None).is_empty());
}

#[test]
fn slice_is_warned_of_capitals_in_its_driver() {
    let kind = find("resource.k8s.io", "resourceslices").unwrap();
    for (driver, count) in [("a.example", 0), ("A.example", 1)] {
        assert_eq!(
            kind.warnings(&created(kind, json!({"driver": driver})), None)
                .len(),
            count
        );
    }
}

#[test]
fn app_armor_annotation_beside_its_field_gets_no_warning() {
    let kind = find("", "pods").unwrap();
    let mut pod = json!({
        "metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}},
        "spec": {"containers": [{"name": "a"}]},
    });
    assert_eq!(kind.warnings_if_invalid(&pod).len(), 1);
    pod["spec"]["containers"][0]["securityContext"] = json!({"appArmorProfile": {"type": "Unconfined"}});
    assert!(kind.warnings_if_invalid(&pod).is_empty());
}

#[test]
fn deleted_claim_is_not_pending() {
    let kind = find("resource.k8s.io", "resourceclaims").unwrap();
    let mut claim = created(kind, json!({}));
    claim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert_eq!(kind.cells(&claim, jiff::Timestamp::UNIX_EPOCH)[1], "deleted");
}

#[test]
fn type_warning_refers_to_a_path() {
    let kind = find("admissionregistration.k8s.io", "validatingadmissionpolicies").unwrap();
    let (status, old) = (kind.subresource("status").unwrap(), created(kind, json!({})));
    for (path, errors) in [
        ("spec.validations[10].expression", 0),
        ("a['b]']", 0),
        ("a[b]", 1),
        ("a[1", 1),
        (" ", 1),
    ] {
        let mut new = old.clone();
        new["status"] = json!({"typeChecking": {"expressionWarnings": [{"fieldRef": path, "warning": "a"}]}});
        assert_eq!(status.validate(&new, &old).0.len(), errors, "{path}");
    }
}
