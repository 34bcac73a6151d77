//! Finds the relationship between a node and an object through the pods bound to the node.

use keelson_machinery::{GroupResource, ObjectReader};
use serde_json::{Map, Value};

use crate::pod_references::{Referenced, is_mirror, visit};

/// What the object is, and so how the node can reach it.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// Named by a pod of the node.
    Pod(Referenced),
    /// Bound to a claim of a pod of the node.
    PersistentVolume,
    /// Names the node itself.
    VolumeAttachment,
    ResourceSlice,
    PodCertificateRequest,
    /// A pod bound to the node.
    OwnPod,
}

const PODS: GroupResource = GroupResource::new("", "pods");
pub const VOLUMES: GroupResource = GroupResource::new("", "persistentvolumes");
const ATTACHMENTS: GroupResource = GroupResource::new("storage.k8s.io", "volumeattachments");
const SLICES: GroupResource = GroupResource::new("resource.k8s.io", "resourceslices");
const CERTIFICATE_REQUESTS: GroupResource =
    GroupResource::new("certificates.k8s.io", "podcertificaterequests");

pub fn exists(reader: &dyn ObjectReader, node: &str, target: Target, namespace: &str, name: &str) -> bool {
    let on_node = |object: Option<std::sync::Arc<Value>>| {
        object.is_some_and(|object| object["spec"]["nodeName"] == node)
    };
    match target {
        Target::Pod(kind) => by_pod(reader, node, kind, namespace, name),
        Target::PersistentVolume => reader
            .get(&VOLUMES, None, name)
            .is_some_and(|volume| claimed_on(reader, node, &volume)),
        Target::VolumeAttachment => on_node(reader.get(&ATTACHMENTS, None, name)),
        Target::ResourceSlice => on_node(reader.get(&SLICES, None, name)),
        Target::PodCertificateRequest => on_node(reader.get(&CERTIFICATE_REQUESTS, Some(namespace), name)),
        Target::OwnPod => on_node(reader.get_members(&PODS, Some(namespace), name, &[("spec", "nodeName")])),
    }
}

fn by_pod(reader: &dyn ObjectReader, node: &str, kind: Referenced, namespace: &str, name: &str) -> bool {
    let test = |all: &Value| contains(all, kind, name);
    reader.has_indexed_pod_on_node(namespace, node, mentioned(kind, name), references, &test)
}

/// Whether a pod's [`references`] have this one.
pub(super) fn contains(references: &Value, kind: Referenced, name: &str) -> bool {
    references.get(key(kind, name)).is_some()
}

/// An object with a member for each reference. Mirror pods are made by nodes and give them nothing.
pub(super) fn references(pod: &Value) -> Value {
    let mut all = Map::new();
    if !is_mirror(pod) {
        visit(pod, &mut |kind, name| {
            _ = all.insert(key(kind, name), Value::Null)
        });
    }
    all.into()
}

fn key(kind: Referenced, name: &str) -> String {
    format!("{kind:?}/{name}")
}

/// What the text of a pod that refers to the object holds: its name, but for claims, which pods may leave to be made up.
fn mentioned(kind: Referenced, name: &str) -> &str {
    match kind {
        Referenced::PersistentVolumeClaim => "",
        _ => name,
    }
}

pub fn claimed_on(reader: &dyn ObjectReader, node: &str, volume: &Value) -> bool {
    let claim = &volume["spec"]["claimRef"];
    match (claim["namespace"].as_str(), claim["name"].as_str()) {
        (Some(namespace), Some(name)) => {
            by_pod(reader, node, Referenced::PersistentVolumeClaim, namespace, name)
        }
        _ => false,
    }
}
