//! Visits the ordinals and decides which pods to create, delete or wait for.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use keelson_controller::{Action, Plan};

use super::{
    Observed, Revisions, identity, is_on_delete, is_running_and_ready, is_terminating, ordinals, partition,
    retention, revision_of, wanted, with_events,
};
use crate::pod_cache::CachedPod;
use crate::pods;

/// A plan for parallel pod management ends after this many writes.
const BURST: usize = 500;

fn max_unavailable(spec: &StatefulSetSpec) -> i32 {
    let strategy = spec.update_strategy.as_ref();
    let max = strategy.and_then(|s| s.rolling_update.as_ref()?.max_unavailable.as_ref());
    crate::scaled::absolute(max, wanted(spec), false)
}

/// Upstream visits parallel replicas in batches of 1, 2, 4 and so on, and stops after a batch with a failure.
fn ends_batch(index: u32) -> bool {
    (index + 2).is_power_of_two()
}

pub(super) fn step(seen: &Observed, spec: &StatefulSetSpec, revisions: &Revisions, now: Timestamp) -> Plan {
    let mut walk = Walk {
        seen,
        spec,
        revisions,
        now,
        in_order: spec.pod_management_policy.as_deref() != Some("Parallel"),
        is_name_taken: false,
        plan: Plan::nothing(),
    };
    let range = ordinals(spec);
    let start = range.start;
    let mut pods: BTreeMap<i32, Arc<CachedPod>> = BTreeMap::new();
    for pod in seen.pods {
        if let Some(ordinal) = identity::ordinal(seen.set, pod) {
            pods.insert(ordinal, pod.clone());
        }
    }
    for ordinal in range.clone() {
        if walk.replica(ordinal, start, pods.get(&ordinal))
            && (walk.in_order || walk.plan.actions.len() >= BURST)
        {
            return walk.plan;
        }
        if walk.is_name_taken && (ends_batch(ordinal.abs_diff(start)) || ordinal + 1 == range.end) {
            return walk.plan;
        }
    }
    let (replicas, condemned): (Vec<_>, Vec<_>) =
        pods.iter().partition(|(ordinal, _)| range.contains(ordinal));
    let mut all = replicas.iter().chain(&condemned).map(|(_, pod)| *pod);
    let first_unhealthy = all.find(|pod| !walk.is_available(pod));
    condemned.iter().for_each(|(_, pod)| walk.apply_retention(pod));
    for (_, pod) in condemned.iter().rev() {
        if walk.condemned(pod, first_unhealthy) && walk.in_order {
            return walk.plan;
        }
    }
    if walk.plan.actions.is_empty() && !is_on_delete(spec) {
        let updated = pods
            .range(start.saturating_add(partition(spec))..)
            .filter(|(ordinal, _)| range.contains(ordinal));
        let from_top = updated.rev().map(|(_, pod)| pod);
        match max_unavailable(spec) {
            ..=1 => walk.update(from_top),
            max => {
                let available = pods
                    .range(range.clone())
                    .filter(|(_, pod)| walk.is_available(pod))
                    .count() as i32;
                walk.update_several(from_top, max - (wanted(spec) - available));
            }
        }
    }
    walk.plan
}

struct Walk<'a> {
    seen: &'a Observed<'a>,
    spec: &'a StatefulSetSpec,
    revisions: &'a Revisions,
    now: Timestamp,
    in_order: bool,
    /// A wanted pod cannot be created, because another pod has its name.
    is_name_taken: bool,
    plan: Plan,
}

