//! Drops fields whose feature gate is off in the served Kubernetes version and that Keelson does not implement.
//!
//! An object that already uses a feature keeps its fields.

use keelson_machinery::{Value, meta};

use crate::set;

/// A feature gate and the paths of its fields. A path's steps are separated by dots and their alternatives by `|`. Lists are
/// entered without a step, and `*` stands for every entry of a map.
type Gate = (&'static str, &'static [&'static str]);

macro_rules! containers {
    ($path:literal) => {
        concat!("initContainers|containers|ephemeralContainers.", $path)
    };
}

#[rustfmt::skip]
const POD_SPEC: &[Gate] = &[
    ("AtomicWriteVolumeUserFields", &[
        "volumes.configMap|secret|downwardAPI|projected.defaultUser",
        "volumes.configMap|secret|downwardAPI.items.user",
        "volumes.projected.sources.configMap|secret|downwardAPI.items.user",
        "volumes.projected.sources.serviceAccountToken|clusterTrustBundle|podCertificate.user",
    ]),
    ("EmptyDirVolumeMode", &["volumes.emptyDir.mode"]),
    ("EvictionRequestAPI", &["evictionResponders"]),
    ("GenericWorkload", &["schedulingGroup"]),
    ("GRPCContainerProbeTLS", &[containers!("livenessProbe|readinessProbe|startupProbe.grpc.mode")]),
    ("H2CContainerProbe", &[
        containers!("livenessProbe|readinessProbe|startupProbe.httpGet.protocol"),
        containers!("lifecycle.postStart|preStop.httpGet.protocol"),
    ]),
    ("VolumeBindMountOptions", &[containers!("volumeMounts.bindMountOptions")]),
];

#[rustfmt::skip]
const POD_STATUS: &[Gate] = &[
    ("CSIVolumeHealth", &["volumeHealth"]),
    ("DRANodeAllocatableResources", &["nodeAllocatableResourceClaimStatuses"]),
    ("ImageVolumeWithDigest", &[
        "initContainerStatuses|containerStatuses|ephemeralContainerStatuses.volumeMounts.volumeStatus",
    ]),
];

const JOB_SPEC: &[Gate] = &[("WorkloadWithJob", &["scheduling"])];

#[rustfmt::skip]
const CLAIM_SPEC: &[Gate] = &[("DRADerivedAttributes", &["devices.requests.exactly|firstAvailable.derivedAttributes"])];

#[rustfmt::skip]
const SLICE_SPEC: &[Gate] = &[
    ("DRADeviceCompatibilityGroups", &["devices.consumesCounters.compatibilityGroups"]),
    ("DRAListTypeAttributes", &[
        "devices.attributes.*.bools",
        "devices.attributes.*.ints",
        "devices.attributes.*.strings",
        "devices.attributes.*.versions",
    ]),
    ("DRANodeAllocatableResources", &["devices.nodeAllocatableResources"]),
    ("DRAOptionalNodeOperations", &["skipNodeOperations"]),
    ("DRAPartitionableDevicesType", &["partitionTypeAttribute"]),
];

/// The parts of a kind that have gated fields, by JSON pointer.
#[rustfmt::skip]
fn parts(kind: &str) -> &'static [(&'static str, &'static [Gate])] {
    match kind {
        "Pod" => &[("/spec", POD_SPEC), ("/status", POD_STATUS)],
        "PodTemplate" => &[("/template/spec", POD_SPEC)],
        "DaemonSet" | "Deployment" | "ReplicaSet" | "ReplicationController" => &[("/spec/template/spec", POD_SPEC)],
        "StatefulSet" => &[
            ("/spec/template/spec", POD_SPEC),
            ("/spec", &[("CSIVolumeHealth", &["volumeClaimTemplates.status.healthStatus"])]),
        ],
        "Job" => &[("/spec", JOB_SPEC), ("/spec/template/spec", POD_SPEC)],
        "CronJob" => &[("/spec/jobTemplate/spec", JOB_SPEC), ("/spec/jobTemplate/spec/template/spec", POD_SPEC)],
        "CSINode" => &[("/status", &[("CSIVolumeHealth", &["storageHealth"])])],
        "Lease" => &[
            ("/spec", &[("CoordinatedLeaderElection", &["strategy"]),
                ("CoordinatedLeaderElection", &["preferredHolder"])]),
        ],
        "Node" => &[("/spec", &[("InPlacePodVerticalScalingSchedulerPreemption", &["podPreemptionPolicy"])])],
        "PersistentVolumeClaim" => &[("/status", &[("CSIVolumeHealth", &["healthStatus"])])],
        "ResourceClaim" => &[
            ("/spec", CLAIM_SPEC),
            ("/status", &[("DRAOptionalNodeOperations", &["allocation.devices.results.skipNodeOperations"])]),
        ],
        "ResourceClaimTemplate" => &[("/spec/spec", CLAIM_SPEC)],
        "ResourceSlice" => &[("/spec", SLICE_SPEC)],
        _ => &[],
    }
}

/// Removes the disabled fields from an object of a built-in kind, and returns a warning for each.
pub fn drop_disabled(new: &mut Value, old: Option<&Value>) -> Vec<String> {
    let old = old.unwrap_or(&Value::Null);
    let mut dropped = Vec::new();
    for (pointer, gates) in parts(meta::kind(new)) {
        let Some(part) = new.pointer_mut(pointer) else {
            continue;
        };
        let before = old.pointer(pointer).unwrap_or(&Value::Null);
        for (gate, paths) in *gates {
            let uses = |part: &Value| paths.iter().any(|path| has(part, path));
            if !uses(part) || uses(before) {
                continue;
            }
            for path in *paths {
                if remove(part, path) {
                    dropped.push((path.rsplit('.').next().unwrap_or(path), *gate));
                }
            }
        }
    }
    if meta::kind(new) == "PersistentVolumeClaim" && drop_foreign_source(new, old) {
        dropped.push(("dataSourceRef", "CrossNamespaceVolumeDataSource"));
    }
    dropped.dedup();
    let warning = |(field, gate)| format!("{field} was dropped: the {gate} feature is disabled");
    dropped.into_iter().map(warning).collect()
}

fn has(value: &Value, path: &str) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| has(item, path)),
        Value::Object(fields) => match path.split_once('.') {
            Some(("*", rest)) => fields.values().any(|entry| has(entry, rest)),
            Some((step, rest)) => step.split('|').any(|name| has(&value[name], rest)),
            None => !value[path].is_null(),
        },
        _ => false,
    }
}

