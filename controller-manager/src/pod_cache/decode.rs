//! Decodes a pod for the cache. Most events change only the status, so a spec that was just decoded is skipped.

use std::sync::{Arc, Weak};
use std::time::Instant;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use keelson_client::projection::{self, Projection};
use keelson_client::recent_specs::{RecentSpecs, decode_pod};
use serde::{Deserialize, Deserializer};

use super::{CachedPod, Spec, WithoutNodeFields};

const RECENT_SPECS_MAX: usize = 4_096;
static RECENT: RecentSpecs<Weak<Spec>> = RecentSpecs::new(RECENT_SPECS_MAX);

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

impl<'de> Deserialize<'de> for CachedPod {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (fields, now) = (
            projection::skipping::<ReadFields, D>(deserializer),
            Instant::now(),
        );
        let (pod, known) = decode_pod::<Outline, _, _>(fields, &|pod| RECENT.find(pod, now)?.upgrade())?;
        let is_new = known.is_none() && pod.spec.is_some();
        let pod = Self::new(pod, known);
        if is_new {
            RECENT.insert(&pod.identity, Arc::downgrade(&pod.spec), now);
        }
        Ok(pod)
    }
}
