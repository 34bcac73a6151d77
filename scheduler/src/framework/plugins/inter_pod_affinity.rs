//! InterPodAffinity: pods near or away from other pods, by topology domain, as both the incoming pod and the pods
//! already placed ask.
//!
//! A pod can have tens of thousands of terms, so counts are kept for each topology, not for each term.

use super::{Cycle, Filter, MAX_NODE_SCORE, Made, NodeView, Row, Scope, Score, Verdict};
use crate::cache::cluster::{Cluster, NO_DOMAIN, NodeIndex, Topology};
use crate::model::class::{Class, Placement, Requirements};
use crate::model::hint::Change;
use crate::model::terms::AffinityTerm;

pub(super) const ROW: Row = Row {
    name: "InterPodAffinity",
    weight: 2,
    scope: Scope::Cluster,
    make: |args| {
        let plugin = InterPodAffinity {
            hard_weight: args.hard_pod_affinity_weight,
            ignores_existing_preferences: args.ignore_preferred_terms_of_existing_pods,
        };
        Made {
            filter: Some(Box::new(plugin)),
            score: Some(Box::new(plugin)),
        }
    },
    hint: |change, pod| match change {
        // A pod that arrives can only be one it wants to be near.
        Change::PodAdded { .. } => !pod.affinity.is_empty(),
        // One that leaves can be one that either wanted to be away from.
        Change::PodRemoved { class } => {
            !pod.anti_affinity.is_empty() || !class.anti_affinity.is_empty() || !pod.affinity.is_empty()
        }
        // The pods of a removed node no longer count in its domains.
        Change::NodeAdded(_) | Change::NodeRemoved => true,
        Change::NodeUpdated { before, after } => before.labels != after.labels,
        Change::NamespaceLabels => true,
        _ => false,
    },
};

#[derive(Clone, Copy)]
struct InterPodAffinity {
    /// Pods without preferences of their own are not scored.
    ignores_existing_preferences: bool,
    /// What a required affinity term of a placed pod is worth when scoring.
    hard_weight: i32,
}

/// Weights per domain of one topology.
pub struct Weights<'a> {
    topology: &'a Topology,
    /// By domain.
    sums: Vec<i64>,
}

impl Weights<'_> {
    /// `None` if the node lacks the topology's label.
    fn at(&self, node: NodeIndex) -> Option<i64> {
        self.sums.get(domain(self.topology, node)).copied()
    }
}

