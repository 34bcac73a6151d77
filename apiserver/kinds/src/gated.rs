//! Drops fields whose feature gate is off in Kubernetes 1.36 and that Keelson does not implement.
//!
//! An object that already uses a feature keeps its fields.

use keelson_machinery::{Value, meta};

use crate::cells::list;
use crate::set;

/// Removes the disabled fields from an object of a built-in kind, and returns a warning for each.
pub fn drop_disabled(new: &mut Value, old: Option<&Value>) -> Vec<String> {
    let old = old.unwrap_or(&Value::Null);
    let dropped = match meta::kind(new) {
        "Lease" => lease(new, old),
        "PersistentVolumeClaim" => claim(new, old),
        "Pod" => projections(new, old, "/spec"),
        "PodTemplate" => projections(new, old, "/template/spec"),
        "CronJob" => projections(new, old, "/spec/jobTemplate/spec/template/spec"),
        _ => projections(new, old, "/spec/template/spec"),
    };
    let warning = |(field, gate)| format!("{field} was dropped: the {gate} feature is disabled");
    dropped.into_iter().map(warning).collect()
}

/// Field names, each with its feature gate.
type Dropped = Vec<(&'static str, &'static str)>;

fn lease(new: &mut Value, old: &Value) -> Dropped {
    ["strategy", "preferredHolder"]
        .into_iter()
        .filter(|field| {
            old["spec"][field].is_null() && set::remove(set::object(new, "spec"), field).is_some()
        })
        .map(|field| (field, "CoordinatedLeaderElection"))
        .collect()
}

fn claim(new: &mut Value, old: &Value) -> Dropped {
    if set::is_zero(&new["spec"]["dataSourceRef"]["namespace"]) || !old["spec"]["dataSourceRef"].is_null() {
        return Vec::new();
    }
    set::remove(set::object(new, "spec"), "dataSourceRef");
    vec![("dataSourceRef", "CrossNamespaceVolumeDataSource")]
}

/// `pod_spec` is a JSON pointer.
fn projections(new: &mut Value, old: &Value, pod_spec: &str) -> Dropped {
    let Some(spec) = new.pointer_mut(pod_spec) else {
        return Vec::new();
    };
    let uses = |spec: &Value, field: &str| {
        let mut sources = list(&spec["volumes"])
            .iter()
            .flat_map(|volume| list(&volume["projected"]["sources"]));
        sources.any(|source| source.get(field).is_some())
    };
    let dropped: Dropped = [
        ("clusterTrustBundle", "ClusterTrustBundleProjection"),
        ("podCertificate", "PodCertificateRequest"),
    ]
    .into_iter()
    .filter(|(field, _)| uses(spec, field) && !old.pointer(pod_spec).is_some_and(|old| uses(old, field)))
    .collect();
    for (field, _) in &dropped {
        let volumes = set::items(spec, "volumes").filter_map(|volume| set::some(volume, "projected"));
        for source in volumes.flat_map(|volume| set::items(volume, "sources")) {
            set::remove(source, field);
        }
    }
    dropped
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drops_a_field_unless_the_stored_object_has_it() {
        let volumes = json!([{"projected": {"sources": [{"clusterTrustBundle": {"path": "a"}}]}}]);
        for stored in [
            json!({"kind": "Deployment", "spec": {"template": {"spec": {"volumes": volumes}}}}),
            json!({"kind": "Lease", "spec": {"strategy": "OldestEmulationVersion"}}),
            json!({"kind": "PersistentVolumeClaim", "spec": {"dataSourceRef": {"namespace": "a"}}}),
        ] {
            let mut sent = stored.clone();
            assert!(drop_disabled(&mut sent, Some(&stored)).is_empty());
            assert_eq!(sent, stored);
            assert_eq!(drop_disabled(&mut sent, None).len(), 1);
            assert_ne!(sent, stored);
        }
    }
}
