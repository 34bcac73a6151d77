//! Decodes the fields of a pod that affect scheduling.

use std::sync::LazyLock;
use std::time::Instant;

use k8s_openapi::api::core::v1 as api;
use keelson_client::projection::{CONTAINER_RUNTIME_FIELDS, CONTAINER_STATUS_RUNTIME_FIELDS, Projection};
use keelson_client::recent_specs::{RecentSpecs, decode_pod};
use serde::{Deserialize, Deserializer};

use crate::limits::{RECENT_SPEC_BYTES_MAX, RECENT_SPECS_MAX};
use crate::model::volume::Volume;

/// About the most memory that a byte of JSON takes in the small items of a spec, such as tolerations.
const DECODED_BYTES_PER_BYTE: usize = 32;

static RECENT: RecentSpecs<Box<api::PodSpec>> = RecentSpecs::new(RECENT_SPECS_MAX);

static UNREAD_CONTAINER_FIELDS: LazyLock<Vec<&str>> =
    LazyLock::new(|| [CONTAINER_RUNTIME_FIELDS, &["env", "envFrom"]].concat());

/// Extenders get the whole pod from the API server.
#[derive(Clone, Debug)]
pub(super) struct SchedulingFields;

impl Projection for SchedulingFields {
    type Object = api::Pod;

    fn skipped(type_name: &str) -> &'static [&'static str] {
        match type_name {
            "ObjectMeta" => &["annotations", "generateName", "managedFields"],
            "Container" => &UNREAD_CONTAINER_FIELDS,
            "PodStatus" => &["hostIP", "hostIPs", "podIP", "podIPs"],
            "ContainerState" => &["running", "terminated", "waiting"],
            "ContainerStatus" => CONTAINER_STATUS_RUNTIME_FIELDS,
            "Volume" => &["configMap", "downwardAPI", "projected", "secret"],
            _ => &[],
        }
    }

    fn decode<'de, D: Deserializer<'de>>(fields: D) -> Result<api::Pod, D::Error> {
        let now = Instant::now();
        let (mut pod, known) = decode_pod::<Placement, _, _>(fields, &|pod| RECENT.find(pod, now))?;
        match (&mut pod.spec, known) {
            (Some(spec), Some(known)) => {
                *spec = api::PodSpec {
                    node_name: spec.node_name.take(),
                    ..*known
                };
            }
            (Some(spec), None) => {
                drop_unread_volumes(spec);
                // A pending pod's binding and first statuses follow soon. Other pods rarely change.
                if spec.node_name.is_none() && is_small(spec) {
                    RECENT.insert(&pod.metadata, Box::new(spec.clone()), now);
                }
            }
            _ => {}
        }
        Ok(pod)
    }
}

/// A volume takes kilobytes even if it is empty, and the pod may wait in the loop's channel.
fn drop_unread_volumes(spec: &mut api::PodSpec) {
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| Volume::new(volume, "").is_some());
        volumes.shrink_to_fit();
    }
}

fn is_small(spec: &api::PodSpec) -> bool {
    fn bytes<T>(items: Option<&Vec<T>>) -> usize {
        items.map_or(0, |items| size_of_val(items.as_slice()))
    }
    let large_items = bytes(spec.volumes.as_ref())
        + bytes(Some(&spec.containers))
        + bytes(spec.init_containers.as_ref())
        + bytes(spec.ephemeral_containers.as_ref());
    let mut text = [0; RECENT_SPEC_BYTES_MAX / DECODED_BYTES_PER_BYTE];
    let room = RECENT_SPEC_BYTES_MAX.saturating_sub(large_items) / DECODED_BYTES_PER_BYTE;
    serde_json::to_writer(&mut text[..room], spec).is_ok()
}

/// What is read again of a known spec.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Placement {
    node_name: Option<String>,
}

impl From<Placement> for api::PodSpec {
    fn from(Placement { node_name }: Placement) -> Self {
        Self {
            node_name,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use keelson_client::projection::Projected;
    use serde_json::{Value, json};

    use super::*;

    fn decode(generation: i64, spec: &Value) -> Value {
        decode_as("decoded-once", generation, spec)
    }

    fn decode_as(uid: &str, generation: i64, spec: &Value) -> Value {
        let pod = json!({"metadata": {"uid": uid, "generation": generation}, "spec": spec});
        let pod: Projected<SchedulingFields> = serde_json::from_str(&pod.to_string()).unwrap();
        json!(pod.0.spec)
    }

    #[test]
    fn reads_only_the_node_name_until_the_generation_changes() {
        let gated = json!({"containers": [{"name": "a"}], "schedulingGates": [{"name": "quota"}]});
        assert_eq!(decode(1, &gated), gated);
        let mut spec = json!({"containers": [{"name": "a"}]});
        assert_eq!(decode(2, &spec), spec);
        spec["nodeName"] = "one".into();
        assert_eq!(
            decode(2, &json!({"containers": "unread", "nodeName": "one"})),
            spec
        );
    }

    #[test]
    fn does_not_keep_a_large_spec() {
        let small = json!({"containers": [{"name": "a"}]});
        let claim = json!({"name": "", "persistentVolumeClaim": {"claimName": ""}});
        for (field, items) in [
            ("volumes", vec![claim; 60]),
            ("tolerations", vec![json!({}); 2000]),
        ] {
            decode_as(field, 1, &json!({field: items}));
            assert_eq!(decode_as(field, 1, &small), small);
        }
    }

    #[test]
    fn keeps_only_the_volumes_that_affect_scheduling() {
        let claim = json!({"name": "b", "persistentVolumeClaim": {"claimName": "c"}});
        let spec = json!({"volumes": [{"name": "a", "emptyDir": {}}, claim]});
        assert_eq!(decode_as("with-volumes", 1, &spec)["volumes"], json!([claim]));
    }
}
