//! Which workers may run the ingress add-on, and so read its TLS keys. Control nodes always run it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use keelson_machinery::labels::{Operator, Selector};
use serde_json::{Value, json};

use super::optional::INGRESS;

/// The key in the add-ons' ConfigMap for the administrator's label selector.
pub const SELECTOR_KEY: &str = "ingress.nodeSelector";
/// The key for the names of the matching Nodes, which the control nodes keep current.
pub const NODES_KEY: &str = "ingress.nodes";

const GROUP: &str = "keelson:ingress";
/// The NodeRestriction admission plugin keeps kubelets from setting labels in these domains.
const PROTECTED_DOMAINS: [&str; 2] = ["node-restriction.kubernetes.io", "node-role.kubernetes.io"];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Placement {
    /// `None`: all workers.
    pub selector: Option<String>,
    pub nodes: Option<BTreeSet<String>>,
}

impl Placement {
    pub fn of(data: &BTreeMap<String, String>) -> Self {
        let names = |list: &String| {
            list.split(',')
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect()
        };
        Self {
            selector: data.get(SELECTOR_KEY).filter(|text| !text.is_empty()).cloned(),
            nodes: data.get(NODES_KEY).map(names),
        }
    }

    /// Whether a worker may run the add-on with this unit name.
    pub fn admits(&self, unit: &str, node: &str) -> bool {
        unit != INGRESS.unit
            || self.selector.is_none()
            || self.nodes.as_ref().is_some_and(|nodes| nodes.contains(node))
    }

    /// If the object grants rights to all ingress nodes, grants them to the chosen ones instead. Returns whether it is
    /// such a binding. Users are bound one by one, so that the limit also holds for certificates issued earlier.
    pub fn limit(&self, object: &mut Value) -> bool {
        let is_binding = object["subjects"] == json!([{"kind": "Group", "name": GROUP}]);
        if is_binding && self.selector.is_some() {
            let workers = self.nodes.iter().flatten().map(|node| format!("{GROUP}:{node}"));
            let users = std::iter::once(GROUP.to_owned()).chain(workers);
            object["subjects"] = users.map(|name| json!({"kind": "User", "name": name})).collect();
        }
        is_binding
    }
}

/// Refuses a selector that a kubelet could make its own Node match. An empty one selects all workers.
pub fn check_selector(text: &str) -> anyhow::Result<()> {
    let selector = Selector::parse(text).map_err(anyhow::Error::msg)?;
    ensure!(
        text.is_empty() || !selector.is_everything(),
        "the selector names no label"
    );
    for requirement in selector.requirements().unwrap_or_default() {
        let key = &requirement.key;
        ensure!(
            key.split_once('/')
                .is_some_and(|(domain, _)| PROTECTED_DOMAINS.contains(&domain)),
            "a kubelet may be able to set the label {key}: use one that starts with {}/",
            PROTECTED_DOMAINS.join("/ or ")
        );
        ensure!(
            matches!(
                requirement.operator,
                Operator::In | Operator::Equals | Operator::DoubleEquals | Operator::Exists
            ),
            "the selector must require the label {key}, or every new node would match"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_required_labels_that_kubelets_cannot_set() {
        for text in [
            "",
            "node-role.kubernetes.io/edge",
            "node-restriction.kubernetes.io/zone in (a,b)",
        ] {
            check_selector(text).unwrap();
        }
        for text in [
            " ",
            "=",
            "edge=true",
            "kubernetes.io/hostname=a",
            "!node-role.kubernetes.io/edge",
            "node-restriction.kubernetes.io/edge!=no",
            "node-role.kubernetes.io/edge,disk=ssd",
        ] {
            assert!(check_selector(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_group_binding_of_the_manifest_is_limited() {
        let placement =
            Placement::of(&[(SELECTOR_KEY.into(), "x".into()), (NODES_KEY.into(), "a".into())].into());
        let mut objects = keelson_machinery::yaml::documents(INGRESS.manifest.as_bytes()).unwrap();
        for object in &mut objects {
            placement.limit(object);
        }
        let subjects = json!(Vec::from_iter(objects.iter().map(|object| &object["subjects"]))).to_string();
        assert!(
            subjects.contains("keelson:ingress:a") && !subjects.contains("Group"),
            "{subjects}"
        );
        assert!(placement.admits(INGRESS.unit, "a") && !placement.admits(INGRESS.unit, "b"));
        assert!(placement.admits("keelson-logs", "b"));
    }
}
