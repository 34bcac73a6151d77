//! Slows down forced detaches, and stops them while most nodes fail. Pure.
//!
//! A node that does not answer may still write to its disks. If many do not, the cause is more likely the network or
//! the control plane than the nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use keelson_controller::{Note, Plan};

use crate::clock::time_left;
use crate::controllers::node_lifecycle::ready;

/// The reason of the event that announces a forced detach. Its subject is the node.
pub const FORCED: &str = "ForcedDetach";
/// The time between two nodes. By default, nodes are tainted at the same rate.
const INTERVAL: Duration = Duration::from_secs(10);
/// Nothing is forced while at least this many nodes, and this share of all, are not ready.
const UNREADY_MIN: usize = 3;
const UNREADY_PERCENT: usize = 55;

#[derive(Default)]
pub struct Brake {
    /// When the current interval began, and the node that may lose its volumes in it.
    turn: Option<(Instant, Option<String>)>,
}

impl Brake {
    /// Postpones a plan that forces a detach, unless it is that node's turn.
    pub fn apply(&mut self, plan: &mut Plan, nodes: impl FnOnce() -> Vec<Arc<Node>>, now: Instant) {
        let Some(note) = plan.report.notes.iter_mut().find(|note| note.reason == FORCED) else {
            return;
        };
        let nodes = nodes();
        let unready = nodes.iter().filter(|node| ready(node) != "True").count();
        let pause = if unready >= UNREADY_MIN && unready * 100 >= nodes.len() * UNREADY_PERCENT {
            // The interval that follows gives the remaining nodes time to return too.
            self.turn = Some((now, None));
            report_stop(note, unready, nodes.len());
            INTERVAL
        } else {
            let Some(pause) = self.take_turn(note.object.name.as_ref(), now) else {
                return;
            };
            plan.report.notes.clear();
            pause
        };
        plan.actions.clear();
        plan.again_after(pause);
    }

    /// Returns how long the node has to wait, if at all.
    fn take_turn(&mut self, node: Option<&String>, now: Instant) -> Option<Duration> {
        if let Some((since, holder)) = &self.turn {
            let left = time_left(INTERVAL, *since, now);
            if !left.is_zero() {
                return (holder.as_ref() != node).then_some(left);
            }
        }
        self.turn = Some((now, node.cloned()));
        None
    }
}

fn report_stop(note: &mut Note, unready: usize, all: usize) {
    note.reason = "ForcedDetachStopped";
    note.message = format!(
        "Volumes stay attached, because {unready} of {all} nodes are not ready. If this node is off, taint it {}",
        keelson_rules::taints::OUT_OF_SERVICE
    );
}

#[cfg(test)]
mod tests {
    use super::super::decide::tests::{events, node};
    use super::super::decide::{may_detach, write};
    use super::*;
    use crate::testing::instant;

    /// What becomes of a forced detach from a node, while `unready` of five nodes fail.
    fn force(brake: &mut Brake, name: &str, unready: usize, second: i64) -> (Vec<String>, Option<u64>) {
        let (holder, mut plan) = (node(name, "Unknown", &["v"], &["v"]), Plan::nothing());
        assert!(may_detach(&holder, |_| true, true, None, &mut plan));
        plan.actions.push(write(&holder, Vec::new()));
        let state = |number| if number < unready { "Unknown" } else { "True" };
        let nodes = || (0..5).map(|number| node("n", state(number), &[], &[])).collect();
        brake.apply(&mut plan, nodes, instant(second));
        (events(&plan), plan.retry_after.map(|pause| pause.as_secs()))
    }

    #[test]
    fn forces_the_volumes_of_one_node_in_each_interval() {
        let mut brake = Brake::default();
        assert_eq!(force(&mut brake, "a", 2, 0).0, ["tell a 0", FORCED]);
        assert_eq!(force(&mut brake, "b", 2, 1), (Vec::new(), Some(9)));
        assert_eq!(force(&mut brake, "a", 2, 2).0, ["tell a 0", FORCED]);
        assert_eq!(force(&mut brake, "b", 2, 10).0, ["tell b 0", FORCED]);
    }

    #[test]
    fn forces_nothing_while_most_nodes_fail_nor_right_afterwards() {
        let mut brake = Brake::default();
        assert_eq!(
            force(&mut brake, "a", 3, 0),
            (vec!["ForcedDetachStopped".to_owned()], Some(10))
        );
        assert_eq!(force(&mut brake, "a", 2, 4), (Vec::new(), Some(6)));
        assert_eq!(force(&mut brake, "a", 2, 10).0, ["tell a 0", FORCED]);
    }
}
