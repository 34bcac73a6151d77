//! The last seen versions of the API objects that kubeadm owns, from which deleted ones are restored.
//!
//! Only what has existed returns, and as it last was. This respects skipped phases, adoptions and operators' edits.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// With the value `false`, an object is not restored.
pub const ANNOTATION: &str = "keelson.io/restore";
/// The keys of `kubeadm-config` and `kubelet-config` that no command removes.
const DOCUMENTS: [(&str, &str); 3] = [
    ("kubeadm-config", "ClusterConfiguration"),
    ("kubeadm-config", "KeelsonConfiguration"),
    ("kubelet-config", "kubelet"),
];
pub const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";
pub const NO_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The objects of one kind in one namespace, by name.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(transparent)]
pub struct Copies(BTreeMap<String, Value>);

impl Copies {
    /// Keeps what a client may set when it creates the object.
    pub fn remember(&mut self, mut object: Value) {
        let name = name(&object).to_owned();
        if is_exempt(&object) {
            return self.forget(&name);
        }
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.retain(|key, _| ["name", "namespace", "labels", "annotations"].contains(&key.as_str()));
        }
        super::configuration::take(&mut object, "/status");
        self.0.insert(name, object);
    }

    /// The patch that gives a ConfigMap the documents back that it has lost since it was last seen.
    pub fn lost_documents(&self, object: &Value) -> Option<Value> {
        let copy = self.0.get(name(object)).filter(|_| !is_exempt(object))?;
        let lost: BTreeMap<_, _> = DOCUMENTS
            .into_iter()
            .filter(|(map, key)| {
                *map == name(object) && object["data"][key].as_str().is_none_or(str::is_empty)
            })
            .filter_map(|(_, key)| Some((key, copy["data"][key].as_str().filter(|text| !text.is_empty())?)))
            .collect();
        let version = &object["metadata"]["resourceVersion"];
        (!lost.is_empty()).then(|| json!({"metadata": {"resourceVersion": version}, "data": lost}))
    }

    pub fn forget(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The objects to create, if those with these names are missing.
    pub fn of(&self, missing: &BTreeSet<String>) -> Vec<Value> {
        missing
            .iter()
            .filter_map(|name| self.0.get(name))
            .cloned()
            .collect()
    }
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// Whether the operator has asked that the object stays deleted.
pub fn is_exempt(object: &Value) -> bool {
    object["metadata"]["annotations"][ANNOTATION] == "false"
}

/// The labels and taints that mark a Node as a control node.
#[derive(Default, PartialEq, Deserialize, Serialize)]
pub struct Marks {
    uid: Value,
    labels: BTreeMap<String, Value>,
    taints: Vec<Value>,
}

impl Marks {
    pub fn of(node: &Value) -> Self {
        let label = |key: &str| Some((key.to_owned(), node["metadata"]["labels"].get(key)?.clone()));
        Self {
            uid: node["metadata"]["uid"].clone(),
            labels: [CONTROL_PLANE_ROLE, NO_LOAD_BALANCERS]
                .into_iter()
                .filter_map(label)
                .collect(),
            taints: taints(node)
                .filter(|taint| taint["key"] == CONTROL_PLANE_ROLE)
                .cloned()
                .collect(),
        }
    }

    /// The patch for a Node that has lost its role. Operators remove the other marks on purpose, so those return only
    /// to a Node that has registered again.
    pub fn patch(&self, node: &Value) -> Option<Value> {
        let (role, now) = (self.labels.get(CONTROL_PLANE_ROLE)?, Self::of(node));
        if is_exempt(node) || now.labels.contains_key(CONTROL_PLANE_ROLE) {
            return None;
        }
        let version = &node["metadata"]["resourceVersion"];
        let mut patch =
            json!({"metadata": {"resourceVersion": version, "labels": {CONTROL_PLANE_ROLE: role}}});
        if now.uid != self.uid {
            patch["metadata"]["labels"] = json!(self.labels);
            if now.taints.is_empty() {
                patch["spec"]["taints"] = taints(node).chain(&self.taints).cloned().collect();
            }
        }
        Some(patch)
    }
}

fn taints(node: &Value) -> impl Iterator<Item = &Value> {
    node["spec"]["taints"].as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restores_lost_documents_but_not_edited_ones() {
        let map = |data| json!({"metadata": {"name": "kubeadm-config"}, "data": data});
        let mut copies = Copies::default();
        copies.remember(map(
            json!({"ClusterConfiguration": "a", "KeelsonConfiguration": "b", "own": "c"}),
        ));
        let patch = copies.lost_documents(&map(json!({"ClusterConfiguration": "edited"})));
        assert_eq!(patch.unwrap()["data"], json!({"KeelsonConfiguration": "b"}));
    }

    #[test]
    fn restores_only_the_last_version_of_what_has_existed() {
        let mut copies = Copies::default();
        for object in [
            json!({"metadata": {"name": "edited"}, "data": 1}),
            json!({"metadata": {"name": "edited", "uid": "u", "finalizers": ["f"]}, "data": 2, "status": {}}),
            json!({"metadata": {"name": "present"}}),
            json!({"metadata": {"name": "exempt"}}),
            json!({"metadata": {"name": "exempt", "annotations": {ANNOTATION: "false"}}}),
        ] {
            copies.remember(object);
        }
        let missing = ["edited", "exempt", "skipped"].map(str::to_owned).into();
        assert_eq!(
            copies.of(&missing),
            [json!({"metadata": {"name": "edited"}, "data": 2})]
        );
    }

    #[test]
    fn restores_the_taint_only_on_a_new_node() {
        let node = |uid: &str, key: &str| {
            let metadata = json!({"uid": uid, "labels": {key: ""}});
            json!({"metadata": metadata, "spec": {"taints": [{"key": key}]}})
        };
        let marks = Marks::of(&node("old", CONTROL_PLANE_ROLE));
        let [same, new] = ["old", "new"].map(|uid| marks.patch(&node(uid, "other")).unwrap());
        assert_eq!(same["metadata"]["labels"], json!({CONTROL_PLANE_ROLE: ""}));
        assert_eq!(same.get("spec"), None);
        assert_eq!(
            new["spec"]["taints"],
            json!([{"key": "other"}, {"key": CONTROL_PLANE_ROLE}])
        );
        assert_eq!(marks.patch(&node("new", CONTROL_PLANE_ROLE)), None);
        assert_eq!(
            Marks::of(&node("old", "other")).patch(&node("new", "other")),
            None
        );
    }
}