impl Walk<'_> {
    fn wait(&mut self, why: String) -> bool {
        self.plan.report.waiting = Some(why);
        true
    }

    /// Handles one wanted ordinal; whether later ones have to wait for it.
    fn replica(&mut self, ordinal: i32, start: i32, pod: Option<&Arc<CachedPod>>) -> bool {
        let Some(pod) = pod else {
            if retention::has_stale_claim(self.seen, self.spec, ordinal) {
                return self.wait(format!("a claim of ordinal {ordinal} is being deleted"));
            }
            self.create(ordinal, start);
            return true;
        };
        let name = pod.identity.name.clone().unwrap_or_default();
        if pods::is_finished(pod) {
            if !is_terminating(pod) {
                self.delete(pod);
            }
            return true;
        }
        let is_pending = pods::phase(pod) == "Pending";
        if is_pending {
            // A claim may have been deleted while the previous pod still used it.
            self.claims(ordinal);
        }
        let is_available = self.is_available(pod);
        if is_pending {
            self.apply_retention(pod);
        } else if is_available || !self.in_order {
            let mut updates = retention::updates(self.seen, self.spec, pod);
            // Upstream reports this as an update of the pod.
            let last = updates
                .pop()
                .map(|last| with_events(self.seen.set, last, "update", &format!("Pod {name}")));
            self.plan.actions.extend(updates.into_iter().chain(last));
        }
        !is_available && self.wait(format!("pod {name} is not available"))
    }

    fn apply_retention(&mut self, pod: &CachedPod) {
        let conflicts = retention::conflicts(self.seen, self.spec, pod);
        self.plan.report.notes.extend(conflicts);
        self.plan
            .actions
            .extend(retention::updates(self.seen, self.spec, pod));
    }

    /// Creates the missing claims of an ordinal.
    fn claims(&mut self, ordinal: i32) {
        let (set, spec) = (self.seen.set, self.spec);
        for claim in identity::claims(set, spec, ordinal) {
            let name = claim.metadata.name.clone().unwrap_or_default();
            if (self.seen.claim)(&name).is_none() {
                let what = format!("Claim {name} Pod {}", identity::pod_name(set, ordinal));
                let create = Action::create(&claim).tolerating(&[409]);
                self.plan.actions.push(with_events(set, create, "create", &what));
            }
        }
    }

    fn create(&mut self, ordinal: i32, start: i32) {
        self.claims(ordinal);
        let (set, spec) = (self.seen.set, self.spec);
        let name = identity::pod_name(set, ordinal);
        if (self.seen.pod_exists)(&name) {
            self.is_name_taken = true;
            self.wait(format!("pod {name} exists and does not belong to this set"));
            return;
        }
        let (template, revision) = if self.is_of_current(ordinal, start) {
            (&self.revisions.current_template, &self.revisions.current)
        } else {
            (&spec.template, &self.revisions.update)
        };
        let pod = identity::pod(set, spec, template, ordinal, revision);
        let what = format!("Pod {name}");
        self.plan
            .actions
            .push(with_events(set, Action::create(&pod), "create", &what));
    }

    /// Whether a new pod of this ordinal is still made from the current revision.
    fn is_of_current(&self, ordinal: i32, start: i32) -> bool {
        let rolling = self
            .spec
            .update_strategy
            .as_ref()
            .and_then(|s| s.rolling_update.as_ref());
        if is_on_delete(self.spec) {
            return false;
        }
        match rolling.and_then(|r| r.partition) {
            Some(partition) => ordinal < start.saturating_add(partition),
            None => {
                let current = self.seen.set.status.as_ref().and_then(|s| s.current_replicas);
                ordinal < start.saturating_add(current.unwrap_or(0))
            }
        }
    }

    /// Deletes a surplus pod. Returns whether lower ordinals must wait for it.
    fn condemned(&mut self, pod: &Arc<CachedPod>, first_unhealthy: Option<&Arc<CachedPod>>) -> bool {
        let name = pod.identity.name.clone().unwrap_or_default();
        if is_terminating(pod) {
            return self.wait(format!("pod {name} is terminating"));
        }
        let is_first = first_unhealthy.is_some_and(|first| first.identity.uid == pod.identity.uid);
        if self.in_order && !self.is_available(pod) && !is_first {
            return self.wait(format!("pod {name} is not ready and others are unhealthy too"));
        }
        self.delete(pod);
        true
    }

    fn delete(&mut self, pod: &Arc<CachedPod>) {
        let what = format!("Pod {}", pod.identity.name.as_deref().unwrap_or_default());
        self.plan.actions.push(with_events(
            self.seen.set,
            Action::delete(pod.as_ref()),
            "delete",
            &what,
        ));
    }

    fn is_available(&self, pod: &CachedPod) -> bool {
        !is_terminating(pod)
            && is_running_and_ready(pod)
            && pods::is_available(pod, self.spec.min_ready_seconds.unwrap_or(0), self.now)
    }

    /// Deletes the highest outdated pods, at most `budget` of them.
    fn update_several<'p>(&mut self, from_top: impl Iterator<Item = &'p Arc<CachedPod>>, budget: i32) {
        let update = self.revisions.update.as_str();
        let outdated = from_top.filter(|pod| revision_of(pod) != Some(update) && !is_terminating(pod));
        outdated
            .take(usize::try_from(budget).unwrap_or(0))
            .for_each(|pod| self.delete(pod));
    }

    /// Deletes the highest outdated pod, once those above it are available.
    fn update<'p>(&mut self, from_top: impl Iterator<Item = &'p Arc<CachedPod>>) {
        for pod in from_top {
            if revision_of(pod) != Some(&self.revisions.update) && !is_terminating(pod) {
                self.delete(pod);
                return;
            }
            if !self.is_available(pod) {
                self.wait(format!(
                    "pod {} is not updated yet",
                    pod.identity.name.as_deref().unwrap_or_default()
                ));
                return;
            }
        }
    }
}
