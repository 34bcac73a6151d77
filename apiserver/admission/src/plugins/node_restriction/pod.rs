//! Pods a kubelet may write: its mirror pods, and status and evictions of the pods on its node.

use keelson_auth::pod_references::{MIRROR_ANNOTATION, Referenced, is_mirror, refers_any};
use keelson_machinery::{GroupResource, Status, meta};
use serde_json::Value;

use super::{Refusal, Request, Verdict, ensure, on_node};
use crate::Operation;
use crate::value::{items, str_of};

const PODS: GroupResource = GroupResource::new("", "pods");
const NODES: GroupResource = GroupResource::new("", "nodes");

/// Volume sources that need an API object.
const VOLUME_REFERENCES: &[(&str, &str)] = &[
    ("azureFile", "secrets (via azureFile volumes)"),
    ("configMap", "configmaps (via configmap volumes)"),
    ("csi", "csidrivers (via CSI volumes)"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("secret", "secrets (via secret volumes)"),
];
/// The same for the sources of a projected volume.
const PROJECTED_REFERENCES: &[(&str, &str)] = &[
    ("clusterTrustBundle", "clustertrustbundles"),
    ("configMap", "configmaps (via projected volumes)"),
    ("podCertificate", "podcertificates"),
    ("secret", "secrets (via projected volumes)"),
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
];

pub(super) fn check(request: &Request<'_>) -> Verdict {
    let own = request.own;
    match (request.a.subresource, request.a.operation) {
        ("", Operation::Create) => create(request),
        ("", Operation::Delete) => {
            let pod = stored(request)?;
            ensure(on_node(&pod, own), || {
                format!("node {own:?} can only delete pods with spec.nodeName set to itself")
            })
        }
        ("", other) => Err(format!(
            "unexpected operation {:?}, node {own:?} can only create and delete mirror pods",
            other.as_str()
        )
        .into()),
        ("status", Operation::Update) => status(request),
        ("eviction", Operation::Create) => {
            let pod = stored(request)?;
            ensure(on_node(&pod, own), || {
                format!("node {own} can only evict pods with spec.nodeName set to itself")
            })
        }
        ("status" | "eviction", other) => Err(format!("unexpected operation {:?}", other.as_str()).into()),
        (other, _) => Err(format!(
            "unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"
        )
        .into()),
    }
}

fn stored(request: &Request<'_>) -> Result<std::sync::Arc<Value>, Refusal> {
    let name = request.name();
    let found = request.reader.get(&PODS, Some(request.a.namespace), name);
    found.ok_or_else(|| Refusal::Missing(Status::not_found(&PODS, name)))
}

fn create(request: &Request<'_>) -> Verdict {
    let (own, pod) = (request.own, request.object);
    ensure(is_mirror(pod), || {
        format!(
            "pod does not have {MIRROR_ANNOTATION:?} annotation, node {own:?} can only create mirror pods"
        )
    })?;
    ensure(on_node(pod, own), || {
        format!("node {own:?} can only create pods with spec.nodeName set to itself")
    })?;
    owner(request)?;
    let reference = api_object_reference(pod);
    ensure(reference.is_none(), || {
        format!(
            "node {own:?} can not create pods that reference {}",
            reference.unwrap_or_default()
        )
    })
}

/// The first kind of API object that the pod depends on, in upstream's words.
fn api_object_reference(pod: &Value) -> Option<&'static str> {
    let named = [
        (refers_any(pod, Referenced::ServiceAccount), "serviceaccounts"),
        (refers_any(pod, Referenced::Secret), "secrets"),
        (refers_any(pod, Referenced::ConfigMap), "configmaps"),
        (pod["spec"]["resourceClaims"].get(0).is_some(), "resourceclaims"),
    ];
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let found = named
        .into_iter()
        .find_map(|(refers, what)| refers.then_some(what));
    found.or_else(|| {
        volumes.find_map(|volume| {
            let mut projected = volume["projected"]["sources"].as_array().into_iter().flatten();
            source_reference(volume, VOLUME_REFERENCES)
                .or_else(|| projected.find_map(|source| source_reference(source, PROJECTED_REFERENCES)))
        })
    })
}

fn source_reference(source: &Value, table: &[(&str, &'static str)]) -> Option<&'static str> {
    table
        .iter()
        .find(|(field, _)| source[field].is_object())
        .map(|(_, what)| *what)
}

fn owner(request: &Request<'_>) -> Verdict {
    let own = request.own;
    let references = meta::owner_references(request.object);
    ensure(references.len() <= 1, || {
        format!("node {own:?} can only create pods with a single owner reference set to itself")
    })?;
    // Without an owner, a controller would adopt the pod and delete one of its real replicas.
    let owner = references.first().unwrap_or(&Value::Null);
    let itself = owner["apiVersion"] == "v1" && owner["kind"] == "Node" && owner["name"] == own;
    ensure(itself, || {
        format!("node {own:?} can only create pods with an owner reference set to itself")
    })?;
    ensure(owner["controller"] == true, || {
        format!("node {own:?} can only create pods with a controller owner reference set to itself")
    })?;
    ensure(owner["blockOwnerDeletion"] != true, || {
        format!("node {own:?} must not set blockOwnerDeletion on an owner reference")
    })?;
    let node = request.reader.get(&NODES, None, own);
    let node = node.ok_or_else(|| Refusal::Missing(Status::not_found(&NODES, own)))?;
    let (claimed, uid) = (str_of(&owner["uid"]), meta::uid(&node));
    ensure(claimed == uid, || {
        format!("node {own} UID mismatch: expected {claimed} got {uid}")
    })
}

fn status(request: &Request<'_>) -> Verdict {
    let own = request.own;
    let old = request.a.old.unwrap_or(&Value::Null);
    ensure(on_node(old, own), || {
        format!("node {own:?} can only update pod status for pods with spec.nodeName set to itself")
    })?;
    ensure(meta::labels(old) == meta::labels(request.object), || {
        format!("node {own:?} cannot update labels through pod status")
    })?;
    let (sent, before) = (&request.object["status"], &old["status"]);
    let (claims, extended) = ("resourceClaimStatuses", "extendedResourceClaimStatus");
    ensure(items(&sent[claims]).eq(items(&before[claims])), || {
        format!("node {own:?} cannot update resource claim statuses")
    })?;
    ensure(sent[extended] == before[extended], || {
        format!("node {own:?} cannot update extended resource claim status")
    })
}
