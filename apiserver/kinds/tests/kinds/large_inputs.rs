//! The size of errors, warnings and defaults stays in proportion to the input.

use keelson_kinds::find;
use serde_json::{Value, json};

use crate::pods::pod;

const ITEMS: usize = 500;
/// Room for the fixed text of each item's errors.
const GROWTH_MAX: usize = 60;

fn list(item: impl Fn(usize) -> Value) -> Value {
    (0..ITEMS).map(item).collect()
}

#[test]
fn large_value_is_not_repeated_for_each_item() {
    let long = "a".repeat(50_000);
    let owner =
        |n| json!({"apiVersion": "v1", "kind": "A", "name": "a", "uid": format!("{n}"), "controller": true});
    let claims = json!({"resourceClaims": list(|n| json!({"name": format!("a{n}"), "resourceClaimName": "a"})),
        "containers": [{"resources": {"claims": list(|n| json!({"name": format!("b{n}")}))}}]});
    let files = json!({"configMap": {"name": long, "items": list(|_| json!({"key": "a", "path": "a"}))}});
    let mut named = pod(json!({"volumes": list(|n| json!({"name": format!("a{n}"), "ephemeral": {}}))}));
    named["metadata"]["name"] = long.as_str().into();
    let mut profiled = pod(json!({"containers": list(|_| json!({"name": "a"}))}));
    profiled["metadata"]["annotations"] =
        json!({"container.apparmor.security.beta.kubernetes.io/a": format!("localhost/{long}")});
    let term = json!({"labelSelector": {}, "matchLabelKeys": ["a"]});
    let mut labelled = pod(json!({"topologySpreadConstraints": list(|_| term.clone())}));
    labelled["metadata"]["labels"] = json!({"a": long});
    let cases = [
        (
            "configmaps",
            json!({"metadata": {"ownerReferences": list(owner)}}),
        ),
        (
            "resourcequotas",
            json!({"spec": {"scopes": list(|n| json!(format!("unknown-scope-{n}")))}}),
        ),
        ("pods", pod(claims)),
        (
            "pods",
            pod(json!({"volumes": [{"quobyte": {"registry": "not-a-host-and-port,".repeat(ITEMS)}}]})),
        ),
        (
            "pods",
            pod(json!({"volumes": [{"projected": {"sources": [files]}}]})),
        ),
        ("pods", named),
        ("pods", profiled),
        ("pods", labelled),
    ];
    let growths = cases.map(|(resource, mut object)| {
        let (kind, sent_bytes) = (find("", resource).unwrap(), object.to_string().len());
        kind.set_defaults(&mut object);
        kind.prepare_create(&mut object);
        let errors = kind.validate(&object, None).0;
        let error_bytes: usize = errors.iter().map(|error| error.to_string().len()).sum();
        let warning_bytes = kind.warnings(&object, None).concat().len();
        (error_bytes + warning_bytes + object.to_string().len()) / sent_bytes
    });
    assert!(growths.iter().all(|growth| *growth <= GROWTH_MAX), "{growths:?}");
}

#[test]
fn pod_with_too_many_label_keys_is_refused_unmerged() {
    let term = json!({"topologyKey": "a", "labelSelector": {}, "mismatchLabelKeys": vec!["a"; 10_001]});
    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let mut sent = pod(json!({"affinity": {"podAffinity": terms}}));
    sent["metadata"]["labels"] = json!({"a": "b"});
    let created = crate::pods::created(sent.clone());
    assert!(created["spec"]["affinity"] == sent["spec"]["affinity"]);
    let errors = crate::pods::pods().validate(&created, None);
    crate::certificates::assert_error(
        &errors,
        "more than 10000 matchLabelKeys and mismatchLabelKeys in all",
    );
}

#[test]
fn errors_stop_at_a_limit() {
    let object = json!({"metadata": {"finalizers": vec!["a.b/?"; 20_000]}});
    let errors = find("", "configmaps").unwrap().validate(&object, None).0;
    assert_eq!(errors.len(), 10_001);
    assert!(errors[10_000].detail.contains("first 10000 errors"));
}

#[test]
fn health_message_has_a_limit() {
    let kind = keelson_kinds::find("", "pods").unwrap();
    let old = crate::strategies::created(kind, json!({}));
    for (bytes, expected) in [
        (0, "non-empty if specified"),
        (1024, ""),
        (1025, "more than 1024 bytes"),
    ] {
        let device = json!({"resourceID": "a", "health": "Healthy", "message": "m".repeat(bytes)});
        let resources = json!([{"name": "a.b/c", "resources": [device]}]);
        let mut new = old.clone();
        new["status"]["containerStatuses"] =
            json!([{"name": "other", "allocatedResourcesStatus": resources}]);
        crate::certificates::assert_error(&kind.status().unwrap().validate(&new, &old), expected);
    }
}

#[test]
fn domain_of_a_signer_has_a_limit() {
    let kind = keelson_kinds::find("certificates.k8s.io", "certificatesigningrequests").unwrap();
    for (last, is_refused) in [("b", false), ("bb", true)] {
        let request = crate::strategies::created(
            kind,
            json!({"signerName": format!("{}{last}/c", "a.".repeat(126))}),
        );
        let errors = kind.validate(&request, None).to_string();
        assert_eq!(errors.contains("spec.signerName"), is_refused, "{errors}");
    }
}
