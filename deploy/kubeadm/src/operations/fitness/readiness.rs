//! Which nodes were up when a change began. None of them may stop being ready, even for a moment.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use tokio::time::timeout;

use super::ROUND_LIMIT;
use crate::operations::status::verdict::Observations;

/// A kubelet renews its Lease every 10 s. A Node stays ready for much longer after its machine has stopped.
const HEARTBEAT_AGE_MAX: SignedDuration = SignedDuration::from_secs(20);
const STEADY_AGE_MIN: SignedDuration = SignedDuration::from_secs(120);
/// How many nodes an error names.
const NAMED_MAX: usize = 5;

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("these nodes were ready when the change began, but have not stayed so: {0}")]
pub(crate) struct WentDown(String);

/// When each node became ready. The time differs after any gap, so no gap needs to be seen.
#[derive(Clone, Default)]
pub(crate) struct Readiness(BTreeMap<String, Option<Timestamp>>);

impl Readiness {
    /// Leaves out the nodes that have only just become ready. The change may be the cure for their flapping.
    pub(crate) fn of_steady_nodes(seen: &Observations) -> Self {
        let mut all = Self::of(seen);
        all.0
            .retain(|_, since| since.is_none_or(|time| seen.now.duration_since(time) >= STEADY_AGE_MIN));
        all
    }

    pub(crate) fn of(seen: &Observations) -> Self {
        let is_silent = |name: &str| {
            let lease = seen.heartbeats.get(name);
            let renewed = lease.and_then(|lease| lease.spec.as_ref()?.renew_time.as_ref());
            renewed.is_some_and(|time| seen.now.duration_since(time.0) > HEARTBEAT_AGE_MAX)
        };
        let ready = seen
            .nodes
            .iter()
            .filter_map(|node| Some((node.name_any(), ready_since(node)?)));
        Self(ready.filter(|(name, _)| !is_silent(name)).collect())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(crate) fn forget(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Watches a node from its current state on, as after the restart of its kubelet.
    pub(crate) fn restart(&mut self, node: &Node) {
        if let Some((known, since)) = self.0.get_mut(&node.name_any()).zip(ready_since(node)) {
            *known = since;
        }
    }

    /// A Node that someone has deleted does not count.
    pub(crate) fn compare(&self, nodes: &[Node]) -> Result<(), WentDown> {
        let has_left = |node: &&Node| {
            let before = self.0.get(&node.name_any());
            before.is_some_and(|since| ready_since(node) != Some(*since))
        };
        let names = Vec::from_iter(
            nodes
                .iter()
                .filter(has_left)
                .take(NAMED_MAX)
                .map(ResourceExt::name_any),
        );
        match names.is_empty() {
            true => Ok(()),
            false => Err(WentDown(names.join(", "))),
        }
    }
}

pub(crate) async fn list_nodes(client: &Client) -> anyhow::Result<Vec<Node>> {
    let (nodes, all) = (Api::<Node>::all(client.clone()), ListParams::default());
    Ok(timeout(ROUND_LIMIT, nodes.list(&all)).await??.items)
}

/// `None` if the node is not ready.
fn ready_since(node: &Node) -> Option<Option<Timestamp>> {
    let all = node.status.as_ref()?.conditions.as_ref()?;
    let ready = all
        .iter()
        .find(|one| one.type_ == "Ready" && one.status == "True")?;
    Some(ready.last_transition_time.as_ref().map(|time| time.0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(status: &str, minute: u8) -> Node {
        let time = format!("1970-01-01T00:{minute:02}:00Z");
        let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": time});
        serde_json::from_value(json!({"metadata": {"name": "one"}, "status": {"conditions": [ready]}}))
            .unwrap()
    }

    fn seen(node: Node) -> Observations {
        Observations {
            nodes: vec![node],
            ..Observations::default()
        }
    }

    #[test]
    fn gap_counts_even_if_the_node_is_ready_again() {
        let mut before = Readiness::of(&seen(node("True", 1)));
        assert_eq!(before.compare(&[node("True", 1)]), Ok(()));
        assert_eq!(before.compare(&[]), Ok(()));
        for later in [node("Unknown", 2), node("True", 3)] {
            assert_eq!(before.compare(&[later]), Err(WentDown("one".to_owned())));
        }
        before.restart(&node("True", 3));
        assert_eq!(before.compare(&[node("True", 3)]), Ok(()));
    }

    #[test]
    fn node_is_steady_two_minutes_after_it_became_ready() {
        let mut seen = seen(node("True", 1));
        for expected in [false, false, true] {
            seen.now += SignedDuration::from_secs(60);
            assert_eq!(Readiness::of_steady_nodes(&seen).has("one"), expected);
        }
    }

    #[test]
    fn node_that_was_down_before_does_not_count() {
        assert!(!Readiness::of(&seen(node("Unknown", 1))).has("one"));
        let mut stopped = seen(node("True", 0));
        let lease = json!({"metadata": {}, "spec": {"renewTime": "1970-01-01T00:00:00.000000Z"}});
        stopped
            .heartbeats
            .insert("one".to_owned(), serde_json::from_value(lease).unwrap());
        assert!(Readiness::of(&stopped).has("one"));
        stopped.now += SignedDuration::from_secs(30);
        assert!(!Readiness::of(&stopped).has("one"));
    }
}
