//! The topology manager: merges the sets of NUMA nodes on which each resource fits into one affinity.

use crate::settings::limits;
use crate::settings::numa::{Alignment, Numa};
use crate::system::numa::NodeSet;
use std::collections::BTreeSet;

/// A set of nodes on which a request fits now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    pub nodes: NodeSet,
    /// Even an idle machine would need this many nodes.
    pub is_preferred: bool,
}

/// The hints of one request, narrowest first. `could_fit` looks at capacity, `fits` at what is free.
pub(crate) fn generate(
    all: NodeSet,
    could_fit: impl Fn(NodeSet) -> bool,
    fits: impl Fn(NodeSet) -> bool,
) -> Vec<Hint> {
    let sets = all.subsets();
    let fewest = sets.iter().find(|nodes| could_fit(**nodes)).unwrap_or(&all).len();
    let hint = |nodes: NodeSet| Hint {
        nodes,
        is_preferred: nodes.len() == fewest,
    };
    sets.into_iter().filter(|nodes| fits(*nodes)).map(hint).collect()
}

/// Where a container's resources should come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Affinity {
    /// `None` for anywhere.
    pub nodes: Option<NodeSet>,
    pub is_preferred: bool,
}

/// Takes the hints of each resource that has a preference. `None` if the policy refuses the result.
pub(super) fn merge(resources: &[Vec<Hint>], numa: &Numa) -> Option<Affinity> {
    let all = numa.layout.all_nodes();
    let rank = |nodes: &NodeSet| {
        let by_distance = numa.prefers_closest && numa.alignment != Alignment::SingleNode;
        (
            nodes.len(),
            by_distance.then(|| numa.layout.spread(*nodes)),
            *nodes,
        )
    };
    let preferred = |hints: &Vec<Hint>| -> BTreeSet<NodeSet> {
        let usable = |hint: &&Hint| {
            hint.is_preferred && (numa.alignment != Alignment::SingleNode || hint.nodes.len() == 1)
        };
        hints.iter().filter(usable).map(|hint| hint.nodes).collect()
    };
    let shared = resources.iter().map(preferred).reduce(|a, b| &a & &b);
    if let Some(nodes) = shared
        .unwrap_or_else(|| [all].into())
        .into_iter()
        .min_by_key(rank)
    {
        return Some(Affinity {
            nodes: Some(nodes).filter(|nodes| numa.alignment != Alignment::SingleNode || *nodes != all),
            is_preferred: true,
        });
    }
    if numa.alignment.is_required() {
        return None;
    }
    // The best overlap is as wide as the most demanding resource needs, or else the widest that is narrower.
    let needed = resources
        .iter()
        .filter_map(|hints| Some(hints.first()?.nodes.len()))
        .max()
        .unwrap_or(0);
    let closeness = |nodes: &NodeSet| (nodes.len() > needed, nodes.len().abs_diff(needed), rank(nodes));
    Some(Affinity {
        nodes: Some(
            overlaps(resources, all)
                .into_iter()
                .min_by_key(closeness)
                .unwrap_or(all),
        ),
        is_preferred: false,
    })
}

/// Every non-empty intersection of one hint of each resource that has any.
fn overlaps(resources: &[Vec<Hint>], all: NodeSet) -> BTreeSet<NodeSet> {
    let mut found = BTreeSet::from([all]);
    for hints in resources.iter().filter(|hints| !hints.is_empty()) {
        let hints = &hints[..hints.len().min(limits::NUMA_HINTS_MAX)];
        let mut next = BTreeSet::new();
        for nodes in found {
            next.extend(
                hints
                    .iter()
                    .map(|hint| hint.nodes.and(nodes))
                    .filter(|both| !both.is_empty()),
            );
        }
        found = next;
    }
    found
}