/// Returns whether there was such a field.
fn remove(value: &mut Value, path: &str) -> bool {
    let mut found = false;
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| found |= remove(item, path)),
        (Value::Object(fields), None) => found = fields.remove(path).is_some(),
        (Value::Object(fields), Some(("*", rest))) => {
            fields.values_mut().for_each(|entry| found |= remove(entry, rest));
        }
        (Value::Object(fields), Some((step, rest))) => {
            for name in step.split('|') {
                found |= fields.get_mut(name).is_some_and(|inner| remove(inner, rest));
            }
        }
        _ => {}
    }
    found
}

/// Removes a claim's data source if it names a namespace, and returns whether it did.
fn drop_foreign_source(new: &mut Value, old: &Value) -> bool {
    !set::is_zero(&new["spec"]["dataSourceRef"]["namespace"])
        && old["spec"]["dataSourceRef"].is_null()
        && set::remove(set::object(new, "spec"), "dataSourceRef").is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drops_a_field_unless_the_stored_object_has_it() {
        let volumes = json!([{"projected": {"sources": [{"clusterTrustBundle": {"user": 0}}]}}]);
        for stored in [
            json!({"kind": "Deployment", "spec": {"template": {"spec": {"volumes": volumes}}}}),
            json!({"kind": "Lease", "spec": {"strategy": "OldestEmulationVersion"}}),
            json!({"kind": "PersistentVolumeClaim", "spec": {"dataSourceRef": {"namespace": "a"}}}),
            json!({"kind": "Pod", "spec": {"schedulingGroup": {"podGroupName": "a"}}}),
        ] {
            let mut sent = stored.clone();
            assert!(drop_disabled(&mut sent, Some(&stored)).is_empty());
            assert_eq!(sent, stored);
            assert_eq!(drop_disabled(&mut sent, None).len(), 1);
            assert_ne!(sent, stored);
        }
    }
}
