//! Validates the settings of the topology manager and the memory manager.

use crate::quantity;
use crate::settings::file::{Error, KubeletConfiguration, invalid};
use crate::settings::limits;
use crate::system::numa::Layout;
use keelson_machinery::quantity::Quantity;
use std::collections::BTreeMap;

/// The default of `max-allowable-numa-nodes`, and its least value.
const ALLOWED_NODES: usize = 8;

/// `topologyManagerPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alignment {
    #[default]
    None,
    BestEffort,
    Restricted,
    SingleNode,
}

impl Alignment {
    /// Whether a pod that cannot be aligned is refused.
    pub(crate) fn is_required(self) -> bool {
        matches!(self, Self::Restricted | Self::SingleNode)
    }
}

/// One type of memory on one NUMA node, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub total: u64,
    pub reserved: u64,
    pub allocatable: u64,
}

/// By NUMA node and by resource name.
pub(crate) type Memory = BTreeMap<u16, BTreeMap<String, Capacity>>;

/// The validated settings. By default both managers are off.
#[derive(Clone, Debug, Default)]
pub(crate) struct Numa {
    pub layout: Layout,
    pub alignment: Alignment,
    /// Whether all containers of a pod share one set of nodes.
    pub is_pod_scope: bool,
    pub prefers_closest: bool,
    /// Set for `memoryManagerPolicy: Static`.
    pub memory: Option<Memory>,
}

impl Numa {
    /// `withheld` gives the bytes of a resource that reservations and eviction thresholds keep from pods.
    pub(crate) fn new(
        file: &KubeletConfiguration,
        read_layout: impl FnOnce() -> Result<Layout, Error>,
        withheld: impl Fn(&str) -> u64,
    ) -> Result<Self, Error> {
        let alignment = match file.topology_manager_policy.as_str() {
            "" | "none" | "None" => Alignment::None,
            "best-effort" => Alignment::BestEffort,
            "restricted" => Alignment::Restricted,
            "single-numa-node" => Alignment::SingleNode,
            _ => {
                let reason = "must be none, best-effort, restricted or single-numa-node";
                return Err(invalid("topologyManagerPolicy", reason));
            }
        };
        let pins_memory = match file.memory_manager_policy.as_str() {
            "" | "none" | "None" => false,
            "Static" => true,
            _ => return Err(invalid("memoryManagerPolicy", "must be None or Static")),
        };
        let mut numa = Self::default();
        if alignment != Alignment::None || pins_memory {
            numa.layout = read_layout()?;
            let nodes = &numa.layout.nodes;
            if nodes.len() > limits::NUMA_NODES_MAX || numa.layout.all_nodes().len() as usize != nodes.len() {
                let reason = format!("at most {} NUMA nodes are supported", limits::NUMA_NODES_MAX);
                return Err(invalid("topologyManagerPolicy and memoryManagerPolicy", reason));
            }
        }
        if alignment != Alignment::None {
            numa.alignment = alignment;
            numa.read_options(file)?;
        }
        if pins_memory {
            numa.memory = Some(memory(file, &numa.layout, withheld)?);
        }
        Ok(numa)
    }

    fn read_options(&mut self, file: &KubeletConfiguration) -> Result<(), Error> {
        self.is_pod_scope = match file.topology_manager_scope.as_str() {
            "" | "container" => false,
            "pod" => true,
            _ => return Err(invalid("topologyManagerScope", "must be container or pod")),
        };
        let mut allowed_nodes = ALLOWED_NODES;
        for (name, value) in &file.topology_manager_policy_options {
            let refuse = |reason| invalid(format!("topologyManagerPolicyOptions: {name}"), reason);
            match name.as_str() {
                "prefer-closest-numa-nodes" => {
                    self.prefers_closest =
                        parse_option(value).ok_or_else(|| refuse("must be true or false"))?;
                }
                "max-allowable-numa-nodes" => {
                    let count = value.parse().ok().filter(|count| *count >= ALLOWED_NODES);
                    allowed_nodes = count.ok_or_else(|| refuse("must be a number of at least 8"))?;
                }
                _ => return Err(refuse("unknown option")),
            }
        }
        if self.layout.nodes.len() > allowed_nodes {
            let reason = format!(
                "the machine has more than {allowed_nodes} NUMA nodes; raise max-allowable-numa-nodes"
            );
            return Err(invalid("topologyManagerPolicy", reason));
        }
        Ok(())
    }

    /// The fields that are set although their manager is off.
    pub(super) fn ineffective(&self, file: &KubeletConfiguration) -> impl Iterator<Item = &'static str> {
        let is_off = self.alignment == Alignment::None;
        let has_scope = !matches!(file.topology_manager_scope.as_str(), "" | "container");
        let fields = [
            ("topologyManagerScope", is_off && has_scope),
            (
                "topologyManagerPolicyOptions",
                is_off && !file.topology_manager_policy_options.is_empty(),
            ),
            (
                "reservedMemory",
                self.memory.is_none() && !file.reserved_memory.is_empty(),
            ),
        ];
        fields
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| name)
    }
}

