//! One step of a DaemonSet's rolling update. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{NodeState, hash_of};
use crate::pod_cache::CachedPod;
use crate::pods;
use crate::scaled::absolute;

/// `maxSurge` as a number.
pub(super) fn max_surge(spec: &DaemonSetSpec, node_states: &[NodeState]) -> i32 {
    let rolling = rolling(spec);
    absolute(rolling.0, desired(node_states), true)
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
    hash: &str,
    now: Timestamp,
) -> (Vec<String>, Vec<Arc<CachedPod>>) {
    let type_ = spec.update_strategy.as_ref().and_then(|s| s.type_.as_deref());
    if type_ == Some("OnDelete") {
        return (Vec::new(), Vec::new());
    }
    let surge = max_surge(spec, node_states);
    let default = IntOrString::Int(1);
    let unavailable = absolute(
        Some(rolling(spec).1.unwrap_or(&default)),
        desired(node_states),
        true,
    );
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    let available = |pod: &CachedPod| pods::is_available(pod, min_ready_s, now);
    if surge == 0 {
        (
            Vec::new(),
            pods_to_replace(node_states, hash, unavailable.max(1), &available),
        )
    } else {
        plan_surge(node_states, hash, surge, &available)
    }
}

/// The node's pod of the current revision, and its pod of an older one.
fn new_and_old_pod<'a>(
    state: &'a NodeState,
    hash: &str,
) -> (Option<&'a Arc<CachedPod>>, Option<&'a Arc<CachedPod>>) {
    let mut live = state.pods.iter().filter(|pod| pods::is_active(pod));
    let new = live.clone().find(|pod| hash_of(pod) == Some(hash));
    (new, live.find(|pod| hash_of(pod) != Some(hash)))
}

fn pods_to_replace(
    node_states: &[NodeState],
    hash: &str,
    limit: i32,
    available: &dyn Fn(&CachedPod) -> bool,
) -> Vec<Arc<CachedPod>> {
    let (mut unavailable, mut broken, mut candidates) = (0, Vec::new(), Vec::new());
    for state in node_states
        .iter()
        .filter(|state| state.should_run || !state.pods.is_empty())
    {
        match new_and_old_pod(state, hash) {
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
    broken.extend(candidates.into_iter().take(more));
    broken
}

fn plan_surge(
    node_states: &[NodeState],
    hash: &str,
    limit: i32,
    available: &dyn Fn(&CachedPod) -> bool,
) -> (Vec<String>, Vec<Arc<CachedPod>>) {
    let (mut surging, mut create, mut candidates, mut delete) = (0, Vec::new(), Vec::new(), Vec::new());
    let (mut available_pods, mut misscheduled) = (0_usize, Vec::new());
    for state in node_states {
        let (new, old) = new_and_old_pod(state, hash);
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
    create.extend(candidates.into_iter().take(more));
    (create, delete)
}
