//! Node IPAM controller: allocates a pod CIDR to each node.
//!
//! Allocations are read from the nodes, so there is no other state. One worker, which waits for the cache to reflect each
//! write, keeps them unique.

use std::sync::Arc;

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Controller, Failure, Note, Plan, Queue, Verb};
use keelson_hostnet::ranges::Claims;
use serde_json::json;

use crate::context::Context;
use crate::triggers;

const NAME: &str = "node-ipam-controller";
const SOURCE: &str = "cidrAllocator";

/// Starts the controller; without --allocate-node-cidrs there is nothing to do.
pub fn start(context: &Context) {
    if context.config.node_ranges.is_empty() {
        tracing::info!(controller = NAME, "not started: no --allocate-node-cidrs");
        return;
    }
    let nodes = context.nodes();
    let queue = Queue::default();
    triggers::on_self(&nodes, &queue);
    let (freed, all) = (queue.clone(), nodes.clone());
    nodes.on(move |event| {
        // A CIDR was released, so nodes without one are retried.
        if let Event::Deleted(_) = event {
            let waiting = all.list().into_iter().filter(|node| ranges_of(node).is_empty());
            waiting.for_each(|node| freed.add(Key::of(node.as_ref())));
        }
    });
    let controller = Allocator {
        nodes,
        ranges: context.config.node_ranges.clone(),
        reserved: context.config.service_ranges.clone(),
    };
    context.run(Arc::new(controller), queue, SOURCE, 1);
}

struct Allocator {
    nodes: Informer<Node>,
    ranges: Vec<(IpNet, u8)>,
    reserved: Vec<IpNet>,
}

impl Controller for Allocator {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plan(&self, key: &Key, _: Timestamp, _: Option<&Failure>) -> Plan {
        let Some(node) = self.nodes.get_key(key) else {
            return Plan::nothing();
        };
        if !ranges_of(&node).is_empty() || node.metadata.deletion_timestamp.is_some() {
            return Plan::nothing();
        }
        let mut nodes = self.nodes.list();
        nodes.sort_by_cached_key(|node| {
            (
                node.metadata.creation_timestamp.clone(),
                node.metadata.name.clone(),
            )
        });
        let used: Vec<IpNet> = nodes.iter().flat_map(|node| ranges_of(node)).collect();
        reconcile(&node, &self.ranges, &self.reserved, &used)
    }
}

fn ranges_of(node: &Node) -> Vec<IpNet> {
    let Some(spec) = &node.spec else {
        return Vec::new();
    };
    let all = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    all.filter_map(|text| text.parse().ok()).collect()
}

/// `used` has the oldest Node's ranges first.
fn reconcile(node: &Node, ranges: &[(IpNet, u8)], reserved: &[IpNet], used: &[IpNet]) -> Plan {
    let allocate = |(range, size): &(IpNet, u8)| {
        // An invalid range becomes valid when the older Node goes, so it is avoided for as long as possible.
        first_free(range, *size, reserved, used)
            .or_else(|| first_free(range, *size, reserved, &valid_ranges(range, used)))
    };
    let free: Option<Vec<String>> = ranges
        .iter()
        .map(|range| Some(allocate(range)?.to_string()))
        .collect();
    let Some(parts) = free else {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let mut plan = Plan::waiting("no pod CIDR is available");
        plan.note(Note::normal(
            node,
            "CIDRNotAvailable",
            format!("Node {name} status is now: CIDRNotAvailable"),
        ));
        return plan;
    };
    let patch = json!({ "spec": { "podCIDR": parts[0], "podCIDRs": parts } });
    Plan::of(vec![Action::patch(Verb::StrategicPatch, node, patch)])
}

/// The ranges that the pod network routes. A kubelet can register its Node with any other.
fn valid_ranges(cluster: &IpNet, used: &[IpNet]) -> Vec<IpNet> {
    let mut claims = Claims::default();
    let is_valid = |range: &IpNet| cluster.contains(range) && claims.claim(range.trunc(), ()).is_ok();
    used.iter().copied().filter(is_valid).collect()
}

/// The lowest subnet of `range` that overlaps nothing used or reserved. Used CIDRs may have any mask size.
fn first_free(range: &IpNet, size: u8, reserved: &[IpNet], used: &[IpNet]) -> Option<IpNet> {
    let all: Vec<IpNet> = used.iter().chain(reserved).copied().collect();
    let taken = IpNet::aggregate(&all);
    range.subnets(size).ok()?.find(|subnet| {
        let next = taken.get(taken.partition_point(|net| net.broadcast() < subnet.network()));
        next.is_none_or(|net| net.network() > subnet.broadcast())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocates_the_lowest_free_cidr() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let ranges = [(net("10.244.0.0/22"), 24)];
        let table: [(&[&str], &[&str], Option<&str>); 9] = [
            (&["0.0.0.0/0"], &[], Some("10.244.0.0/24")),
            (&["10.244.0.0/24", "10.244.0.0/22"], &[], Some("10.244.1.0/24")),
            (&["10.244.0.0/24", "10.244.0.0/23"], &[], Some("10.244.2.0/24")),
            (&["10.244.0.0/23"], &["fd00::/8"], Some("10.244.2.0/24")),
            (&["10.244.0.128/25"], &[], Some("10.244.1.0/24")),
            (&[], &[], Some("10.244.0.0/24")),
            (&["10.244.0.0/24", "10.244.2.0/24"], &[], Some("10.244.1.0/24")),
            (&[], &["10.244.0.0/23"], Some("10.244.2.0/24")),
            (&["10.244.3.0/24", "10.244.2.0/24"], &["10.244.0.0/23"], None),
        ];
        for (used, reserved, expected) in table {
            let used: Vec<IpNet> = used.iter().map(|t| net(t)).collect();
            let reserved: Vec<IpNet> = reserved.iter().map(|t| net(t)).collect();
            let plan = reconcile(&Node::default(), &ranges, &reserved, &used);
            let given = plan
                .actions
                .first()
                .and_then(|a| a.body["spec"]["podCIDR"].as_str().map(str::to_owned));
            assert_eq!(given.as_deref(), expected);
            assert_eq!(plan.report.notes.len(), usize::from(expected.is_none()));
        }
    }
}
