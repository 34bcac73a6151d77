//! Tokens a kubelet may ask for: bound to a pod on its node, for an audience that pod names.

use std::sync::Arc;

use keelson_auth::{Attributes, Decision};
use keelson_machinery::{GroupResource, Status, meta};
use serde_json::Value;

use super::{Refusal, Request, Verdict, ensure, on_node};
use crate::Operation;
use crate::value::{items, str_of};

const PODS: GroupResource = GroupResource::new("", "pods");
const CLAIMS: GroupResource = GroupResource::new("", "persistentvolumeclaims");
const VOLUMES: GroupResource = GroupResource::new("", "persistentvolumes");
const DRIVERS: GroupResource = GroupResource::new("storage.k8s.io", "csidrivers");
/// What this module reads of a pod.
const POD_MEMBERS: &[(&str, &str)] = &[
    ("metadata", "name"),
    ("metadata", "uid"),
    ("spec", "nodeName"),
    ("spec", "volumes"),
];

pub(super) fn check(request: &Request<'_>) -> Verdict {
    if request.a.operation != Operation::Create || request.a.subresource != "token" {
        return Ok(());
    }
    let reference = &request.object["spec"]["boundObjectRef"];
    let name = str_of(&reference["name"]);
    let to_pod = reference["apiVersion"] == "v1" && reference["kind"] == "Pod" && !name.is_empty();
    ensure(to_pod, || "node requested token not bound to a pod".to_owned())?;
    let uid = str_of(&reference["uid"]);
    ensure(!uid.is_empty(), || {
        "node requested token with a pod binding without a uid".to_owned()
    })?;
    let pod = request
        .reader
        .get_members(&PODS, Some(request.a.namespace), name, POD_MEMBERS);
    let pod = pod.ok_or_else(|| Refusal::Missing(Status::not_found(&PODS, name)))?;
    ensure(meta::uid(&pod) == uid, || {
        format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object \
             might have been deleted and then recreated"
        )
    })?;
    ensure(on_node(&pod, request.own), || {
        "node requested token bound to a pod scheduled on a different node".to_owned()
    })?;
    audience(request, &pod)
}

fn audience(request: &Request<'_>, pod: &Value) -> Verdict {
    let audiences: Vec<&str> = items(&request.object["spec"]["audiences"]).map(str_of).collect();
    let audience = match audiences.as_slice() {
        [] => "",
        [one] => one,
        _ => return Err("node may only request 0 or 1 audiences".to_owned().into()),
    };
    let known =
        in_volumes(pod, audience) || in_drivers(request, pod, audience)? || authorized(request, audience);
    ensure(known, || {
        format!(
            "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for \
             this audience",
            request.a.user.name
        )
    })
}

/// A projected token without audience is for the server, which the kubelet asks for as none.
fn in_volumes(pod: &Value, audience: &str) -> bool {
    let sources = items(&pod["spec"]["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
    let mut tokens = sources
        .map(|source| &source["serviceAccountToken"])
        .filter(|token| token.is_object());
    tokens.any(|token| str_of(&token["audience"]) == audience)
}

/// CSI drivers name the audiences of the tokens they want; the pod must use one through a volume or a claim.
/// If none does, a missing claim, volume or driver is a refusal.
fn in_drivers(request: &Request<'_>, pod: &Value, audience: &str) -> Result<bool, Refusal> {
    let is_wanted = |token: &Value| str_of(&token["audience"]) == audience;
    let mut missing: Vec<String> = Vec::new();
    for volume in items(&pod["spec"]["volumes"]) {
        match driver_of(request, pod, volume) {
            Ok(Some(driver)) if items(&driver["spec"]["tokenRequests"]).any(is_wanted) => return Ok(true),
            Err(status) if !missing.contains(&status.message) => missing.push(status.message),
            _ => {}
        }
    }
    let why = match missing.as_slice() {
        [] => return Ok(false),
        [one] => one.clone(),
        several => format!("[{}]", several.join(", ")),
    };
    Err(format!("error validating audience {audience:?}: {why}").into())
}

/// The CSIDriver of a volume; `None` for other kinds of volume.
fn driver_of(request: &Request<'_>, pod: &Value, volume: &Value) -> Result<Option<Arc<Value>>, Status> {
    let driver = |source: &Value| {
        let name = source["csi"]["driver"].as_str();
        name.map(|name| find(request, &DRIVERS, None, name)).transpose()
    };
    let claim = match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(name) => name.to_owned(),
        None if volume["ephemeral"].is_object() => format!("{}-{}", meta::name(pod), str_of(&volume["name"])),
        None => return driver(volume),
    };
    let claim = find(request, &CLAIMS, Some(request.a.namespace), &claim)?;
    let bound = find(request, &VOLUMES, None, str_of(&claim["spec"]["volumeName"]))?;
    driver(&bound["spec"])
}

/// The error names the resource in the singular, as upstream's caches do.
fn find(
    request: &Request<'_>,
    resource: &GroupResource,
    namespace: Option<&str>,
    name: &str,
) -> Result<Arc<Value>, Status> {
    request.reader.get(resource, namespace, name).ok_or_else(|| {
        let singular = GroupResource {
            group: resource.group.clone(),
            resource: resource.resource.trim_end_matches('s').to_owned().into(),
        };
        Status::not_found(&singular, name)
    })
}

fn authorized(request: &Request<'_>, audience: &str) -> bool {
    let asked = Attributes {
        user: request.a.user.clone(),
        verb: "request-serviceaccounts-token-audience".into(),
        namespace: request.a.namespace.to_owned(),
        version: "v1".into(),
        resource: audience.to_owned().into(),
        name: request.a.name.to_owned(),
        is_resource: true,
        ..Attributes::default()
    };
    request.a.authorizer.authorize(&asked).0 == Decision::Allow
}
