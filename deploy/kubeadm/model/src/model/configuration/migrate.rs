//! Conversion of `kubeadm.k8s.io/v1beta3` documents to v1beta4.

use serde_json::{Value, json};

use super::{API_VERSION, overlay, take};

/// Maps in v1beta3, lists of name and value in v1beta4.
const ARGUMENTS: [&str; 5] = [
    "/apiServer/extraArgs",
    "/controllerManager/extraArgs",
    "/scheduler/extraArgs",
    "/etcd/local/extraArgs",
    "/nodeRegistration/kubeletExtraArgs",
];

/// Converts the v1beta3 documents in place.
pub fn to_current(documents: &mut Vec<Value>) {
    let mut control_plane_timeout = None;
    for document in documents
        .iter_mut()
        .filter(|one| one["apiVersion"] == "kubeadm.k8s.io/v1beta3")
    {
        document["apiVersion"] = API_VERSION.into();
        for pointer in ARGUMENTS {
            if let Some(arguments) = document.pointer_mut(pointer)
                && let Some(map) = arguments.as_object()
            {
                *arguments = map
                    .iter()
                    .map(|(name, value)| json!({"name": name, "value": value}))
                    .collect();
            }
        }
        if let Some(timeout) = take(document, "/discovery/timeout") {
            overlay(document, &json!({"timeouts": {"discovery": timeout}}));
        }
        control_plane_timeout = take(document, "/apiServer/timeoutForControlPlane").or(control_plane_timeout);
    }
    if let Some(timeout) = control_plane_timeout {
        let moved = json!({
            "apiVersion": API_VERSION, "kind": "InitConfiguration",
            "timeouts": {"controlPlaneComponentHealthCheck": timeout},
        });
        match documents
            .iter_mut()
            .find(|one| one["kind"] == "InitConfiguration")
        {
            Some(init) => overlay(init, &moved),
            None => documents.push(moved),
        }
    }
}
