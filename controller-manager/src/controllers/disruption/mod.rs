//! Disruption controller: computes how many pods of a PodDisruptionBudget may be evicted.
//!
//! `maxUnavailable` and percentages refer to the replicas of the pods' controllers, read from the caches or, for custom
//! resources, from the scale subresource. An admitted eviction stays in `disruptedPods` until the pod terminates, for at
//! most two minutes.

mod sizes;
mod stale_condition;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_client::{Informer, Key};
use keelson_controller::{Note, Plan, Queue, packed};
use keelson_rules::selector;
use parking_lot::Mutex;

use self::sizes::Sizes;
use crate::clock::{Now, time_left};
use crate::context::Context;
use crate::owner::Dependent;
use crate::pod_cache::CachedPod;
use crate::scaled::absolute;
use crate::selector_text::selector_text;
use crate::{conditions, pods, triggers};

const NAME: &str = "disruption-controller";
/// Source of its events.
const SOURCE: &str = "controllermanager";
/// Scale subresources cannot be watched, so they are read again at this interval.
const SCALE_RESYNC: Duration = Duration::from_secs(30);
/// How long an admitted eviction counts before its pod must be terminating.
const EVICTION_WAIT: Duration = Duration::from_secs(120);
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// Starts the controller.
pub fn start(context: &Context) {
    let budgets = context.informer::<PodDisruptionBudget>();
    let pods = context.cached_pods();
    let queue = Queue::default();
    triggers::on_self(&budgets, &queue);
    let all = budgets.clone();
    triggers::on_change(&pods, &queue, move |event| {
        let (before, after) = triggers::before_and_after(event);
        let mut affected =
            all.list_namespace(event.object().identity.namespace.as_deref().unwrap_or_default());
        affected.retain(|budget| before.iter().chain(&after).any(|pod| selects(budget, pod)));
        triggers::keys(&affected)
    });
    let controller = Arc::new(Budgets {
        sizes: Sizes::follow(context, &budgets, &queue),
        budgets,
        pods,
        admitted: Mutex::default(),
    });
    stale_condition::start(context);
    let (executor, workers) = (
        context.executor(SOURCE),
        context.config.concurrent.disruption_syncs,
    );
    context.drive(NAME, queue.clone(), workers, move |key: Key| {
        let (controller, executor, queue) = (controller.clone(), executor.clone(), queue.clone());
        async move {
            let plan = controller.plan(&key).await;
            // This timer also runs while a refused status is backed off.
            if let Some(pause) = plan.retry_after {
                queue.add_after(key, pause);
            }
            executor.execute(plan).await?;
            Ok(None)
        }
    });
}

fn selects(budget: &PodDisruptionBudget, pod: &CachedPod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|s| selector::matches(s, pod.labels()))
}

/// For each entry of a budget's `disruptedPods`, its stored time and when this process first saw it.
type Admitted = BTreeMap<String, (Time, Instant)>;

struct Budgets {
    budgets: Informer<PodDisruptionBudget>,
    pods: Informer<CachedPod>,
    sizes: Sizes,
    admitted: Mutex<HashMap<Key, Admitted>>,
}

impl Budgets {
    async fn plan(&self, key: &Key) -> Plan {
        let before = self.admitted.lock().remove(key).unwrap_or_default();
        let Some(budget) = self.budgets.get_key(key) else {
            return Plan::nothing();
        };
        let mut selected = self.pods.list_namespace(&key.namespace);
        selected.retain(|pod| selects(&budget, pod));
        let fetched = match budget.spec.as_ref().is_some_and(is_relative) {
            true => self.sizes.fetch_uncached(key, &selected).await,
            false => HashMap::new(),
        };
        let size_of = |pod: &CachedPod| {
            let uid = &pod.controller()?.uid;
            self.sizes
                .cached(pod)
                .or_else(|| Some((uid.clone(), (*fetched.get(uid)?)?)))
        };
        let now = Now::read();
        let admitted = next_admitted(&budget, &before, now.monotonic);
        let mut plan = reconcile(&budget, &selected, &size_of, &admitted, now);
        if !admitted.is_empty() {
            self.admitted.lock().insert(key.clone(), admitted);
        }
        if !fetched.is_empty() {
            plan.again_after(SCALE_RESYNC);
        }
        plan
    }
}

