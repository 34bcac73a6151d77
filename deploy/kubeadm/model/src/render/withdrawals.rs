//! Decides how an owned API object is written, so that what an operator has withdrawn stays withdrawn.
//!
//! A deletion is remembered in a ConfigMap. An edit is recognized from an annotation on the role or binding.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::rbac;
use crate::model::owned::name;

/// Its keys name the objects that kubeadm does not create again.
pub const CONFIG_MAP: &str = "keelson-never-restored";
/// The field manager of writes that keep an operator's edits.
pub const MANAGER: &str = "keelson-agent";
/// The field manager of writes that replace a whole list, as all of an earlier release's do.
const REPLACING_MANAGER: &str = "kubeadm";
/// The subjects or rules that kubeadm asked for when it last wrote the object.
const GRANTED: &str = "keelson.io/granted";
/// Deleting these is the usual way to revoke `admin.conf`, and to turn off the approval of new nodes and anonymous
/// discovery. They need no annotation to stay deleted.
const SWITCHES: [&str; 3] = [
    "kubeadm:cluster-admins",
    "kubeadm:node-autoapprove-bootstrap",
    "kubeadm:bootstrap-signer-clusterinfo",
];

/// What to do about one object.
#[derive(Debug, PartialEq)]
pub enum Write {
    /// The operator has deleted it, or has bound its name to another role.
    Nothing,
    Create(Value),
    /// A merge patch.
    Patch(Value),
}

pub fn is_switch(object: &Value) -> bool {
    SWITCHES.contains(&name(object))
}

/// The object's key in [`CONFIG_MAP`], where colons are not allowed.
pub fn key(object: &Value) -> String {
    let metadata = &object["metadata"];
    let parts = [&object["kind"], &metadata["namespace"], &metadata["name"]];
    Vec::from_iter(parts.into_iter().filter_map(Value::as_str))
        .join(".")
        .replace(':', "_")
}

/// The rights of administrators and joining machines. Every release and upstream's kubeadm create the same ones, so
/// any difference is an operator's work, even in a cluster that has no records yet.
pub fn entry_rules() -> Vec<Value> {
    [vec![rbac::admins()], rbac::bootstrap_rules()].concat()
}

/// `never_restored` has the keys of [`CONFIG_MAP`].
pub fn plan(wanted: &Value, found: Option<&Value>, never_restored: &BTreeSet<String>) -> Write {
    let mut object = wanted.clone();
    let list = ["subjects", "rules"]
        .into_iter()
        .find(|field| wanted[*field].is_array());
    if let Some(field) = list {
        object["metadata"]["annotations"][GRANTED] = wanted[field].to_string().into();
    }
    let Some(found) = found else {
        return match never_restored.contains(&key(wanted)) {
            true => Write::Nothing,
            false => Write::Create(object),
        };
    };
    if found["roleRef"]["name"] != wanted["roleRef"]["name"] {
        return Write::Nothing;
    }
    if let Some(field) = list {
        let granted = last_granted(wanted, found, field);
        object[field] = json!(merge(&granted, items(&found[field]), items(&wanted[field])));
        object["metadata"]["resourceVersion"] = found["metadata"]["resourceVersion"].clone();
    }
    Write::Patch(object)
}

fn last_granted(wanted: &Value, found: &Value, field: &str) -> Vec<Value> {
    // Earlier releases emptied only the bindings that follow a setting.
    let is_emptied = items(&found[field]).is_empty() && name(wanted) != rbac::NETWORK_POLICY;
    // A rollback replaces the list, and leaves the annotation as it was.
    let is_replaced = items(&found["metadata"]["managedFields"]).iter().any(|entry| {
        entry["manager"] == REPLACING_MANAGER && entry["fieldsV1"][format!("f:{field}")].is_object()
    });
    if is_replaced && !is_emptied {
        return items(&found[field]).to_vec();
    }
    let recorded = found["metadata"]["annotations"][GRANTED].as_str();
    if let Some(granted) = recorded.and_then(|text| serde_json::from_str(text).ok()) {
        return granted;
    }
    // Earlier releases recorded nothing.
    let is_edit = is_emptied || entry_rules().iter().any(|rule| key(rule) == key(wanted));
    items(if is_edit { &wanted[field] } else { &found[field] }).to_vec()
}