/// Adds weighted terms to the domains of some nodes, once for each of their pods. Returns the sum of what was added.
fn add<'a, 't>(
    all: &mut Vec<Weights<'a>>,
    cluster: &'a Cluster,
    terms: impl Iterator<Item = (i64, &'t AffinityTerm)>,
    pods: &[(NodeIndex, i32)],
) -> i64 {
    // By position in `all`.
    let mut weights: Vec<i64> = Vec::new();
    for (weight, term) in terms {
        // No node has a key that has no topology.
        let Some(topology) = cluster.topology(&term.topology_key) else {
            continue;
        };
        let known = all.iter().position(|w| std::ptr::eq(w.topology, topology));
        let at = known.unwrap_or_else(|| {
            let sums = vec![0; topology.domains()];
            all.push(Weights { topology, sums });
            all.len() - 1
        });
        weights.resize(all.len(), 0);
        weights[at] += weight;
    }
    let mut added = 0;
    for (of_topology, weight) in all.iter_mut().zip(weights).filter(|(_, weight)| *weight != 0) {
        for (node, count) in pods {
            if let Some(sum) = of_topology.sums.get_mut(domain(of_topology.topology, *node)) {
                *sum += weight * i64::from(*count);
                added += weight * i64::from(*count);
            }
        }
    }
    added
}

/// Like [`add`], for the pods of a placement. Most placements match no term, and cost nothing then.
fn add_placed<'a, 't>(
    all: &mut Vec<Weights<'a>>,
    cluster: &'a Cluster,
    terms: impl Iterator<Item = (i64, &'t AffinityTerm)>,
    placement: &Placement,
) -> i64 {
    let mut terms = terms.peekable();
    if terms.peek().is_none() {
        return 0;
    }
    let pods = Vec::from_iter(placement.nodes.iter().map(|(node, count)| (node, count.all)));
    add(all, cluster, terms, &pods)
}

/// What the filter prepares. Each pod counts once for each term.
#[derive(Default)]
pub struct Counts<'a> {
    /// The pods that match all required affinity terms.
    affinity: Vec<Weights<'a>>,
    /// The sum of `affinity`.
    affinity_total: i64,
    /// An affinity term has a key that no node has.
    has_unknown_key: bool,
    /// The incoming pod matches its own affinity terms.
    matches_itself: bool,
    /// The pods that match a required anti-affinity term.
    anti_affinity: Vec<Weights<'a>>,
    /// The placed pods whose anti-affinity matches the incoming one.
    repelling: Vec<Weights<'a>>,
}

fn domain(topology: &Topology, index: NodeIndex) -> usize {
    topology.domain.get(index as usize).copied().unwrap_or(NO_DOMAIN) as usize
}

/// Whether a term means pods of a class.
fn means(cluster: &Cluster, term: &AffinityTerm, class: &Requirements) -> bool {
    term.matches(
        &class.namespace,
        cluster.objects.namespace_labels(&class.namespace),
        &class.labels,
    )
}

fn all_mean(cluster: &Cluster, terms: &[AffinityTerm], class: &Requirements) -> bool {
    terms.iter().all(|term| means(cluster, term, class))
}

/// The terms that match a class, each with the weight 1.
fn matching<'t>(
    cluster: &Cluster,
    terms: &'t [AffinityTerm],
    class: &Requirements,
) -> impl Iterator<Item = (i64, &'t AffinityTerm)> {
    terms
        .iter()
        .filter(move |term| means(cluster, term, class))
        .map(|term| (1, term))
}

/// The same, but none unless all match.
fn all_matching<'t>(
    cluster: &Cluster,
    terms: &'t [AffinityTerm],
    class: &Requirements,
) -> impl Iterator<Item = (i64, &'t AffinityTerm)> {
    let terms = if all_mean(cluster, terms, class) {
        terms
    } else {
        &[]
    };
    terms.iter().map(|term| (1, term))
}

impl Filter for InterPodAffinity {
    fn prepare(&self, cycle: &mut Cycle, pod: &Class) -> Option<Verdict> {
        let cluster = cycle.cluster;
        let mut counts = Counts {
            has_unknown_key: pod
                .affinity
                .iter()
                .any(|term| cluster.topology(&term.topology_key).is_none()),
            matches_itself: all_mean(cluster, &pod.affinity, pod),
            ..Counts::default()
        };
        // A node needs the label of every affinity term, even if no pod matches.
        add(
            &mut counts.affinity,
            cluster,
            pod.affinity.iter().map(|term| (0, term)),
            &[],
        );
        for placement in cluster.placements_with_affinity() {
            let terms = matching(cluster, &placement.class.anti_affinity, pod);
            add_placed(&mut counts.repelling, cluster, terms, placement);
        }
        if !pod.affinity.is_empty() || !pod.anti_affinity.is_empty() {
            for placement in cluster.placements() {
                let near = all_matching(cluster, &pod.affinity, &placement.class);
                counts.affinity_total += add_placed(&mut counts.affinity, cluster, near, placement);
                let away = matching(cluster, &pod.anti_affinity, &placement.class);
                add_placed(&mut counts.anti_affinity, cluster, away, placement);
            }
        }
        cycle.affinity_filter = counts;
        None
    }