/// The stored time is from the API server's clock, so it only tells one eviction of a pod from the next.
fn next_admitted(budget: &PodDisruptionBudget, before: &Admitted, now: Instant) -> Admitted {
    let stored = budget
        .status
        .iter()
        .flat_map(|status| status.disrupted_pods.iter().flatten());
    let entry = |(name, time): (&String, &Time)| {
        let known = before.get(name).filter(|(known, _)| known == time);
        (name.clone(), known.cloned().unwrap_or((time.clone(), now)))
    };
    stored.map(entry).collect()
}

type SizeOf<'a> = &'a dyn Fn(&CachedPod) -> Option<(String, i32)>;

fn reconcile(
    budget: &PodDisruptionBudget,
    selected: &[Arc<CachedPod>],
    size_of: SizeOf,
    admitted: &Admitted,
    now: Now,
) -> Plan {
    let Some(spec) = &budget.spec else {
        return Plan::nothing();
    };
    let mut plan = Plan::nothing();
    if selected.is_empty() {
        plan.note(Note::normal(budget, "NoPods", "No matching pods found"));
    }
    let status = match expected(spec, selected, size_of) {
        Ok((expected, desired)) => {
            plan.report.notes.extend(unmanaged_pods(budget, spec, selected));
            let disrupted = still_disrupted(budget, selected, admitted, now.monotonic, &mut plan);
            counted(budget, selected, expected, desired, disrupted, now.wall)
        }
        Err(why) => {
            let message = format!("Failed to calculate the number of expected pods: {why}");
            plan.note(Note::warning(budget, "CalculateExpectedPodCountFailed", message));
            failed(budget, why, now.wall)
        }
    };
    if budget.status.as_ref() != Some(&status) {
        let mut updated = budget.clone();
        updated.status = Some(status);
        plan.status = Some(packed::update_status(&updated));
    }
    plan
}

