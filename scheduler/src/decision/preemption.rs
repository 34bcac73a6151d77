//! DefaultPreemption: which pods of lower priority to delete so that a pod fits.
//!
//! Pure: it proposes a node and its victims; the driver deletes them, and the pod is tried again when they are gone.
//! The watch shows a deletion late, so the victims count as preempted from the decision on (`Details::preempted`).

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1 as api;

use crate::cache::cluster::NodeIndex;
use crate::cache::objects::ObjectKey;
use crate::decision::diagnosis::{Diagnosis, histogram};
use crate::decision::evaluate::{Input, full_check, shift_all};
use crate::extenders::PreemptionAdvice;
use crate::framework::plugins::{Cycle, NodeView, PluginSet, Reason};
use crate::model::node::Node;
use crate::model::pod::Pod;

/// A node, and the pods to take off it.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub node: NodeIndex,
    /// The most important first.
    pub victims: Vec<Arc<Pod>>,
    /// Victims whose disruption a budget does not allow.
    pub violations: usize,
}

/// The reason in a victim's `DisruptionTarget` condition.
pub(crate) const DISRUPTION_REASON: &str = "PreemptionByScheduler";

const NOT_HELPFUL: Reason = Reason::Borrowed("Preemption is not helpful for scheduling");
const NO_VICTIMS: Reason = Reason::Borrowed("No preemption victims found for incoming pod");

/// The best candidate, or upstream's words for why there is none.
pub fn preempt(input: Input, pod: &Pod, diagnosis: &Diagnosis) -> Result<Candidate, String> {
    choose(
        input,
        pod,
        diagnosis,
        &PreemptionAdvice::default(),
        &mut PluginSet::default(),
    )
}

/// Like [`preempt`]. Adds to `refused_by` the plugins that refuse a node even without its victims, because a change
/// that concerns them may make preemption possible.
pub(crate) fn choose(
    input: Input,
    pod: &Pod,
    diagnosis: &Diagnosis,
    advice: &PreemptionAdvice,
    refused_by: &mut PluginSet,
) -> Result<Candidate, String> {
    let mut candidates = candidates(input, pod, diagnosis, advice, refused_by)?;
    if let Some(approved) = &advice.approved {
        candidates = Vec::from_iter(approved.iter().map(|(node, victims)| Candidate {
            node: *node,
            victims: victims.pods.clone(),
            violations: victims.violations,
        }));
    }
    let mut best = candidates
        .into_iter()
        .min_by_key(cost)
        .ok_or("no candidate node for preemption")?;
    best.victims.sort_by_key(|p| importance(p));
    Ok(best)
}

/// The nodes on which preemption helps, or upstream's words for why there is none.
pub(crate) fn candidates(
    input: Input,
    pod: &Pod,
    diagnosis: &Diagnosis,
    advice: &PreemptionAdvice,
    refused_by: &mut PluginSet,
) -> Result<Vec<Candidate>, String> {
    if !pod.class.preempts {
        return Err("not eligible due to preemptionPolicy=Never.".into());
    }
    if waits_for_victims(input, pod, diagnosis, advice) {
        return Err("not eligible due to a terminating pod on the nominated node.".into());
    }
    let helpable = diagnosis.helpable();
    let args = &input.profile.args;
    let wanted =
        (helpable.len() * args.min_candidate_nodes_percentage / 100).max(args.min_candidate_nodes_absolute);
    let mut cycle = Cycle::new(input.cluster, input.columns);
    for enabled in &input.profile.cluster_filters {
        enabled.filter.prepare(&mut cycle, &pod.class);
    }
    let allowances = Allowances::after_unseen_deletions(input);
    let (mut candidates, mut reasons) = (Vec::new(), Vec::new());
    let start = if helpable.is_empty() {
        0
    } else {
        input.tie_break as usize % helpable.len()
    };
    for node in helpable.iter().cycle().skip(start).take(helpable.len()) {
        match try_node(input, &mut cycle, pod, *node, &allowances, refused_by) {
            Ok(candidate) => candidates.push(candidate),
            Err(why) => reasons.extend(why),
        }
        let harmless = candidates.iter().any(|c| c.violations == 0);
        if candidates.len() >= wanted && harmless {
            break;
        }
    }
    if !candidates.is_empty() {
        return Ok(candidates);
    }
    let rest = diagnosis.total - helpable.len();
    let rest = (rest > 0).then_some((NOT_HELPFUL, rest));
    Err(histogram(
        diagnosis.total,
        reasons.into_iter().map(|r| (r, 1)).chain(rest),
    ))
}

