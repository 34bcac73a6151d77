//! One step of a DaemonSet's rolling update. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::NodeState;
use super::revisions::Latest;
use crate::pod_cache::CachedPod;
use crate::pods;
use crate::refusals::Refusals;
use crate::scaled::absolute;

/// Whether a node may have a new pod beside its old one.
pub(super) fn surges(spec: &DaemonSetSpec) -> bool {
    !is_on_delete(spec) && absolute(rolling(spec).0, 1, true) > 0
}

fn is_on_delete(spec: &DaemonSetSpec) -> bool {
    spec.update_strategy.as_ref().and_then(|s| s.type_.as_deref()) == Some("OnDelete")
}

fn rolling(spec: &DaemonSetSpec) -> (Option<&IntOrString>, Option<&IntOrString>) {
    let strategy = spec
        .update_strategy
        .as_ref()
        .and_then(|s| s.rolling_update.as_ref());
    (
        strategy.and_then(|r| r.max_surge.as_ref()),
        strategy.and_then(|r| r.max_unavailable.as_ref()),
    )
}

fn desired(node_states: &[NodeState]) -> i32 {
    node_states.iter().filter(|state| state.should_run).count() as i32
}

/// The nodes that get a surge pod, and the old pods to delete.
pub(super) fn step(
    spec: &DaemonSetSpec,
    node_states: &[NodeState],
    latest: &Latest,
    refusals: Refusals,
    now: Timestamp,
) -> (Vec<String>, Vec<Arc<CachedPod>>) {
    if is_on_delete(spec) {
        return (Vec::new(), Vec::new());
    }
    let desired = desired(node_states);
    let surge = absolute(rolling(spec).0, desired, true);
    let default = IntOrString::Int(1);
    let unavailable = absolute(Some(rolling(spec).1.unwrap_or(&default)), desired, true);
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    let available = |pod: &CachedPod| pods::is_available(pod, min_ready_s, now);
    if surge == 0 {
        let limit = unavailable.max(desired.min(1));
        (
            Vec::new(),
            pods_to_replace(node_states, latest, limit, refusals, &available),
        )
    } else {
        plan_surge(node_states, latest, surge, refusals, &available)
    }
}

/// The node's pod of the current revision, and its pod of an older one.
fn new_and_old_pod<'a>(
    state: &'a NodeState,
    latest: &Latest,
) -> (Option<&'a Arc<CachedPod>>, Option<&'a Arc<CachedPod>>) {
    // A failed pod keeps its place until its backoff allows a replacement.
    let mut live = state
        .pods
        .iter()
        .filter(|pod| pod.identity.deletion_timestamp.is_none());
    let new = live.clone().find(|pod| latest.includes(pod));
    (new, live.find(|pod| !latest.includes(pod)))
}

fn pods_to_replace(
    node_states: &[NodeState],
    latest: &Latest,
    limit: i32,
    refusals: Refusals,
    available: &dyn Fn(&CachedPod) -> bool,
) -> Vec<Arc<CachedPod>> {
    let (mut unavailable, mut broken, mut candidates) = (0, Vec::new(), Vec::new());
    for state in node_states
        .iter()
        .filter(|state| state.should_run || !state.pods.is_empty())
    {
        match new_and_old_pod(state, latest) {
            // Such a pod is deleted in any case, and gets no replacement to wait for.
            (Some(_), _) | (_, Some(_)) if !state.should_continue => {}
            (Some(new), None) => unavailable += i32::from(!available(new)),
            (None, Some(old)) if available(old) => candidates.push(old.clone()),
            (None, Some(old)) => {
                unavailable += 1;
                broken.push(old.clone());
            }
            // A pod is being created, or an old one is terminating.
            _ => unavailable += 1,
        }
    }
    let more = usize::try_from(limit - unavailable).unwrap_or(0);
    refusals.rotate(&mut candidates);
    broken.extend(candidates.into_iter().take(more));
    broken
}

fn plan_surge(
    node_states: &[NodeState],
    latest: &Latest,
    limit: i32,
    refusals: Refusals,
    available: &dyn Fn(&CachedPod) -> bool,
) -> (Vec<String>, Vec<Arc<CachedPod>>) {
    let (mut surging, mut create, mut candidates, mut delete) = (0, Vec::new(), Vec::new(), Vec::new());
    let (mut available_pods, mut misscheduled) = (0_usize, Vec::new());
    for state in node_states {
        let (new, old) = new_and_old_pod(state, latest);
        // A node counts once, because its old pod goes when the new one is available.
        available_pods += usize::from(old.or(new).is_some_and(|pod| available(pod)));
        match (new, old) {
            (None, Some(old)) => match (state.should_run, available(old)) {
                (true, true) => candidates.push(state.node.clone()),
                (true, false) => create.push(state.node.clone()),
                (false, true) => misscheduled.push(old.clone()),
                (false, false) => delete.push(old.clone()),
            },
            (Some(new), Some(old)) if available(new) => delete.push(old.clone()),
            (Some(_), Some(_)) => surging += 1,
            _ => {}
        }
    }
    // An old pod on a node that admits no new one goes once enough others are available.
    let surplus = available_pods.saturating_sub(usize::try_from(desired(node_states)).unwrap_or(0));
    delete.extend(misscheduled.into_iter().take(surplus));
    let more = usize::try_from(limit - surging).unwrap_or(0);
    refusals.rotate(&mut candidates);
    create.extend(candidates.into_iter().take(more));
    (create, delete)
}