/// Whether the budget refers to the sizes of its pods' workloads.
fn is_relative(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// The warning for a budget that is relative to its workloads' sizes and selects pods without a controller.
fn unmanaged_pods(
    budget: &PodDisruptionBudget,
    spec: &PodDisruptionBudgetSpec,
    selected: &[Arc<CachedPod>],
) -> Option<Note> {
    let has_unmanaged = selected.iter().any(|pod| pod.controller().is_none());
    (is_relative(spec) && has_unmanaged).then(|| {
        let message = format!(
            "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the \
             status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for \
             these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
            selector_text(spec.selector.as_ref())
        );
        Note::warning(budget, "UnmanagedPods", message)
    })
}

/// The expected number of pods, and how many must stay healthy.
fn expected(
    spec: &PodDisruptionBudgetSpec,
    selected: &[Arc<CachedPod>],
    size_of: SizeOf,
) -> Result<(i32, i32), String> {
    if let Some(IntOrString::Int(least)) = &spec.min_available {
        return Ok((selected.len() as i32, *least));
    }
    // A budget without a limit expects no pods, and therefore allows no eviction.
    if !is_relative(spec) {
        return Ok((0, 0));
    }
    let mut sizes: HashMap<String, i32> = HashMap::new();
    for pod in selected {
        if pod.controller().is_none() {
            continue;
        }
        let (uid, size) = size_of(pod).ok_or_else(|| {
            let name = pod.identity.name.as_deref().unwrap_or_default();
            format!("found no controllers for pod {name:?}")
        })?;
        sizes.insert(uid, size);
    }
    let total = sizes.into_values().fold(0, i32::saturating_add);
    if let Some(most) = &spec.max_unavailable {
        return Ok((total, (total - absolute(Some(most), total, true)).max(0)));
    }
    Ok((total, absolute(spec.min_available.as_ref(), total, true)))
}

/// The admitted evictions whose pods are not terminating yet. Adds their timer, or the event of their expiry, to `plan`.
fn still_disrupted(
    budget: &PodDisruptionBudget,
    selected: &[Arc<CachedPod>],
    admitted: &Admitted,
    now: Instant,
    plan: &mut Plan,
) -> BTreeMap<String, Time> {
    let mut disrupted = BTreeMap::new();
    for pod in selected
        .iter()
        .filter(|pod| pod.identity.deletion_timestamp.is_none())
    {
        let name = pod.identity.name.as_deref().unwrap_or_default();
        let Some((time, since)) = admitted.get(name) else {
            continue;
        };
        let left = time_left(EVICTION_WAIT, *since, now);
        if left.is_zero() {
            let text = format!(
                "Pod was expected by PDB {} to be deleted but it wasn't",
                Key::of(budget)
            );
            plan.note(Note::warning(pod.as_ref(), "NotDeleted", text));
        } else {
            plan.again_after(left);
            disrupted.insert(name.to_owned(), time.clone());
        }
    }
    disrupted
}

fn counted(
    budget: &PodDisruptionBudget,
    selected: &[Arc<CachedPod>],
    expected: i32,
    desired: i32,
    disrupted: BTreeMap<String, Time>,
    now: Timestamp,
) -> PodDisruptionBudgetStatus {
    let healthy = selected
        .iter()
        .filter(|pod| pod.identity.deletion_timestamp.is_none() && pods::is_ready(pod))
        .filter(|pod| !disrupted.contains_key(pod.identity.name.as_deref().unwrap_or_default()))
        .count() as i32;
    let allowed = if expected <= 0 {
        0
    } else {
        (healthy - desired).max(0)
    };
    let reason = if allowed > 0 {
        "SufficientPods"
    } else {
        "InsufficientPods"
    };
    let condition = conditions::new(
        &budget.metadata,
        DISRUPTION_ALLOWED,
        allowed > 0,
        reason,
        String::new(),
        now,
    );
    PodDisruptionBudgetStatus {
        observed_generation: budget.metadata.generation,
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        expected_pods: Some(expected),
        disruptions_allowed: Some(allowed),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        conditions: Some(with_condition(budget, condition)),
    }
}

/// After a failed sync, no disruption is allowed. The counts stay as they are, and so does their generation.
fn failed(budget: &PodDisruptionBudget, message: String, now: Timestamp) -> PodDisruptionBudgetStatus {
    let before = budget.status.clone().unwrap_or_default();
    let condition = Condition {
        observed_generation: before.observed_generation,
        ..conditions::new(
            &budget.metadata,
            DISRUPTION_ALLOWED,
            false,
            "SyncFailed",
            message,
            now,
        )
    };
    PodDisruptionBudgetStatus {
        disruptions_allowed: Some(0),
        conditions: Some(with_condition(budget, condition)),
        ..before
    }
}

fn with_condition(budget: &PodDisruptionBudget, condition: Condition) -> Vec<Condition> {
    let mut all = budget
        .status
        .as_ref()
        .and_then(|status| status.conditions.clone())
        .unwrap_or_default();
    conditions::set(&mut all, condition);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{both_clocks, cached, instant};
    use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

    fn pod(name: &str, ready: bool) -> Arc<CachedPod> {
        let mut pod = Pod::default();
        pod.metadata.name = Some(name.into());
        pod.metadata.owner_references = Some(vec![OwnerReference {
            controller: Some(true),
            ..OwnerReference::default()
        }]);
        pod.status = Some(PodStatus {
            conditions: ready.then(|| {
                vec![PodCondition {
                    type_: "Ready".into(),
                    status: "True".into(),
                    ..PodCondition::default()
                }]
            }),
            ..PodStatus::default()
        });
        cached(pod)
    }

    fn budget(min: Option<IntOrString>, max: Option<IntOrString>) -> PodDisruptionBudget {
        PodDisruptionBudget {
            spec: Some(PodDisruptionBudgetSpec {
                min_available: min,
                max_unavailable: max,
                ..PodDisruptionBudgetSpec::default()
            }),
            ..PodDisruptionBudget::default()
        }
    }

    fn allowed(
        budget: &PodDisruptionBudget,
        pods: &[Arc<CachedPod>],
        size: Option<i32>,
    ) -> PodDisruptionBudgetStatus {
        let size_of = |_: &CachedPod| size.map(|size| ("u".to_owned(), size));
        let plan = reconcile(budget, pods, &size_of, &Admitted::new(), both_clocks(0));
        serde_json::from_value(plan.status.unwrap().body["status"].clone()).unwrap()
    }

    #[test]
    fn budgets_are_counted() {
        let pods = [pod("a", true), pod("b", true), pod("c", false)];
        let int = |n| Some(IntOrString::Int(n));
        let percent = |t: &str| Some(IntOrString::String(t.into()));
        let table = [
            (budget(int(1), None), Some(3), (2, 1, 1)),
            (budget(int(2), None), None, (2, 2, 0)),
            (budget(None, int(1)), Some(3), (2, 2, 0)),
            (budget(None, int(2)), Some(3), (2, 1, 1)),
            (budget(percent("50%"), None), Some(3), (2, 2, 0)),
        ];
        for (budget, size, (healthy, desired, expected)) in table {
            let status = allowed(&budget, &pods, size);
            let seen = (
                status.current_healthy,
                status.desired_healthy,
                status.disruptions_allowed,
            );
            assert_eq!(
                seen,
                (Some(healthy), Some(desired), Some(expected)),
                "{:?}",
                budget.spec
            );
        }
        let status = allowed(&budget(None, int(1)), &pods, None);
        assert_eq!(status.disruptions_allowed, Some(0));
        assert_eq!(status.conditions.unwrap()[0].reason, "SyncFailed");
    }

    #[test]
    fn admitted_eviction_counts_until_deletion_or_timeout() {
        let mut budget = budget(Some(IntOrString::Int(1)), None);
        let since = |s| Time(Timestamp::from_second(s).unwrap());
        budget.status = Some(PodDisruptionBudgetStatus {
            disrupted_pods: Some([("a".to_owned(), since(990)), ("b".to_owned(), since(10))].into()),
            ..PodDisruptionBudgetStatus::default()
        });
        let before =
            [("a", 990), ("b", 5)].map(|(name, stored)| (name.to_owned(), (since(stored), instant(0))));
        let admitted = next_admitted(&budget, &before.into(), instant(120));
        let plan = reconcile(
            &budget,
            &[pod("a", true), pod("b", true)],
            &|_| None,
            &admitted,
            both_clocks(120),
        );
        let status = &plan.status.unwrap().body["status"];
        assert_eq!([&status["currentHealthy"], &status["disruptionsAllowed"]], [1, 0]);
        assert_eq!(
            status["disruptedPods"],
            serde_json::json!({"b": since(10)}),
            "b was evicted again"
        );
        assert_eq!(
            (plan.report.notes[0].reason, plan.retry_after),
            ("NotDeleted", Some(EVICTION_WAIT))
        );
    }

    #[test]
    fn evicted_pod_that_has_finished_is_not_reported() {
        let time = Time(Timestamp::UNIX_EPOCH);
        let pod = cached(crate::testing::object(serde_json::json!({
            "metadata": {"name": "a", "deletionTimestamp": time},
            "status": {"phase": "Failed"},
        })));
        let admitted = Admitted::from([("a".to_owned(), (time, instant(0)))]);
        let mut plan = Plan::nothing();
        still_disrupted(&budget(None, None), &[pod], &admitted, instant(120), &mut plan);
        assert_eq!(plan, Plan::nothing());
    }

    #[test]
    fn warns_about_unmanaged_pods_unless_the_minimum_is_a_number() {
        let one = || Some(IntOrString::Int(1));
        for (budget, expected) in [
            (budget(None, one()), &["UnmanagedPods"][..]),
            (budget(one(), None), &[]),
        ] {
            let plan = reconcile(
                &budget,
                &[cached(Pod::default())],
                &|_| None,
                &Admitted::new(),
                both_clocks(0),
            );
            let reasons: Vec<_> = plan.report.notes.iter().map(|note| note.reason).collect();
            assert_eq!(reasons, expected);
        }
    }

    #[test]
    fn huge_workloads_allow_no_disruption() {
        let size_of = |pod: &CachedPod| pod.identity.name.clone().map(|name| (name, i32::MAX));
        let spec = budget(None, Some(IntOrString::Int(1))).spec.unwrap();
        let pods = [pod("a", true), pod("b", true)];
        assert_eq!(expected(&spec, &pods, &size_of), Ok((i32::MAX, i32::MAX - 1)));
    }
}
