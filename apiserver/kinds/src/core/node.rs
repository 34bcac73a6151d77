//! Node.

use std::collections::HashSet;

use jiff::Timestamp;
use keelson_machinery::field::ErrorType;
use keelson_machinery::{Cursor, FieldErrors, Path, Value, names};

use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::pod::{resources, tolerations};
use crate::strategy::{self, Status};
use crate::{cells, check, equal, obsolete, quantities, set, warnings};

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
const ROLE: &str = "kubernetes.io/role";

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("Status", "The status of the node"),
    cells::text("Roles", "The roles of the node"),
    cells::AGE,
    cells::text("Version", "Kubelet Version reported by the node."),
    cells::wide("Internal-IP", "List of addresses reachable to the node."),
    cells::wide("External-IP", "List of addresses reachable to the node."),
    cells::wide("OS-Image", "OS Image reported by the node from /etc/os-release."),
    cells::wide("Kernel-Version", "Kernel Version reported by the node."),
    cells::wide(
        "Container-Runtime",
        "ContainerRuntime Version reported by the node.",
    ),
];

const FIELDS: &[Name] = &[Name::Borrowed("spec.unschedulable")];

pub struct Node;

impl Kind for Node {
    resource!("", "v1", "nodes");

    fn set_defaults(&self, obj: &mut Value) {
        sync_pod_cidrs(set::object(obj, "spec"));
        let status = set::object(obj, "status");
        quantities::round(status, &["capacity", "allocatable"]);
        if let Some(capacity) = status.get("capacity").cloned() {
            set::absent(status, "allocatable", capacity);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        drop_dynamic_config(obj, &Value::Null);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
        drop_dynamic_config(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        if old.is_none() {
            swap_capacity(&mut e, new);
        }
        let node = Cursor::root(new);
        obsolete::node(&mut e, new, taints);
        // Upstream reports taints under `metadata.taints`.
        taints(
            &mut e,
            &Cursor::at(&new["spec"]["taints"], Path::new("metadata").child("taints")),
        );
        status(&mut e, &node);
        pod_cidrs(&mut e, &node.child("spec").child("podCIDRs"));
        if let Some(old) = old {
            unchanged(&mut e, &node, old);
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&NodeStatus)
    }

    fn selectable_field_names(&self) -> &[Name] {
        FIELDS
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        let mut fields = strategy::metadata_fields(obj, false);
        let unschedulable = obj["spec"]["unschedulable"] == true;
        fields.push((FIELDS[0].clone(), unschedulable.to_string()));
        fields
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let spec = Cursor::root(new).child("spec");
        let mut out = Vec::new();
        for (field, text) in [
            (spec.child("configSource"), "the feature is removed"),
            (
                spec.child("externalID"),
                "this field is deprecated, and is unused by Kubernetes",
            ),
        ] {
            if !field.is_absent() {
                warnings::add(&mut out, &field, text);
            }
        }
        for range in spec.child("podCIDRs").items() {
            warnings::cidr(&mut out, &range);
        }
        out
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let info = &obj["status"]["nodeInfo"];
        let known = |key: &str| match info[key].as_str() {
            Some(text) if !text.is_empty() => text.to_owned(),
            _ => "<unknown>".to_owned(),
        };
        let kernel = match info["architecture"].as_str().unwrap_or("") {
            "" => known("kernelVersion"),
            architecture => format!("{} ({architecture})", known("kernelVersion")),
        };
        vec![
            cells::name(obj),
            status_text(obj).into(),
            roles(obj).into(),
            cells::age(obj, now),
            info["kubeletVersion"].as_str().unwrap_or("").into(),
            address(obj, "InternalIP").into(),
            address(obj, "ExternalIP").into(),
            known("osImage").into(),
            kernel.into(),
            known("containerRuntimeVersion").into(),
        ]
    }
}

/// `podCIDR` is the first of `podCIDRs`.
fn sync_pod_cidrs(spec: &mut Value) {
    if !set::is_zero(&spec["podCIDR"]) && spec["podCIDR"] != spec["podCIDRs"][0] {
        set::put(spec, "podCIDRs", vec![spec["podCIDR"].clone()]);
    }
    if let Some(first) = spec["podCIDRs"].get(0).cloned() {
        set::put(spec, "podCIDR", first);
    }
}

fn status_text(node: &Value) -> String {
    let ready = cells::list(&node["status"]["conditions"])
        .iter()
        .find(|c| c["type"] == "Ready");
    let mut text = match ready {
        Some(condition) if condition["status"] == "True" => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    }
    .to_owned();
    if node["spec"]["unschedulable"] == true {
        text.push_str(",SchedulingDisabled");
    }
    text
}

fn roles(node: &Value) -> String {
    let labels = node["metadata"]["labels"].as_object().into_iter().flatten();
    let mut roles: Vec<&str> = labels
        .filter_map(|(key, value)| match key.strip_prefix(ROLE_PREFIX) {
            Some(role) => Some(role),
            None if key == ROLE => value.as_str(),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect();
    roles.sort_unstable();
    roles.dedup();
    cells::or_none(&roles.join(","))
}

fn address(node: &Value, kind: &str) -> String {
    let address = cells::list(&node["status"]["addresses"])
        .iter()
        .find(|address| address["type"] == kind);
    address
        .and_then(|a| a["address"].as_str())
        .unwrap_or("<none>")
        .to_owned()
}

fn taints(e: &mut FieldErrors, list: &Cursor) {
    let mut seen = HashSet::new();
    for taint in list.items() {
        check::label_name(e, &taint.child("key"));
        let value = taint.child("value");
        let messages = names::is_valid_label_value(value.str());
        if !messages.is_empty() {
            check::invalid_str(e, &value, messages.join(";"));
        }
        tolerations::taint_effect(e, &taint.child("effect"));
        let pair = (taint.child("key").str(), taint.child("effect").str());
        if !seen.insert(pair) {
            e.push(
                keelson_machinery::field::ErrorType::Duplicate,
                taint.path(),
                Some(taint.value().clone()),
                "taints must be unique by key and effect pair",
            );
        }
    }
}

fn status(e: &mut FieldErrors, node: &Cursor) {
    let status = node.child("status");
    for list in ["capacity", "allocatable"] {
        let amounts = status.child(list);
        for (name, amount) in amounts.entries() {
            let at = Cursor::at(amount.value(), amounts.path().child(name));
            resources::amount(e, &at, name);
        }
    }

    features(e, &status.child("declaredFeatures"));
}

fn pod_cidrs(e: &mut FieldErrors, list: &Cursor) {
    for cidr in list.items() {
        check::cidr(e, &cidr);
    }
    if list.len() < 2 {
        return;
    }
    let malformed = list
        .items()
        .enumerate()
        .find(|(_, cidr)| check::loose_cidr(cidr.str()).is_none());
    if let Some((index, cidr)) = &malformed {
        let detail = format!(
            "invalid PodCIDRs. failed to check with dual stack with error:invalid CIDR[{index}]: <nil> \
             (invalid CIDR address: {})",
            cidr.str()
        );
        e.push(ErrorType::Internal, list.path(), None, detail);
    }
    let sixes = list.items().filter(|cidr| cidr.str().contains(':')).count();
    if list.len() > 2 || sixes != 1 || malformed.is_some() {
        check::invalid(e, list, "may specify no more than one CIDR for each IP family");
    }
}

fn unchanged(e: &mut FieldErrors, node: &Cursor, old: &Value) {
    let spec = node.child("spec");
    let addresses = node.child("status").child("addresses");
    let mut seen = HashSet::new();
    for address in addresses.items() {
        if !seen.insert(address.value()) {
            e.duplicate(address.path(), address.value().clone());
        }
    }
    let had = |key: &str| !set::is_zero(&old["spec"][key]);
    for key in ["podCIDRs", "providerID"] {
        let now = spec.child(key);
        if had(key) && !equal::same(now.value(), &old["spec"][key]) {
            let what = if key == "podCIDRs" { "podCIDR" } else { key };
            let detail = format!("node updates may not change {what} except from \"\" to valid");
            e.forbidden(now.path(), detail);
        }
    }
    let source = spec.child("configSource");
    if !source.is_absent() {
        config_source(e, &source, true);
    }
    for key in ["assigned", "active", "lastKnownGood"] {
        let source = node.child("status").child("config").child(key);
        if !source.is_absent() {
            config_source(e, &source, false);
        }
    }
    let external = spec.child("externalID");
    if external.str() != old["spec"]["externalID"].as_str().unwrap_or("") {
        e.forbidden(external.path(), "may not be updated");
    }
}

/// Where a kubelet's configuration came from, when the API could tell it; kept for old clients.
fn config_source(e: &mut FieldErrors, c: &Cursor, wished: bool) {
    let map = c.child("configMap");
    if map.is_absent() {
        check::invalid(e, c, "exactly one reference subfield must be non-nil");
        return;
    }
    for key in ["uid", "resourceVersion"] {
        let field = map.child(key);
        match (wished, field.str().is_empty()) {
            (true, false) => e.forbidden(field.path(), format!("{key} must not be set in spec")),
            (false, true) => e.required(field.path(), ""),
            _ => {}
        }
    }
    check::required_name(e, &map.child("namespace"), names::is_dns1123_label);
    check::required_name(e, &map.child("name"), names::is_dns1123_subdomain);
    check::required_name(e, &map.child("kubeletConfigKey"), names::is_config_map_key);
}

/// Features are named once each, in order.
fn features(e: &mut FieldErrors, list: &Cursor) {
    const NAME_MAX: usize = 253;
    let mut before = "";
    for feature in list.items() {
        let name = feature.str();
        if name.len() > NAME_MAX {
            let detail = format!("invalid feature name {name:?}: must be no more than {NAME_MAX} characters");
            check::invalid_str(e, &feature, detail);
        } else if !is_feature_name(name) {
            let detail = format!(
                "invalid feature name {name:?}: must start with an UpperCamelCase segment, with subsequent segments \
                 separated by '/' (e.g., MyFeature or MyFeature/mySubFeature), and contain only \
                 alphanumeric characters and slashes"
            );
            check::invalid_str(e, &feature, detail);
        }
        if !before.is_empty() && before == name {
            e.duplicate(feature.path(), name);
        } else if before > name {
            check::invalid_str(e, &feature, "list must be sorted alphabetically");
        }
        before = name;
    }
}

fn is_feature_name(name: &str) -> bool {
    let word = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric());
    name.starts_with(|letter: char| letter.is_ascii_uppercase()) && name.split('/').all(word)
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, old, e| {
        let node = Cursor::root(new);
        status(e, &node);
        unchanged(e, &node, old);
    },
};

/// Dynamic kubelet configuration was removed; only nodes that have its fields keep them.
fn drop_dynamic_config(new: &mut Value, old: &Value) {
    for (part, field) in [("spec", "configSource"), ("status", "config")] {
        if old[part][field].is_null() {
            set::remove(set::object(new, part), field);
        }
    }
}

struct NodeStatus;

impl Subresource for NodeStatus {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        STATUS.prepare_update(new, old);
        drop_dynamic_config(new, old);
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        Subresource::validate(&STATUS, new, old)
    }
}

/// Status updates do not check this. Upstream reports it under `metadata`.
fn swap_capacity(e: &mut FieldErrors, node: &Value) {
    let capacity = node["status"]["nodeInfo"]["swap"]["capacity"].as_i64();
    if let Some(capacity @ ..=0) = capacity {
        e.invalid(
            &Path::new("metadata.nodeSwapStatus.capacity"),
            capacity,
            "must be greater than zero",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::create;
    use serde_json::json;

    #[test]
    fn rows() {
        let node = json!({
            "metadata": {"name": "n1", "labels": {"node-role.kubernetes.io/control-plane": ""},
                "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"unschedulable": true},
            "status": {"conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
                "nodeInfo": {"kubeletVersion": "v1.36.0"}},
        });
        let now: Timestamp = "2026-01-04T00:00:00Z".parse().unwrap();
        let row: Vec<String> = Node
            .cells(&node, now)
            .iter()
            .map(|c| c.as_str().unwrap().to_owned())
            .collect();
        assert_eq!(
            row.join(" "),
            "n1 Ready,SchedulingDisabled control-plane 3d v1.36.0 10.0.0.1 <none> <unknown> <unknown> <unknown>"
        );
    }

    #[test]
    fn taints_have_an_effect() {
        assert_eq!(
            create(
                &Node,
                json!({"metadata": {"name": "n"}, "spec": {"taints": [{"key": "a", "effect": "Never"}]}})
            ),
            [
                "metadata.taints[0].effect: Unsupported value: \"Never\": supported values: \"NoSchedule\", \
                 \"PreferNoSchedule\", \"NoExecute\"",
            ]
        );
    }
}
