//! Decodes a pod for the cache. Most events change only the status, so a spec that was just decoded is skipped.

use std::fmt;
use std::time::Instant;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use keelson_client::projection::{self, Projection};
use parking_lot::Mutex;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::recent::RecentSpecs;
use super::{CachedPod, WithoutNodeFields};

static RECENT: Mutex<RecentSpecs> = Mutex::new(RecentSpecs::new());

/// Also skips fields that no controller reads and that would keep the statuses of replicas from being equal.
#[derive(Clone, Debug)]
struct ReadFields;

impl Projection for ReadFields {
    type Object = Pod;

    fn skipped(type_name: &str) -> &'static [&'static str] {
        match type_name {
            "ObjectMeta" => &["generateName", "managedFields"],
            "PodStatus" => &["hostIP", "hostIPs", "message", "nominatedNodeName", "podIP"],
            "ContainerStatus" => &[
                "containerID",
                "image",
                "imageID",
                "lastState",
                "user",
                "volumeMounts",
            ],
            "ContainerStateRunning" => &["startedAt"],
            "ContainerStateTerminated" => &["containerID", "message", "startedAt"],
            "ContainerStateWaiting" => &["message"],
            _ => WithoutNodeFields::skipped(type_name),
        }
    }
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Field {
    Metadata,
    Spec,
    Status,
    #[serde(other)]
    Other,
}

/// What is read again of a known spec. A binding sets the node name without a new generation, and the status is
/// compared with the resources.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Outline {
    node_name: Option<String>,
    hostname: Option<String>,
    containers: Option<Vec<ContainerOutline>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerOutline {
    name: String,
    resources: Option<ResourceRequirements>,
}

impl From<Outline> for PodSpec {
    fn from(outline: Outline) -> Self {
        let containers = outline
            .containers
            .into_iter()
            .flatten()
            .map(|container| Container {
                name: container.name,
                resources: container.resources,
                ..Container::default()
            });
        Self {
            node_name: outline.node_name,
            hostname: outline.hostname,
            containers: containers.collect(),
            ..Self::default()
        }
    }
}

struct PodVisitor;

impl<'de> Visitor<'de> for PodVisitor {
    type Value = CachedPod;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a Pod")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<CachedPod, A::Error> {
        let (mut pod, mut known, now) = (Pod::default(), None, Instant::now());
        while let Some(field) = fields.next_key()? {
            match field {
                Field::Metadata => pod.metadata = fields.next_value::<Option<_>>()?.unwrap_or_default(),
                Field::Spec => {
                    known = RECENT.lock().find(&pod.metadata, now);
                    pod.spec = match known {
                        Some(_) => fields.next_value::<Option<Outline>>()?.map(PodSpec::from),
                        None => fields.next_value()?,
                    };
                }
                Field::Status => pod.status = fields.next_value()?,
                Field::Other => _ = fields.next_value::<IgnoredAny>()?,
            }
        }
        let is_new = known.is_none() && pod.spec.is_some();
        let pod = CachedPod::new(pod, known);
        if is_new {
            RECENT.lock().insert(&pod.identity, &pod.spec, now);
        }
        Ok(pod)
    }
}

impl<'de> Deserialize<'de> for CachedPod {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = &["metadata", "spec", "status"];
        projection::skipping::<ReadFields, D>(deserializer).deserialize_struct("Pod", fields, PodVisitor)
    }
}
