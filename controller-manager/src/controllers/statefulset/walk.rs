//! Visits the ordinals and decides which pods to create, delete or wait for.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_controller::{Action, Budget, Plan, Report, packed};

use super::{
    Observed, Revisions, identity, is_on_delete, is_running_and_ready, is_terminating, live_pods, ordinals,
    partition, retention, revision_of, wanted, with_events,
};
use crate::pod_cache::CachedPod;
use crate::pods;

/// A plan for parallel pod management creates or replaces at most this many pods.
const BURST: usize = 500;

fn max_unavailable(spec: &StatefulSetSpec) -> i32 {
    let strategy = spec.update_strategy.as_ref();
    let max = strategy.and_then(|s| s.rolling_update.as_ref()?.max_unavailable.as_ref());
    crate::scaled::absolute(max, wanted(spec), false).max(1)
}

/// Upstream visits parallel replicas in batches of 1, 2, 4 and so on, and stops after a batch with a failure.
fn ends_batch(index: u32) -> bool {
    (index + 2).is_power_of_two()
}

pub(super) fn step(
    seen: &Observed,
    spec: &StatefulSetSpec,
    revisions: &Revisions,
    now: Timestamp,
) -> Vec<Plan> {
    let mut walk = Walk {
        seen,
        spec,
        revisions,
        now,
        in_order: spec.pod_management_policy.as_deref() != Some("Parallel"),
        awaits_name: false,
        budget: Budget::default(),
        creations: Vec::new(),
        updates: Vec::new(),
        deletions: Vec::new(),
        report: Report::default(),
    };
    let numbered = |pod| Some((identity::ordinal(seen.set, pod)?, pod));
    walk.visit(&seen.pods.iter().map(Arc::as_ref).filter_map(numbered).collect());
    let updates = walk.updates.into_iter().map(|update| vec![update]).collect();
    let chains = [walk.creations, updates, walk.deletions].into_iter();
    let mut plans: Vec<_> = chains.flat_map(|chains| seen.refusals.separate(chains)).collect();
    plans.push(Plan {
        report: walk.report,
        ..Plan::nothing()
    });
    plans
}

struct Walk<'a> {
    seen: &'a Observed<'a>,
    spec: &'a StatefulSetSpec,
    revisions: &'a Revisions,
    now: Timestamp,
    in_order: bool,
    /// A wanted pod cannot be created until a terminating pod with its name and another owner is gone.
    awaits_name: bool,
    /// Bounds `creations`.
    budget: Budget,
    /// The missing claims of each ordinal, and then its pod.
    creations: Vec<Vec<Action>>,
    /// Changes of the claims' owners and of the pods' labels.
    updates: Vec<Action>,
    /// The deletion of each pod, after the updates that it depends on.
    deletions: Vec<Vec<Action>>,
    report: Report,
}

