//! What a rollout knows about each node, and the order in which nodes take their turn.

use std::collections::BTreeSet;

use anyhow::ensure;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::Error;
use crate::certificates::signed_order;
use crate::model::checks::{self, Checks, Regression};
use crate::model::cluster::ControlNodes;
use crate::model::orders::{ANNOTATION, History, Receipt};
use crate::operations::api;
use crate::operations::status::{Health, Published};

#[derive(Clone, Default)]
pub(crate) struct Member {
    pub name: String,
    pub version: String,
    pub is_control: bool,
    pub is_down: bool,
    pub is_cordoned: bool,
    /// The text of the order annotation, not verified.
    pub order: Option<String>,
    /// The names of the settings that only this node has.
    pub local_settings: String,
    is_ready: bool,
    unhealthy: BTreeSet<String>,
    checks: Checks,
    receipt: Option<Receipt>,
}

impl Member {
    pub(super) fn of(node: &Node, is_control: bool) -> Self {
        let Published { mut report, facts } = Published::of(node).unwrap_or_default();
        report.components.retain(|_, health| *health != Health::Healthy);
        Self {
            name: node.name_any(),
            version: report.version,
            is_control,
            is_down: api::is_silent(node),
            is_cordoned: api::is_cordoned(node),
            order: node.annotations().get(ANNOTATION).cloned(),
            local_settings: facts.local_settings,
            is_ready: api::is_ready(node),
            unhealthy: report.components.into_keys().collect(),
            // A drained node may have run the pods of a replaced add-on.
            checks: facts
                .checks
                .into_iter()
                .filter(|(_, check)| !check.external)
                .collect(),
            receipt: facts.orders,
        }
    }

    pub(super) fn receipt(&self) -> Result<&Receipt, Error> {
        self.receipt
            .as_ref()
            .ok_or_else(|| Error::NoTicket(self.name.clone()))
    }

    pub(super) fn history(&self) -> History {
        self.receipt
            .clone()
            .map(|receipt| receipt.history)
            .unwrap_or_default()
    }

    /// An order without an answer counts too: the node may have accepted it, and its reported ticket may be outdated.
    pub(super) fn is_busy(&self) -> bool {
        let (history, id) = (self.history(), self.order.as_deref().map(signed_order::id));
        history.running || id.is_some_and(|id| !history.has_answered(&id))
    }

    pub(super) fn is_unhealthy_control(&self) -> bool {
        self.is_control && !self.unhealthy.is_empty()
    }

    pub(super) fn require_up(&self) -> Result<(), Error> {
        if self.is_down {
            return Err(Error::Down(self.name.clone()));
        }
        self.receipt().map(drop)
    }

    pub(super) fn require_checks(&self, before: &Self) -> Result<(), Regression> {
        checks::require_no_regression(&before.checks, &self.checks)
    }

    /// Whether an order has failed, or has succeeded and left the node as healthy as it was.
    pub(super) fn has_finished(&self, id: &str, before: &Self) -> bool {
        let history = self.history();
        let has_recovered = (self.is_ready || !before.is_ready)
            && self.unhealthy.is_subset(&before.unhealthy)
            && self.require_checks(before).is_ok();
        !history.running && (history.error.is_some() || (history.has_accepted(id) && has_recovered))
    }
}

/// `own` comes first, then the other control nodes, then the workers.
pub(crate) fn in_order(nodes: &[Node], control: &ControlNodes, own: &str) -> Vec<Member> {
    let is_control = |name: String| name == own || control.contains_key(&name);
    let mut members = Vec::from_iter(
        nodes
            .iter()
            .map(|node| Member::of(node, is_control(node.name_any()))),
    );
    members.sort_by_key(|member| (member.name != own, !member.is_control));
    members
}

/// Each control node is a batch of its own.
pub(super) fn batches(members: &[Member], size: usize) -> impl Iterator<Item = &[Member]> {
    members
        .chunk_by(|a, b| !a.is_control && !b.is_control)
        .flat_map(move |run| run.chunks(size))
}

pub(super) fn require_known(members: &[Member], names: &[String]) -> anyhow::Result<()> {
    for name in names {
        ensure!(
            members.iter().any(|member| member.name == *name),
            "there is no node {name:?}"
        );
    }
    Ok(())
}

/// In the form that flags take.
pub(super) fn names(members: &[Member]) -> String {
    match members {
        [] => "none".to_owned(),
        _ => Vec::from_iter(members.iter().map(|member| member.name.as_str())).join(","),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A member whose receipt has these fields.
    pub(crate) fn member(fields: &Value, kubelet: &str) -> Member {
        let ticket = crate::io::age::Identity::generate().recipient();
        let mut receipt = json!({"ticket": ticket, "platform": {"machine": 62, "format": "Deb"}});
        crate::model::configuration::overlay(&mut receipt, fields);
        let report = json!({"orders": receipt, "components": {"kubelet": kubelet}}).to_string();
        let node = json!({"metadata": {"name": "one", "annotations": {"keelson.io/status": report}}});
        Member::of(&serde_json::from_value(node).unwrap(), false)
    }

    #[test]
    fn control_nodes_go_first_and_alone() {
        let nodes = ["a", "b", "c", "d", "e"]
            .map(|name| serde_json::from_value(json!({"metadata": {"name": name}})).unwrap());
        let control = ["b", "d"]
            .map(|name| (name.to_owned(), "192.0.2.1:6443".parse().unwrap()))
            .into();
        let members = in_order(&nodes, &control, "d");
        assert_eq!(
            Vec::from_iter(batches(&members, 2).map(names)),
            ["d", "b", "a,c", "e"]
        );
    }

    #[test]
    fn success_counts_once_the_node_is_as_healthy_as_before() {
        let finished =
            |fields, before, after| member(&fields, after).has_finished("id", &member(&json!({}), before));
        assert!(finished(json!({"accepted": "id"}), "Healthy", "Healthy"));
        assert!(finished(json!({"accepted": "id"}), "Down", "Down"));
        assert!(finished(
            json!({"accepted": "id", "error": "e"}),
            "Healthy",
            "Down"
        ));
        assert!(!finished(json!({"accepted": "id"}), "Healthy", "Down"));
        assert!(!finished(
            json!({"accepted": "id", "running": true}),
            "Healthy",
            "Healthy"
        ));
        assert!(!finished(json!({"accepted": "earlier"}), "Healthy", "Healthy"));
    }

    #[test]
    fn is_busy_until_it_has_answered_its_order() {
        let is_busy = |fields| {
            Member {
                order: Some("order".into()),
                ..member(&fields, "Healthy")
            }
            .is_busy()
        };
        let id = signed_order::id("order");
        assert!(is_busy(json!({"accepted": "earlier"})) && is_busy(json!({"accepted": id, "running": true})));
        assert!(!is_busy(json!({"accepted": id})) && !is_busy(json!({"refused": [id, "reason"]})));
    }

    #[test]
    fn escapes_and_shortens_a_nodes_error() {
        let error = member(&json!({"error": "\x1b[2J".repeat(1000)}), "Down")
            .history()
            .error
            .unwrap();
        assert!(error.len() <= 600 && !error.contains('\x1b'));
    }
}