    fn shift(&self, cycle: &mut Cycle, pod: &Class, node: NodeIndex, other: &Class, by: i32) {
        let (cluster, counts, pods) = (cycle.cluster, &mut cycle.affinity_filter, &[(node, by)]);
        let near = all_matching(cluster, &pod.affinity, other);
        counts.affinity_total += add(&mut counts.affinity, cluster, near, pods);
        add(
            &mut counts.anti_affinity,
            cluster,
            matching(cluster, &pod.anti_affinity, other),
            pods,
        );
        add(
            &mut counts.repelling,
            cluster,
            matching(cluster, &other.anti_affinity, pod),
            pods,
        );
    }

    fn active(&self, cycle: &Cycle, pod: &Requirements) -> bool {
        !(pod.affinity.is_empty()
            && pod.anti_affinity.is_empty()
            && cycle.affinity_filter.repelling.is_empty())
    }

    fn filter(&self, cycle: &Cycle, _: &Requirements, at: NodeView) -> Verdict {
        let counts = &cycle.affinity_filter;
        if !near_enough(counts, at.index) {
            return Verdict::unresolvable("node(s) didn't match pod affinity rules");
        }
        let has_pods = |weights: &Weights| weights.at(at.index) > Some(0);
        if counts.anti_affinity.iter().any(has_pods) {
            return Verdict::unschedulable("node(s) didn't match pod anti-affinity rules");
        }
        if counts.repelling.iter().any(has_pods) {
            return Verdict::unschedulable("node(s) didn't satisfy existing pods anti-affinity rules");
        }
        Verdict::Fit
    }
}

/// Every affinity term has a pod in the node's domain; or no pod matches anywhere and the pod matches its own terms,
/// so that the first of a group can start.
fn near_enough(counts: &Counts, node: NodeIndex) -> bool {
    let is_first = counts.affinity_total == 0 && counts.matches_itself;
    let is_met = |weights: &Weights| weights.at(node).is_some_and(|pods| pods > 0 || is_first);
    !counts.has_unknown_key && counts.affinity.iter().all(is_met)
}

impl Score for InterPodAffinity {
    fn prepare(&self, cycle: &mut Cycle, pod: &Class, _: &[NodeIndex]) {
        let (cluster, mut sums) = (cycle.cluster, Vec::new());
        let near = pod.preferred_affinity.iter().map(|(w, t)| (i64::from(*w), t));
        let away = pod
            .preferred_anti_affinity
            .iter()
            .map(|(w, t)| (-i64::from(*w), t));
        let own: Vec<_> = near.chain(away).collect();
        if own.is_empty() && self.ignores_existing_preferences {
            return;
        }
        if !own.is_empty() {
            for placement in cluster.placements() {
                let terms = own
                    .iter()
                    .copied()
                    .filter(|(_, t)| means(cluster, t, &placement.class));
                add_placed(&mut sums, cluster, terms, placement);
            }
        }
        for placement in cluster.placements_with_affinity() {
            let class = &placement.class;
            let hard = class.affinity.iter().map(|t| (i64::from(self.hard_weight), t));
            let near = class.preferred_affinity.iter().map(|(w, t)| (i64::from(*w), t));
            let away = class
                .preferred_anti_affinity
                .iter()
                .map(|(w, t)| (-i64::from(*w), t));
            let terms = hard
                .chain(near)
                .chain(away)
                .filter(|(_, t)| means(cluster, t, pod));
            add_placed(&mut sums, cluster, terms, placement);
        }
        cycle.affinity_score = sums;
    }

    fn active(&self, cycle: &Cycle, _: &Requirements) -> bool {
        !cycle.affinity_score.is_empty()
    }

    fn normalizes(&self) -> bool {
        true
    }

    fn score(&self, cycle: &Cycle, _: &Requirements, at: NodeView) -> i64 {
        cycle.affinity_score.iter().filter_map(|w| w.at(at.index)).sum()
    }

    fn normalize(&self, _: &Cycle, _: &[NodeIndex], scores: &mut [i64]) {
        let min = scores.iter().copied().min().unwrap_or(0);
        let range = scores.iter().copied().max().unwrap_or(0) - min;
        for score in scores {
            *score = if range == 0 {
                0
            } else {
                MAX_NODE_SCORE * (*score - min) / range
            };
        }
    }
}