/// A boolean option of a policy, in any of Go's spellings.
pub(super) fn parse_option(value: &str) -> Option<bool> {
    match value.to_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

fn memory(
    file: &KubeletConfiguration,
    layout: &Layout,
    withheld: impl Fn(&str) -> u64,
) -> Result<Memory, Error> {
    let refuse = |reason: String| invalid("reservedMemory", reason);
    let mut memory = unreserved(layout);
    for reservation in &file.reserved_memory {
        let id = reservation.numa_node;
        for (name, amount) in &reservation.limits {
            let capacity = memory.get_mut(&id).and_then(|node| node.get_mut(name));
            let capacity =
                capacity.ok_or_else(|| refuse(format!("NUMA node {id} does not exist or has no {name}")))?;
            let bytes = u64::try_from(quantity::value(amount)).unwrap_or(0);
            if bytes == 0 || bytes > capacity.allocatable || capacity.reserved > 0 {
                let most = capacity.allocatable + capacity.reserved;
                return Err(refuse(format!(
                    "{name} of NUMA node {id} must be given once, as 1 to {most} bytes"
                )));
            }
            capacity.reserved = bytes;
            capacity.allocatable -= bytes;
        }
    }
    let mut totals = BTreeMap::<&str, u64>::new();
    for (name, capacity) in memory.values().flatten() {
        *totals.entry(name).or_default() += capacity.reserved;
    }
    for (name, total) in totals {
        let show = |bytes: u64| Quantity::from_bytes(bytes.cast_signed());
        if total != withheld(name) {
            let (total, expected) = (show(total), show(withheld(name)));
            return Err(refuse(format!(
                "{name} adds up to {total}, but kubeReserved, systemReserved and evictionHard add up to {expected}"
            )));
        }
        if name == "memory" && total == 0 {
            return Err(refuse("required by memoryManagerPolicy: Static".into()));
        }
    }
    Ok(memory)
}

fn unreserved(layout: &Layout) -> Memory {
    let capacity = |total, allocatable| Capacity {
        total,
        reserved: 0,
        allocatable,
    };
    let mut memory = Memory::new();
    for (id, node) in &layout.nodes {
        let types = memory.entry(*id).or_default();
        for (page, pool) in &node.huge_pages {
            types.insert(
                format!("hugepages-{}", Quantity::from_bytes(*page)),
                capacity(*pool, *pool),
            );
        }
        let regular = node.memory_bytes.saturating_sub(node.huge_pages.values().sum());
        types.insert("memory".into(), capacity(node.memory_bytes, regular));
    }
    memory
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::system::numa::tests::machine;
    use serde_json::{Value, json};

    /// The node withholds 1 GiB of memory.
    pub(crate) fn numa(document: &Value, layout: Layout) -> Result<Numa, Error> {
        Numa::new(
            &crate::settings::file::decode(document.clone())?,
            || Ok(layout),
            |name| u64::from(name == "memory") << 30,
        )
    }

    #[test]
    fn refuses_settings_that_do_not_fit_the_machine() {
        let reserve = |node: u16, limits: Value| {
            let reservation = json!({"numaNode": node, "limits": limits});
            json!({"memoryManagerPolicy": "Static", "reservedMemory": [reservation]})
        };
        let options =
            |options| json!({"topologyManagerPolicy": "restricted", "topologyManagerPolicyOptions": options});
        for (document, why) in [
            (
                json!({"memoryManagerPolicy": "Static"}),
                "memory adds up to 0, but",
            ),
            (reserve(0, json!({"memory": "2Gi"})), "add up to 1Gi"),
            (reserve(0, json!({"memory": "9Gi"})), "must be given once"),
            (reserve(9, json!({"memory": "1Gi"})), "NUMA node 9 does not exist"),
            (
                reserve(0, json!({"memory": "1Gi", "hugepages-2Mi": "2Mi"})),
                "hugepages-2Mi adds up to 2Mi",
            ),
            (json!({"topologyManagerPolicy": "strict"}), "must be none"),
            (options(json!({})), "more than 8 NUMA nodes"),
            (options(json!({"max-allowable-numa-nodes": "4"})), "at least 8"),
            (options(json!({"other": "true"})), "unknown option"),
        ] {
            let error = numa(&document, machine(1, 9, 1, 1)).unwrap_err().to_string();
            assert!(error.contains(why), "{document}: {error}");
        }
        assert!(
            numa(
                &options(json!({"max-allowable-numa-nodes": "9"})),
                machine(1, 9, 1, 1)
            )
            .is_ok()
        );
        let memory = numa(&reserve(0, json!({"memory": "1Gi"})), machine(1, 2, 1, 1))
            .unwrap()
            .memory
            .unwrap();
        assert_eq!([0, 1].map(|id| memory[&id]["memory"].allocatable >> 30), [6, 7]);
    }
}