/// Whether a pod terminates because a scheduler preempted it.
pub(crate) fn is_preempted(pod: &api::Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    pod.metadata.deletion_timestamp.is_some()
        && conditions.into_iter().flatten().any(|condition| {
            condition.type_ == "DisruptionTarget"
                && condition.status == "True"
                && condition.reason.as_deref() == Some(DISRUPTION_REASON)
        })
}

/// The pod has made room on its nominated node already and the victims are still ending. A pod that terminates for
/// another reason does not count: it may be stuck, and says nothing about the room that was made.
fn waits_for_victims(input: Input, pod: &Pod, diagnosis: &Diagnosis, advice: &PreemptionAdvice) -> bool {
    let nominated = input
        .nominations
        .node_of(&pod.uid)
        .and_then(|name| input.cluster.find(name));
    let preempted = &input.cluster.details.preempted;
    nominated.is_some_and(|index| {
        let node = input.cluster.node(index);
        (diagnosis.helpable().contains(&index) || advice.resolvable.contains(&node.name))
            && node
                .pods
                .iter()
                .any(|p| p.class.priority < pod.class.priority && preempted.contains_key(&p.uid))
    })
}

/// The fewest victims on one node: take all pods of lower priority away, then put back each that may stay.
fn try_node(
    input: Input,
    cycle: &mut Cycle,
    pod: &Pod,
    index: NodeIndex,
    allowances: &Allowances,
    refused_by: &mut PluginSet,
) -> Result<Candidate, Vec<Reason>> {
    let mut node: Node = input.cluster.node(index).clone();
    let ahead = input.nominations.ahead_of(pod, &node.name);
    let mut lower: Vec<Arc<Pod>> = node
        .pods
        .iter()
        .filter(|p| p.class.priority < pod.class.priority)
        .cloned()
        .collect();
    if lower.is_empty() {
        return Err(vec![NO_VICTIMS]);
    }
    lower.sort_by_key(|p| importance(p));
    for victim in &lower {
        node.remove_pod(&victim.uid);
    }
    shift_all(input.profile, cycle, &pod.class, index, &lower, -1);
    // The pod must fit without the nominated pods too, because they may never come.
    let (mut verdict, mut row) =
        full_check(input.profile, cycle, &pod.class, NodeView { index, node: &node });
    ahead.iter().for_each(|p| node.add_pod(p.clone()));
    shift_all(input.profile, cycle, &pod.class, index, &ahead, 1);
    if verdict.fits() && !ahead.is_empty() {
        (verdict, row) = full_check(input.profile, cycle, &pod.class, NodeView { index, node: &node });
    }
    let result = if verdict.fits() {
        let mut victims = Vec::new();
        let mut violations = 0;
        for (one, violates) in reprieve_order(input, allowances.clone(), &lower) {
            if !put_back(input, cycle, pod, &mut node, index, &one) {
                violations += usize::from(violates);
                victims.push(one);
            }
        }
        Ok((victims, violations))
    } else {
        refused_by.insert(row);
        Err(verdict.reasons().to_vec())
    };
    // The cycle is shared by all trials: leave it as it was found.
    let kept: &[Arc<Pod>] = result.as_ref().map_or(&lower, |(victims, _)| victims);
    shift_all(input.profile, cycle, &pod.class, index, kept, 1);
    shift_all(input.profile, cycle, &pod.class, index, &ahead, -1);
    let (mut victims, violations) = result?;
    victims.sort_by_key(|p| importance(p));
    Ok(Candidate {
        node: index,
        victims,
        violations,
    })
}

