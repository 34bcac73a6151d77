//! Compares the last posted node status with the API server's copy. Pure.
//!
//! The controller manager marks an unresponsive node Unknown; the kubelet must notice that and post again at once.

use crate::rules::version;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use std::time::{Duration, Instant};

/// The last status that was posted.
pub struct Posted {
    status: NodeStatus,
    /// The server's form of it.
    stored: NodeStatus,
    /// Of the object the post made.
    version: u64,
    at: Instant,
}

impl Posted {
    /// `answer` is what the server made of `status`.
    pub fn new(status: NodeStatus, answer: &Node) -> Self {
        Posted {
            status,
            stored: answer.status.clone().unwrap_or_default(),
            version: version::of(&answer.metadata),
            at: Instant::now(),
        }
    }

    pub fn age(&self) -> Duration {
        self.at.elapsed()
    }

    /// Whether the server has lost fields of the post, as after a restore. A restored Node can have any version, so a watch
    /// that lags gives the same answer, which costs one more post.
    pub(crate) fn is_lost(&self, seen: &NodeStatus) -> bool {
        let states = |status: &NodeStatus| {
            let conditions = status.conditions.iter().flatten();
            Vec::from_iter(conditions.map(|condition| condition.status.clone()))
        };
        seen.addresses != self.stored.addresses
            || seen.allocatable != self.stored.allocatable
            || seen.daemon_endpoints != self.stored.daemon_endpoints
            || seen.node_info != self.stored.node_info
            || seen.volumes_in_use != self.stored.volumes_in_use
            || states(seen) != states(&self.stored)
    }

    /// The last posted status, with later changes to its conditions by other writers.
    pub fn basis(&self, seen: Option<&Node>) -> NodeStatus {
        let mut basis = self.status.clone();
        // The watch lags behind the answer to a post.
        let newer = seen.filter(|node| version::of(&node.metadata) > self.version);
        if let Some(status) = newer.and_then(|node| node.status.as_ref()) {
            basis.conditions.clone_from(&status.conditions);
        }
        basis
    }
}

/// Whether the node was marked unresponsive.
pub fn is_given_up(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions
        .into_iter()
        .flatten()
        .any(|c| c.type_ == "Ready" && c.status == "Unknown")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::node::conditions::Health;
    use crate::rules::node::object::{self, Facts};
    use jiff::Timestamp;

    fn node(version: &str, status: NodeStatus) -> Node {
        let mut node = Node::default();
        node.metadata.resource_version = Some(version.into());
        node.status = Some(status);
        node
    }

    fn render(old: &NodeStatus) -> (NodeStatus, Vec<&'static str>) {
        let now = Timestamp::from_second(9).unwrap();
        object::status(
            old,
            &Facts::default(),
            &Health::default(),
            &[],
            &Default::default(),
            now,
        )
    }

    #[test]
    fn reposts_status_after_being_marked_unknown() {
        let (status, _) = render(&NodeStatus::default());
        let own = node("7", status.clone());
        let posted = Posted::new(status.clone(), &own);
        let tells = |seen: &Node| {
            let basis = posted.basis(Some(seen));
            let (next, events) = render(&basis);
            (object::differs(&basis, &next), events)
        };
        assert_eq!((tells(&own), is_given_up(&own)), ((false, vec![]), false));

        let mut silent = status;
        for condition in silent.conditions.iter_mut().flatten() {
            condition.status = "Unknown".into();
        }
        let given_up = node("10", silent.clone());
        let (differs, events) = tells(&given_up);
        assert!(differs && events.contains(&"NodeReady") && is_given_up(&given_up));
        // A version older than the last post is ignored.
        assert_eq!(tells(&node("6", silent)), (false, vec![]));
    }

    #[test]
    fn notices_a_restored_status() {
        let (status, _) = render(&NodeStatus::default());
        let posted = Posted::new(status.clone(), &node("7", status.clone()));
        let is_lost = |change: fn(&mut NodeStatus)| {
            let mut seen = status.clone();
            change(&mut seen);
            posted.is_lost(&seen)
        };
        assert!(is_lost(|seen| seen.addresses = None));
        assert!(is_lost(|seen| seen.node_info = None));
        assert!(is_lost(|seen| seen.volumes_in_use = Some(vec!["old".into()])));
        assert!(is_lost(
            |seen| seen.conditions.as_mut().unwrap()[0].status = "Unknown".into()
        ));
        assert!(!is_lost(|seen| seen.volumes_attached = Some(Vec::new())));
    }
}
