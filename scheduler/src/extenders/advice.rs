//! Interprets the responses of extenders.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::preemption::Proposal;

/// Extenders score from 0 to 10, plugins from 0 to 100.
const SCORE_SCALE: i64 = 10;

/// What the extenders said about the nodes that passed the filter plugins.
#[derive(Debug, Default)]
pub struct Advice {
    /// Reasons by node name.
    pub rejected: HashMap<Box<str>, String>,
    /// Weighted scores by node name.
    pub scores: HashMap<Box<str>, i64>,
}

/// What the extenders said about preemption. `Advice` is a released type and cannot gain a field.
#[derive(Debug, Default)]
pub(crate) struct PreemptionAdvice {
    /// The rejected nodes in `FailedNodes`, which may pass once their victims are gone.
    pub resolvable: HashSet<Box<str>>,
    /// The only candidates that may be chosen, if an extender reviews them.
    pub approved: Option<Proposal>,
}

/// A field of a response. Like Go's decoder, this ignores the case of names.
pub(super) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields
        .find(|(own, _)| own.eq_ignore_ascii_case(name))
        .map_or(&Value::Null, |(_, value)| value)
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Advice {
    /// Moves the nodes that an `ExtenderFilterResult` does not list from `nodes` to `rejected`.
    pub(super) fn apply_filter(
        &mut self,
        result: &Value,
        nodes: &mut Vec<Box<str>>,
        preemption: &mut PreemptionAdvice,
    ) {
        let objects = items(field(field(result, "Nodes"), "items")).map(|node| &node["metadata"]["name"]);
        let passed: HashSet<&str> = items(field(result, "NodeNames"))
            .chain(objects)
            .filter_map(Value::as_str)
            .collect();
        for node in nodes.extract_if(.., |node| !passed.contains(&**node)) {
            let [unresolvable, failed] = ["FailedAndUnresolvableNodes", "FailedNodes"]
                .map(|list| field(result, list)[&*node].as_str());
            if unresolvable.is_none() && failed.is_some() {
                preemption.resolvable.insert(node.clone());
            }
            let reason = unresolvable.or(failed);
            self.rejected.insert(
                node,
                reason
                    .unwrap_or("node(s) were rejected by an extender")
                    .to_owned(),
            );
        }
    }

    /// Adds a `HostPriorityList`.
    pub(super) fn add_scores(&mut self, list: &Value, weight: i64) {
        for entry in items(list) {
            if let (Some(node), Some(score)) = (field(entry, "Host").as_str(), field(entry, "Score").as_i64())
            {
                let total = self.scores.entry(node.into()).or_default();
                *total = total.saturating_add(score.saturating_mul(weight).saturating_mul(SCORE_SCALE));
            }
        }
    }
}
