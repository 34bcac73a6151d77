//! TTL controller: tells kubelets, by a node annotation, how long they may cache Secrets and ConfigMaps.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use k8s_openapi::api::core::v1::Node;
use keelson_client::Key;
use keelson_controller::{Action, Plan, Queue, Verb};
use serde_json::json;

use crate::context::Context;
use crate::triggers;

const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";
/// Fewest nodes, most nodes and TTL in seconds. The ranges overlap so that the TTL does not flap.
const TIERS: [(usize, usize, &str); 5] = [
    (0, 100, "0"),
    (90, 500, "15"),
    (450, 1000, "30"),
    (900, 2000, "60"),
    (1800, usize::MAX, "300"),
];

/// Starts the controller.
pub fn start(context: &Context) {
    let (nodes, queue) = (context.nodes(), Queue::default());
    let tier = Arc::new(AtomicUsize::new(0));
    let (all, current) = (nodes.clone(), tier.clone());
    triggers::on_change(&nodes, &queue, move |event| {
        let next = next_tier(current.load(Ordering::Relaxed), all.len());
        match current.swap(next, Ordering::Relaxed) == next {
            true => vec![Key::of(event.object().as_ref())],
            false => triggers::keys(&all.list()),
        }
    });
    triggers::on_slow_pass(&nodes, &queue, |_| true);
    context.run_each("ttl-controller", &nodes, queue, 5, move |node, _| {
        reconcile(node, TIERS[tier.load(Ordering::Relaxed)].2)
    });
}

fn next_tier(mut tier: usize, nodes: usize) -> usize {
    while nodes > TIERS[tier].1 {
        tier += 1;
    }
    while nodes < TIERS[tier].0 {
        tier -= 1;
    }
    tier
}

fn reconcile(node: &Node, ttl: &str) -> Plan {
    let current = node
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(ANNOTATION));
    if current.is_some_and(|current| current == ttl) {
        return Plan::nothing();
    }
    let patch = json!({"metadata": {"annotations": {ANNOTATION: ttl}}});
    Plan::of(vec![
        Action::patch(Verb::MergePatch, node, patch).tolerating(&[404]),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tier_changes_with_hysteresis() {
        for (tier, nodes, expected) in [(0, 95, 0), (0, 101, 1), (1, 95, 1), (1, 89, 0), (0, 5000, 4)] {
            assert_eq!(next_tier(tier, nodes), expected);
        }
    }
}