/// Applies the difference between `granted` and `wanted` to `found`, and leaves the rest of it alone.
fn merge(granted: &[Value], found: &[Value], wanted: &[Value]) -> Vec<Value> {
    let has = |list: &[Value], item: &Value| list.iter().any(|other| is_same(item, other));
    let kept = found
        .iter()
        .filter(|item| has(wanted, item) || !has(granted, item));
    let added = wanted
        .iter()
        .filter(|item| !has(granted, item) && !has(found, item));
    kept.chain(added).cloned().collect()
}

/// The API server fills in a subject's `apiGroup`.
fn is_same(one: &Value, other: &Value) -> bool {
    let agree = |field: &&str| one[*field] == other[*field];
    one == other || one["kind"].is_string() && ["kind", "name", "namespace"].iter().all(agree)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding(name: &str, users: &[&str]) -> Value {
        let subjects = Vec::from_iter(users.iter().map(|user| json!({"kind": "User", "name": user})));
        json!({"kind": "ClusterRoleBinding", "metadata": {"name": name}, "subjects": subjects})
    }

    fn written(wanted: &Value, found: Option<&Value>) -> Value {
        match plan(wanted, found, &BTreeSet::new()) {
            Write::Create(object) | Write::Patch(object) => object,
            Write::Nothing => panic!("nothing is withdrawn"),
        }
    }

    #[test]
    fn does_not_create_a_withdrawn_object() {
        let keys = ["ClusterRoleBinding.kubeadm_cluster-admins".to_owned()].into();
        assert_eq!(plan(&rbac::admins(), None, &keys), Write::Nothing);
        assert!(matches!(plan(&rbac::agents(), None, &keys), Write::Create(_)));
    }

    #[test]
    fn applies_a_releases_changes_and_keeps_the_operators() {
        let mut found = written(&binding("b", &["kept", "removed", "obsolete"]), None);
        found["subjects"] = binding("b", &["kept", "obsolete", "added"])["subjects"].take();
        for _ in 0..2 {
            found = written(&binding("b", &["kept", "removed", "new"]), Some(&found));
            assert_eq!(
                found["subjects"],
                binding("b", &["kept", "added", "new"])["subjects"]
            );
        }
    }

    #[test]
    fn does_not_take_a_rollback_for_a_withdrawal() {
        let wanted = binding("b", &["new"]);
        for (manager, expected) in [("kubeadm", "new"), ("kubectl-edit", "old"), (MANAGER, "old")] {
            let mut found = written(&wanted, None);
            found["subjects"] = binding("b", &["old"])["subjects"].take();
            found["metadata"]["managedFields"] =
                json!([{"manager": manager, "fieldsV1": {"f:subjects": {}}}]);
            let patch = written(&wanted, Some(&found));
            assert_eq!(
                patch["subjects"],
                binding("b", &[expected])["subjects"],
                "{manager}"
            );
        }
    }

    #[test]
    fn leaves_a_binding_to_another_role_alone() {
        let mut found = rbac::admins();
        found["roleRef"]["name"] = "view".into();
        assert_eq!(
            plan(&rbac::admins(), Some(&found), &BTreeSet::new()),
            Write::Nothing
        );
    }

    #[test]
    fn keeps_a_binding_empty_that_an_earlier_agent_has_restored() {
        let mut found = binding("b", &[]);
        found["metadata"]["managedFields"] = json!([{"manager": "kubeadm", "fieldsV1": {"f:subjects": {}}}]);
        assert_eq!(
            written(&binding("b", &["wanted"]), Some(&found))["subjects"],
            json!([])
        );
    }

    #[test]
    fn keeps_a_rule_removed() {
        let [role, _] = rbac::image_rules();
        let mut found = written(&role, None);
        found["rules"].as_array_mut().unwrap().pop();
        assert_eq!(written(&role, Some(&found))["rules"], found["rules"]);
    }

    #[test]
    fn recognizes_withdrawals_from_before_the_annotation() {
        for (name, found, expected) in [
            ("kubeadm:cluster-admins", vec![], vec![]),
            ("kubeadm:cluster-admins", vec!["other"], vec!["other"]),
            ("keelson:ingress", vec![], vec![]),
            ("keelson:ingress", vec!["earlier"], vec!["wanted"]),
            (rbac::NETWORK_POLICY, vec![], vec!["wanted"]),
        ] {
            let patch = written(&binding(name, &["wanted"]), Some(&binding(name, &found)));
            assert_eq!(patch["subjects"], binding(name, &expected)["subjects"], "{name}");
        }
    }
}