/// Puts a pod back on the trial's node; takes it off again where the incoming pod then does not fit.
fn put_back(
    input: Input,
    cycle: &mut Cycle,
    pod: &Pod,
    node: &mut Node,
    index: NodeIndex,
    one: &Arc<Pod>,
) -> bool {
    let single = std::slice::from_ref(one);
    node.add_pod(one.clone());
    shift_all(input.profile, cycle, &pod.class, index, single, 1);
    let (verdict, _) = full_check(input.profile, cycle, &pod.class, NodeView { index, node });
    if verdict.fits() {
        return true;
    }
    node.remove_pod(&one.uid);
    shift_all(input.profile, cycle, &pod.class, index, single, -1);
    false
}

/// Higher priority first, then the one that runs longer.
fn importance(pod: &Pod) -> (Reverse<i32>, i64) {
    (Reverse(pod.class.priority), pod.started_s.unwrap_or(i64::MAX))
}

/// The order in which pods are spared, and whether the deletion of each would violate a disruption budget.
///
/// Violating pods come first. Pods that are already preempted come last, because sparing them saves nothing, and
/// choosing them again violates nothing.
fn reprieve_order(
    input: Input,
    mut allowances: Allowances,
    by_importance: &[Arc<Pod>],
) -> Vec<(Arc<Pod>, bool)> {
    let preempted = &input.cluster.details.preempted;
    let mut order = Vec::from_iter(by_importance.iter().map(|pod| {
        let victim = preempted.get(&pod.uid);
        let is_counted = victim.is_some_and(|victim| !victim.deleting);
        let exceeds = !is_counted && allowances.take(input, pod);
        (pod.clone(), exceeds && victim.is_none())
    }));
    order.sort_by_key(|(pod, violates)| (preempted.contains_key(&pod.uid), !violates));
    order
}

/// The disruptions that budgets still allow, where that is fewer than their status says.
#[derive(Clone, Default)]
struct Allowances(HashMap<ObjectKey, i32>);

impl Allowances {
    /// A budget's status does not have the victims whose deletion the watch has not even shown.
    fn after_unseen_deletions(input: Input) -> Self {
        let mut allowances = Self::default();
        for victim in input
            .cluster
            .details
            .preempted
            .values()
            .filter(|pod| !pod.deleting)
        {
            allowances.take(input, victim);
        }
        allowances
    }

    /// Counts the disruption of a pod, and returns whether it violates a budget.
    fn take(&mut self, input: Input, pod: &Pod) -> bool {
        let mut violates = false;
        for (key, budget) in input.cluster.objects.budgets_of(pod) {
            if !budget.disrupted.contains(&pod.name) {
                let left = self.0.entry(key.clone()).or_insert(budget.allowed);
                *left -= 1;
                violates |= *left < 0;
            }
        }
        violates
    }
}

/// Upstream's order of preference, smallest first: violated budgets, highest victim's priority, sum of priorities,
/// number of victims, and the latest start among the most important victims.
fn cost(candidate: &Candidate) -> (usize, i32, i64, usize, Reverse<i64>) {
    let priorities = || candidate.victims.iter().map(|p| p.class.priority);
    let highest = priorities().max().unwrap_or(i32::MIN);
    let sum = priorities().map(|p| i64::from(p) + i64::from(i32::MAX) + 1).sum();
    let most_important = candidate.victims.iter().filter(|p| p.class.priority == highest);
    let earliest = most_important
        .map(|p| p.started_s.unwrap_or(i64::MAX))
        .min()
        .unwrap_or(0);
    (
        candidate.violations,
        highest,
        sum,
        candidate.victims.len(),
        Reverse(earliest),
    )
}
