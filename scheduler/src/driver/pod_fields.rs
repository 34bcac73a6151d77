//! Decodes the fields of a pod that affect scheduling.

use std::sync::LazyLock;
use std::time::Instant;

use k8s_openapi::api::core::v1 as api;
use keelson_client::projection::{CONTAINER_RUNTIME_FIELDS, CONTAINER_STATUS_RUNTIME_FIELDS, Projection};
use keelson_client::recent_specs::{RecentSpecs, decode_pod};
use serde::{Deserialize, Deserializer};

use crate::limits::RECENT_SPECS_MAX;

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
            // A pending pod's binding and first statuses follow soon. Other pods rarely change.
            (Some(spec), None) if spec.node_name.is_none() => {
                RECENT.insert(&pod.metadata, Box::new(spec.clone()), now)
            }
            _ => {}
        }
        Ok(pod)
    }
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
        let pod = json!({"metadata": {"uid": "decoded-once", "generation": generation}, "spec": spec});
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
}
