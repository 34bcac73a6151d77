//! Node IPAM controller: allocates a pod CIDR to each node.
//!
//! Allocations are read from the nodes. A range also counts as taken from the decision until the cache shows its
//! result. The range of a deleted Node is used last, because its machine may still run pods, and may register again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Controller, Failure, Note, Plan, Queue, Verb};
use keelson_hostnet::ranges::Claims;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::Context;
use crate::triggers;

const NAME: &str = "node-ipam-controller";
const SOURCE: &str = "cidrAllocator";
/// The most deleted Nodes whose ranges are remembered.
const RELEASED_MAX: usize = 1024;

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
    let memory: Arc<Mutex<Memory>> = Arc::default();
    let observer = memory.clone();
    triggers::on_event(&nodes, move |event| {
        observer.lock().observe(event);
        // A CIDR was released, so nodes without one are retried.
        if let Event::Deleted(_) = event {
            let waiting = all.list().into_iter().filter(|node| ranges_of(node).is_empty());
            waiting.for_each(|node| freed.add(Key::of(node.as_ref())));
        }
    });
    let controller = Allocator {
        nodes,
        memory,
        ranges: context.config.node_ranges.clone(),
        reserved: context.config.service_ranges.clone(),
    };
    context.run(Arc::new(controller), queue, SOURCE, 1);
}

/// The ranges that no cached Node shows.
#[derive(Default)]
struct Memory {
    /// Those that a patch may have given to a Node.
    pending: HashMap<Key, Vec<IpNet>>,
    /// Those of deleted Nodes, oldest first.
    released: VecDeque<(Key, Vec<IpNet>)>,
}

impl Memory {
    fn observe(&mut self, event: &Event<Node>) {
        let (key, stored) = (Key::of(event.object().as_ref()), ranges_of(event.object()));
        let is_deleted = matches!(event, Event::Deleted(_));
        if is_deleted || !stored.is_empty() {
            self.pending.remove(&key);
        }
        if is_deleted && !stored.is_empty() {
            self.released.retain(|(node, _)| *node != key);
            if self.released.len() == RELEASED_MAX {
                self.released.pop_front();
            }
            self.released.push_back((key, stored));
        }
    }
}

/// What an allocation considers. `used` has the oldest Node's ranges first.
struct Occupancy<'a> {
    reserved: &'a [IpNet],
    used: Vec<IpNet>,
    /// The earlier ranges of the Node, which it gets again if they are free.
    own: Vec<IpNet>,
    released: Vec<IpNet>,
}

struct Allocator {
    nodes: Informer<Node>,
    memory: Arc<Mutex<Memory>>,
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
        let mut memory = self.memory.lock();
        let former = memory
            .released
            .iter()
            .find(|(node, _)| node == key)
            .map(|(_, ranges)| ranges.clone());
        let own = memory.pending.remove(key).or(former).unwrap_or_default();
        let stored = nodes.iter().flat_map(|node| ranges_of(node));
        let occupancy = Occupancy {
            reserved: &self.reserved,
            used: stored.chain(memory.pending.values().flatten().copied()).collect(),
            own,
            released: memory
                .released
                .iter()
                .flat_map(|(_, ranges)| ranges)
                .copied()
                .collect(),
        };
        let free: Option<Vec<IpNet>> = self
            .ranges
            .iter()
            .map(|(range, size)| allocate(range, *size, &occupancy))
            .collect();
        memory
            .pending
            .extend(free.clone().map(|ranges| (key.clone(), ranges)));
        plan_assignment(&node, free)
    }
}

fn ranges_of(node: &Node) -> Vec<IpNet> {
    let Some(spec) = &node.spec else {
        return Vec::new();
    };
    let all = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    all.filter_map(|text| text.parse().ok()).collect()
}

fn allocate(range: &IpNet, size: u8, occupancy: &Occupancy) -> Option<IpNet> {
    let Occupancy {
        reserved,
        used,
        own,
        released,
    } = occupancy;
    let mut former = own
        .iter()
        .filter(|own| range.contains(*own) && own.prefix_len() == size);
    former
        .find_map(|own| first_free(own, size, reserved, used))
        .or_else(|| first_free(range, size, reserved, &[used.as_slice(), released].concat()))
        .or_else(|| first_free(range, size, reserved, used))
        // An invalid range becomes valid when the older Node goes, so it is avoided for as long as possible.
        .or_else(|| first_free(range, size, reserved, &valid_ranges(range, used)))
}

fn plan_assignment(node: &Node, free: Option<Vec<IpNet>>) -> Plan {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let note = |reason| Note::normal(node, reason, format!("Node {name} status is now: {reason}"));
    let Some(free) = free else {
        let mut plan = Plan::waiting("no pod CIDR is available");
        plan.note(note("CIDRNotAvailable"));
        return plan;
    };
    let parts = Vec::from_iter(free.iter().map(IpNet::to_string));
    let patch = json!({ "spec": { "podCIDR": parts[0], "podCIDRs": parts } });
    Plan::of(vec![
        Action::patch(Verb::StrategicPatch, node, patch).on_failure(note("CIDRAssignmentFailed")),
    ])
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
            // The range of a deleted Node is taken if there is no other.
            let released = vec![net("10.244.0.0/22")];
            let occupancy = Occupancy {
                reserved: &reserved,
                used,
                released,
                own: Vec::new(),
            };
            let free = allocate(&net("10.244.0.0/22"), 24, &occupancy);
            let plan = plan_assignment(&Node::default(), free.map(|range| vec![range]));
            let given = plan
                .actions
                .first()
                .and_then(|a| a.body["spec"]["podCIDR"].as_str().map(str::to_owned));
            assert_eq!(given.as_deref(), expected);
            assert_eq!(plan.report.notes.len(), usize::from(expected.is_none()));
        }
    }
}
