//! The fields and defaults in which `v1beta1` of a kind differs from its `v1`.

use keelson_machinery::{Value, meta};
use serde_json::json;

use crate::{policy, set};

const HOSTNAME: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

/// Custom resources pass here too, and may have the kinds of built-in ones.
pub(super) fn convert(object: &mut Value) {
    let Some(group) = meta::api_version(object).strip_suffix("/v1beta1") else {
        return;
    };
    match (group, meta::kind(object)) {
        (
            "admissionregistration.k8s.io",
            "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration",
        ) => {
            set::items(object, "webhooks").for_each(webhook);
        }
        ("apps", "Deployment") => set::absent(set::object(object, "spec"), "revisionHistoryLimit", 2),
        ("apps", "StatefulSet") => update_on_delete(set::object(object, "spec")),
        ("discovery.k8s.io", "EndpointSlice") => set::items(object, "endpoints").for_each(endpoint),
        ("extensions", "DaemonSet") => daemon_set(object),
        ("extensions", "Deployment") => extensions_deployment(set::object(object, "spec")),
        ("extensions" | "networking.k8s.io", "Ingress") => ingress(set::object(object, "spec")),
        ("policy", "PodDisruptionBudget") => budget(set::object(object, "spec")),
        _ => {}
    }
}

fn update_on_delete(spec: &mut Value) {
    set::zero(set::object(spec, "updateStrategy"), "type", "OnDelete");
}

/// The pods carry the template's generation in a label, so it must not start again.
fn daemon_set(object: &mut Value) {
    let spec = set::object(object, "spec");
    update_on_delete(spec);
    if let Some(generation) = spec["templateGeneration"].as_i64() {
        crate::apps::daemon_set::set_template_generation(object, generation);
    }
}

/// It keeps all revisions and has no deadline.
fn extensions_deployment(spec: &mut Value) {
    set::absent(spec, "revisionHistoryLimit", i32::MAX);
    set::absent(spec, "progressDeadlineSeconds", i32::MAX);
    let strategy = set::object(spec, "strategy");
    if strategy["type"] != "Recreate" {
        let rolling = set::object(strategy, "rollingUpdate");
        set::absent(rolling, "maxUnavailable", 1);
        set::absent(rolling, "maxSurge", 1);
    }
}

/// In protobuf, `topology` has the number of `deprecatedTopology`.
fn endpoint(endpoint: &mut Value) {
    let found = set::remove(endpoint, "topology").or_else(|| set::remove(endpoint, "deprecatedTopology"));
    let Some(Value::Object(mut topology)) = found else {
        return;
    };
    if let Some(zone) = topology.remove(ZONE) {
        set::put(endpoint, "zone", zone);
    }
    if topology.get(HOSTNAME) == endpoint.get("nodeName") {
        topology.remove(HOSTNAME);
    }
    if !topology.is_empty() {
        set::put(endpoint, "deprecatedTopology", topology);
    }
}

fn ingress(spec: &mut Value) {
    if let Some(mut default) = set::remove(spec, "backend") {
        backend(&mut default);
        set::put(spec, "defaultBackend", default);
    }
    for http in set::items(spec, "rules").filter_map(|rule| set::some(rule, "http")) {
        for path in set::items(http, "paths") {
            set::absent(path, "pathType", "ImplementationSpecific");
            backend(set::object(path, "backend"));
        }
    }
}

fn backend(backend: &mut Value) {
    let Some(name) = set::remove(backend, "serviceName").filter(|name| !set::is_zero(name)) else {
        return;
    };
    let port = match &backend["servicePort"] {
        Value::String(port) => json!({"name": port}),
        number => json!({"number": number}),
    };
    set::put(backend, "service", json!({"name": name, "port": port}));
}

fn webhook(webhook: &mut Value) {
    set::absent(webhook, "failurePolicy", "Ignore");
    set::absent(webhook, "matchPolicy", "Exact");
    set::absent(webhook, "sideEffects", "Unknown");
    set::absent(webhook, "timeoutSeconds", 30);
    set::zero(webhook, "admissionReviewVersions", vec!["v1beta1"]);
}

/// An empty selector meant no pods, and now means all.
fn budget(spec: &mut Value) {
    if spec["selector"] == json!({}) {
        set::put(spec, "selector", policy::selector_of_no_pods());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(group: &str, kind: &str, mut object: Value) -> Value {
        object["apiVersion"] = format!("{group}/v1beta1").into();
        object["kind"] = kind.into();
        crate::retired::convert(&mut object);
        object
    }

    #[test]
    fn keeps_the_defaults_of_the_stored_version() {
        let spec = |group: &str, kind: &str| converted(group, kind, json!({}))["spec"].take();
        assert_eq!(spec("apps", "StatefulSet")["updateStrategy"]["type"], "OnDelete");
        assert_eq!(
            spec("extensions", "DaemonSet")["updateStrategy"]["type"],
            "OnDelete"
        );
        assert_eq!(spec("apps", "Deployment")["revisionHistoryLimit"], 2);
        assert_eq!(spec("extensions", "Deployment")["revisionHistoryLimit"], i32::MAX);
        let hooks = json!({"webhooks": [{"failurePolicy": "Fail"}]});
        let hooks = converted(
            "admissionregistration.k8s.io",
            "MutatingWebhookConfiguration",
            hooks,
        );
        let expected = json!({"failurePolicy": "Fail", "matchPolicy": "Exact", "sideEffects": "Unknown",
            "timeoutSeconds": 30, "admissionReviewVersions": ["v1beta1"]});
        assert_eq!(hooks["webhooks"][0], expected);
    }

    #[test]
    fn leaves_custom_resources_alone() {
        assert!(converted("example.com", "Deployment", json!({}))["spec"].is_null());
    }

    #[test]
    fn moves_renamed_fields() {
        let daemons = converted(
            "extensions",
            "DaemonSet",
            json!({"spec": {"templateGeneration": 3}}),
        );
        assert_eq!(
            daemons["metadata"]["annotations"]["deprecated.daemonset.template.generation"],
            "3"
        );
        let ingress = json!({"spec": {"backend": {"serviceName": "a", "servicePort": "http"}}});
        assert_eq!(
            converted("extensions", "Ingress", ingress)["spec"]["defaultBackend"]["service"],
            json!({"name": "a", "port": {"name": "http"}})
        );
        for field in ["topology", "deprecatedTopology"] {
            let slice = json!({"endpoints": [{"nodeName": "n", field: {HOSTNAME: "n", ZONE: "z"}}]});
            assert_eq!(
                converted("discovery.k8s.io", "EndpointSlice", slice)["endpoints"][0],
                json!({"nodeName": "n", "zone": "z"})
            );
        }
    }
}