impl Walk<'_> {
    fn visit(&mut self, pods: &BTreeMap<i32, &CachedPod>) {
        let (spec, range) = (self.spec, ordinals(self.spec));
        for ordinal in range.clone() {
            let is_done = self.replica(ordinal, range.start, pods.get(&ordinal).copied());
            let ends_batch = ends_batch(ordinal.abs_diff(range.start)) || ordinal + 1 == range.end;
            if (self.in_order && !is_done)
                || (self.awaits_name && ends_batch)
                || self.creations.len() + self.deletions.len() >= BURST
                || self.budget.is_spent()
            {
                return;
            }
        }
        let surplus = pods.iter().filter(|(ordinal, _)| !range.contains(ordinal));
        let surplus: Vec<_> = surplus.map(|(_, pod)| *pod).collect();
        self.scale_down(&surplus);
        let replicas = || pods.range(range.clone());
        // An update must not delete a pod while another is missing, but it goes past a deletion that is refused.
        if is_on_delete(spec)
            || (self.in_order && !surplus.is_empty())
            || replicas().count() < range.len()
            || !self.creations.is_empty()
            || !(self.deletions.is_empty() || self.seen.refusals.any())
        {
            return;
        }
        let lowest = range.start.saturating_add(partition(spec));
        let from_top = replicas()
            .rev()
            .filter(|(ordinal, _)| **ordinal >= lowest)
            .map(|(_, pod)| *pod);
        let unavailable = replicas().filter(|(_, pod)| !self.is_available(pod)).count() as i32;
        self.update(from_top, max_unavailable(spec) - unavailable);
    }

    fn wait(&mut self, why: String) {
        self.report.waiting = Some(why);
    }

    /// Handles one wanted ordinal. Returns whether it has an available pod.
    fn replica(&mut self, ordinal: i32, start: i32, pod: Option<&CachedPod>) -> bool {
        let Some(pod) = pod else {
            if retention::has_stale_claim(self.seen, self.spec, ordinal) {
                self.wait(format!("a claim of ordinal {ordinal} is being deleted"));
            } else {
                self.create(ordinal, start);
            }
            return false;
        };
        if pods::is_finished(pod) {
            if !is_terminating(pod) {
                self.delete(pod);
            }
            return false;
        }
        let (is_pending, is_available) = (pods::phase(pod) == "Pending", self.is_available(pod));
        if is_pending {
            // A claim may have been deleted while the previous pod still used it.
            let claims = self.missing_claims(ordinal);
            self.creations.extend((!claims.is_empty()).then_some(claims));
            self.report
                .notes
                .extend(retention::conflicts(self.seen, self.spec, pod));
            self.updates.extend(retention::updates(self.seen, self.spec, pod));
        }
        if is_available || !self.in_order {
            let mut updates = if is_pending {
                Vec::new()
            } else {
                retention::updates(self.seen, self.spec, pod)
            };
            updates.extend(identity::label(pod, ordinal));
            // Upstream reports these as one update of the pod.
            let last = updates
                .pop()
                .map(|last| with_events(self.seen.set, last, "update", &format!("Pod {}", name(pod))));
            self.updates.extend(updates.into_iter().chain(last));
        }
        if !is_available {
            self.wait(format!("pod {} is not available", name(pod)));
        }
        is_available
    }

    /// As many as the budget allows.
    fn missing_claims(&mut self, ordinal: i32) -> Vec<Action> {
        let (seen, spec, set) = (self.seen, self.spec, self.seen.set);
        let create = |template: &PersistentVolumeClaim| {
            let name = identity::claim_name(set, template, ordinal);
            (seen.claim)(&name).is_none().then(|| {
                let claim = identity::claim(set, spec, template, ordinal);
                let what = format!("Claim {name} Pod {}", identity::pod_name(set, ordinal));
                with_events(set, packed::create(&claim).tolerating(&[409]), "create", &what)
            })
        };
        let templates = spec.volume_claim_templates.iter().flatten();
        self.budget.take(templates.filter_map(create))
    }

    fn create(&mut self, ordinal: i32, start: i32) {
        let (set, spec) = (self.seen.set, self.spec);
        let mut chain = self.missing_claims(ordinal);
        let name = identity::pod_name(set, ordinal);
        if let Some(other) = (self.seen.any_pod)(&name) {
            self.awaits_name |= is_terminating(&other);
            self.wait(format!("pod {name} exists and does not belong to this set"));
        } else if !self.budget.is_spent() {
            let (template, revision) = if self.is_of_current(ordinal, start) {
                (&self.revisions.current_template, &self.revisions.current)
            } else {
                (&spec.template, &self.revisions.update)
            };
            let pod = identity::pod(set, spec, template, ordinal, revision);
            chain.push(with_events(
                set,
                self.budget.charge(packed::create(&pod)),
                "create",
                &format!("Pod {name}"),
            ));
        }
        self.creations.extend((!chain.is_empty()).then_some(chain));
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
            // The stored count may still include the pod that the update has deleted.
            None if self.seen.refusals.has_failed_update() => {
                let current = live_pods(self.seen.pods, &self.revisions.current);
                ordinal < start.saturating_add(current.count() as i32)
            }
            None => {
                let current = self.seen.set.status.as_ref().and_then(|s| s.current_replicas);
                ordinal < start.saturating_add(current.unwrap_or(0))
            }
        }
    }

    /// Deletes the `surplus` pods, which are sorted by ordinal, from the highest down.
    fn scale_down(&mut self, surplus: &[&CachedPod]) {
        let first_unavailable = surplus.iter().position(|pod| !self.is_available(pod));
        for (position, pod) in surplus.iter().enumerate().rev() {
            self.report
                .notes
                .extend(retention::conflicts(self.seen, self.spec, pod));
            // In order, an unavailable pod waits for the unavailable ones below it.
            let is_next = position + 1 == surplus.len()
                && (self.is_available(pod) || first_unavailable == Some(position));
            if !is_terminating(pod) && (is_next || !self.in_order) {
                self.delete(pod);
            } else {
                self.updates.extend(retention::updates(self.seen, self.spec, pod));
                self.wait(format!(
                    "surplus pod {} is terminating or waits for another",
                    name(pod)
                ));
            }
        }
    }

    fn delete(&mut self, pod: &CachedPod) {
        let mut chain = retention::before_deletion(self.seen, self.spec, pod);
        chain.push(with_events(
            self.seen.set,
            Action::delete(pod),
            "delete",
            &format!("Pod {}", name(pod)),
        ));
        self.deletions.push(chain);
    }

    /// Whether the update has to delete the pod. A finished one is replaced in any case.
    fn is_outdated(&self, pod: &CachedPod) -> bool {
        pods::is_active(pod) && revision_of(pod) != Some(&self.revisions.update)
    }

    fn is_available(&self, pod: &CachedPod) -> bool {
        !is_terminating(pod)
            && is_running_and_ready(pod)
            && pods::is_available(pod, self.spec.min_ready_seconds.unwrap_or(0), self.now)
    }

    /// Deletes the outdated pods that are not ready, which costs nothing, and the highest `budget` others.
    fn update<'p>(&mut self, from_top: impl Iterator<Item = &'p CachedPod>, budget: i32) {
        let outdated = from_top.filter(|pod| self.is_outdated(pod));
        let (working, broken): (Vec<_>, Vec<_>) = outdated.partition(|pod| is_running_and_ready(pod));
        let allowed = working.into_iter().take(usize::try_from(budget).unwrap_or(0));
        for pod in broken.into_iter().chain(allowed) {
            self.delete(pod);
        }
    }
}

fn name(pod: &CachedPod) -> &str {
    pod.identity.name.as_deref().unwrap_or_default()
}
