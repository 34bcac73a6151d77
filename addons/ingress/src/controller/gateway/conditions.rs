//! Builds conditions, and the write of a status that has changed.

use jiff::Timestamp;
use keelson_controller::{Action, Target, Verb};
use kube::Resource;
use serde_json::{Value, json};

use crate::gateway::objects::{GROUP, Kind, Object};
use crate::gateway::problem::Problem;
use crate::routing::configuration::CONTROLLER;

pub const ACCEPTED: &str = "Accepted";
pub const PROGRAMMED: &str = "Programmed";
pub const RESOLVED_REFS: &str = "ResolvedRefs";

#[derive(Clone)]
pub struct Condition {
    pub type_: &'static str,
    pub is_true: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Condition {
    pub fn new(type_: &'static str, is_true: bool, Problem { reason, message }: Problem) -> Self {
        Self {
            type_,
            is_true,
            reason,
            message,
        }
    }

    /// Without a problem it is true, and its reason is its type.
    pub fn unless(type_: &'static str, problem: Option<Problem>) -> Self {
        Self::new(
            type_,
            problem.is_none(),
            problem.unwrap_or_else(|| Problem::new(type_, "")),
        )
    }

    /// Warns in the message of a true condition.
    pub fn remark(mut self, remark: Option<&str>) -> Self {
        if let Some(remark) = remark.filter(|_| self.is_true && self.message.is_empty()) {
            remark.clone_into(&mut self.message);
        }
        self
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn write(verb: Verb, kind: Kind, object: &Object, body: Value) -> Action {
    let target = Target {
        group: GROUP.to_owned(),
        version: Object::version(&kind).into(),
        kind: kind.name().to_owned(),
        resource: Object::plural(&kind).into(),
        namespace: object.namespace().to_owned(),
        name: object.name().to_owned(),
        subresource: None,
    };
    Action {
        verb,
        target,
        body,
        uid: object.uid().to_owned(),
        guard: None,
        on_success: None,
        on_failure: None,
        tolerated: &[],
    }
}

/// The status of the cached version of an object.
pub struct Status<'a> {
    kind: Kind,
    object: &'a Object,
    pub current: Value,
    now: Timestamp,
}

impl<'a> Status<'a> {
    pub fn of(kind: Kind, object: &'a Object, now: Timestamp) -> Self {
        Self {
            kind,
            object,
            current: object.status.parse(),
            now,
        }
    }

    /// `holder` has the present conditions. Their times stay, and so do those that other programs added under their domains.
    pub fn conditions(&self, holder: &Value, conditions: &[Condition]) -> Value {
        let previous = || items(&holder["conditions"]);
        let render = |condition: &Condition| {
            let status = if condition.is_true { "True" } else { "False" };
            let unchanged = previous().find(|old| old["type"] == condition.type_ && old["status"] == status);
            json!({
                "type": condition.type_, "status": status, "reason": condition.reason, "message": condition.message,
                "observedGeneration": self.object.metadata.generation,
                "lastTransitionTime": unchanged.map_or_else(|| format!("{:.0}", self.now).into(),
                    |old| old["lastTransitionTime"].clone()),
            })
        };
        let foreign = previous().filter(|old| old["type"].as_str().is_some_and(|name| name.contains('/')));
        conditions.iter().map(render).chain(foreign.cloned()).collect()
    }

    /// Sets the fields that `wanted` has. After a conflict, the watch brings the newer version.
    pub fn patch(&self, wanted: Value) -> Option<Action> {
        let is_same = |(field, value): (&String, &Value)| {
            *value == self.current[field] || *value == json!([]) && self.current[field].is_null()
        };
        if wanted.as_object()?.iter().all(is_same) {
            return None;
        }
        let body =
            json!({"metadata": {"resourceVersion": self.object.metadata.resource_version}, "status": wanted});
        Some(
            write(Verb::MergePatch, self.kind, self.object, body)
                .to_subresource("status")
                .tolerating(&[404, 409]),
        )
    }

    /// Replaces our entries in a list that several controllers share. Entries keep their places, so that controllers do not
    /// keep reordering them.
    pub fn patch_entries(
        &self,
        (list, key, length_max): (&str, &str, usize),
        mut ours: Vec<(Value, Vec<Condition>)>,
    ) -> Option<Action> {
        let render = |old: &Value, (reference, conditions): (Value, Vec<Condition>)| {
            json!({key: reference,
                "controllerName": CONTROLLER, "conditions": self.conditions(old, &conditions)})
        };
        let mut entries = Vec::new();
        for old in items(&self.current[list]) {
            if old["controllerName"] != CONTROLLER {
                entries.push(old.clone());
            } else if let Some(position) = ours.iter().position(|(reference, _)| *reference == old[key]) {
                entries.push(render(old, ours.remove(position)));
            }
        }
        entries.extend(ours.into_iter().map(|entry| render(&Value::Null, entry)));
        entries.truncate(length_max);
        self.patch(json!({list: entries}))
    }
}
