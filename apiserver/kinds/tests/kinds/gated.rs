//! Fields whose feature gate is off are dropped wherever the schema has them.

use keelson_kinds::{gated, kinds};
use keelson_schema::types::{self, Shape, TypeDef};
use serde_json::{Map, Value, json};

const MARK: &str = "gated";

#[rustfmt::skip]
const GATED: &[&str] = &[
    "CSINodeStatus.storageHealth", "ClusterTrustBundleProjection.user", "ConfigMapVolumeSource.defaultUser",
    "Device.nodeAllocatableResources", "DeviceCounterConsumption.compatibilityGroups",
    "DeviceRequestAllocationResult.skipNodeOperations", "DeviceSubRequest.derivedAttributes",
    "DownwardAPIVolumeFile.user",
    "DownwardAPIVolumeSource.defaultUser", "EmptyDirVolumeSource.mode", "ExactDeviceRequest.derivedAttributes",
    "GRPCAction.mode", "HTTPGetAction.protocol", "JobSpec.scheduling", "KeyToPath.user", "NodeSpec.podPreemptionPolicy",
    "PersistentVolumeClaimStatus.healthStatus", "PodCertificateProjection.user", "PodSpec.evictionResponders",
    "PodSpec.schedulingGroup", "PodStatus.nodeAllocatableResourceClaimStatuses", "PodStatus.volumeHealth",
    "ProjectedVolumeSource.defaultUser", "ResourceSliceSpec.partitionTypeAttribute",
    "ResourceSliceSpec.skipNodeOperations",
    "SecretVolumeSource.defaultUser", "ServiceAccountTokenProjection.user", "VolumeMount.bindMountOptions",
    "VolumeMountStatus.volumeStatus",
];

/// An object that has every gated field below a definition, and nothing else. Adds their names to `found`.
fn marked(definition: &TypeDef, found: &mut Vec<String>) -> Option<Value> {
    let mut object = Map::new();
    for field in &definition.fields {
        let name = format!("{}.{}", definition.go_name(), field.name);
        let value = match &field.shape {
            _ if GATED.contains(&name.as_str()) => {
                found.push(name);
                Some(MARK.into())
            }
            Shape::Object(inner) => marked(inner, found),
            Shape::List(item) => item
                .object()
                .and_then(|inner| marked(inner, found))
                .map(|item| json!([item])),
            _ => None,
        };
        object.extend(value.map(|value| (field.name.to_string(), value)));
    }
    (!object.is_empty()).then_some(object.into())
}

#[test]
fn every_occurrence_is_dropped_with_a_warning() {
    let mut found = Vec::new();
    // The schemas in a CustomResourceDefinition are recursive.
    for kind in kinds()
        .iter()
        .filter(|kind| kind.info().group != "apiextensions.k8s.io")
    {
        let (info, before) = (kind.info(), found.len());
        let Some(mut object) = marked(types::of_kind(&info.group_version_kind()).unwrap(), &mut found) else {
            continue;
        };
        object["kind"] = info.kind.as_ref().into();
        let warnings = gated::drop_disabled(&mut object, None);
        assert!(!object.to_string().contains(MARK), "{object}");
        for name in &found[before..] {
            let start = format!("{} was dropped", name.split_once('.').unwrap().1);
            assert!(
                warnings.iter().any(|warning| warning.starts_with(&start)),
                "{name}"
            );
        }
    }
    found.sort();
    found.dedup();
    assert_eq!(found, GATED);
}
