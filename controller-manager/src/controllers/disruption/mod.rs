//! Disruption controller: computes how many pods of a PodDisruptionBudget may be evicted.
//!
//! `maxUnavailable` and percentages refer to the replicas of the pods' controllers, read from the caches or, for custom
//! resources, from the scale subresource. An admitted eviction stays in `disruptedPods` until the pod terminates, for at
//! most two minutes.

mod stale_condition;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, OwnerReference, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_client::{Event, Informer, Key, path_segment};
use keelson_controller::{Action, Note, Plan, Queue};
use keelson_rules::selector;

use crate::context::Context;
use crate::owner::Dependent;
use crate::pod_cache::CachedPod;
use crate::scaled::absolute;
use crate::selector_text::selector_text;
use crate::{discovery, owner, pods, triggers};

const NAME: &str = "disruption-controller";
/// Source of its events.
const SOURCE: &str = "controllermanager";
/// Scale subresources cannot be watched, so they are read again at this interval.
const SCALE_RESYNC: Duration = Duration::from_secs(30);
/// How long an admitted eviction counts before its pod must be terminating.
const EVICTION_WAIT_S: i64 = 120;

/// Starts the controller.
pub fn start(context: &Context) {
    let budgets = context.informer::<PodDisruptionBudget>();
    let pods = context.cached_pods();
    let queue = Queue::default();
    triggers::on_self(&budgets, &queue);
    let (all, changed) = (budgets.clone(), queue.clone());
    pods.on(move |event| {
        let (before, after) = match event {
            Event::Modified { old, new } => (Some(old), new),
            Event::Added(pod) | Event::Deleted(pod) => (None, pod),
        };
        for budget in all.list_namespace(after.identity.namespace.as_deref().unwrap_or_default()) {
            if selects(&budget, after) || before.is_some_and(|pod| selects(&budget, pod)) {
                changed.add(Key::of(budget.as_ref()));
            }
        }
    });
    let controller = Budgets {
        client: context.client.clone(),
        discovery: discovery::Cached::default(),
        budgets,
        pods,
        sets: context.informer::<ReplicaSet>(),
        deployments: context.informer::<Deployment>(),
        stateful: context.informer::<StatefulSet>(),
        replication: context.informer::<ReplicationController>(),
    };
    on_workload_scaled(&controller, &queue);
    stale_condition::start(context);
    let (controller, executor) = (Arc::new(controller), context.executor(SOURCE));
    context.drive(
        NAME,
        queue,
        context.config.concurrent.disruption_syncs,
        move |key: Key| {
            let (controller, executor) = (controller.clone(), executor.clone());
            async move {
                let plan = controller.plan(&key).await;
                let again = plan.retry_after;
                executor.execute(plan).await?;
                Ok(again)
            }
        },
    );
}

/// Queues a namespace's budgets when one of its workloads is scaled.
fn on_workload_scaled(controller: &Budgets, queue: &Queue<Key>) {
    let all = controller.budgets.clone();
    let queue = queue.clone();
    let in_namespace = move |namespace: Option<&String>| {
        let budgets = all.list_namespace(namespace.map_or("", String::as_str));
        budgets
            .iter()
            .for_each(|budget| queue.add(Key::of(budget.as_ref())));
    };
    let deployments = in_namespace.clone();
    controller.deployments.on(move |event| {
        let size = |d: &Deployment| d.spec.as_ref().and_then(|s| s.replicas);
        if matches!(event, Event::Modified { old, new } if size(old) != size(new)) {
            deployments(event.object().metadata.namespace.as_ref());
        }
    });
    controller.stateful.on(move |event| {
        let size = |s: &StatefulSet| s.spec.as_ref().and_then(|s| s.replicas);
        if matches!(event, Event::Modified { old, new } if size(old) != size(new)) {
            in_namespace(event.object().metadata.namespace.as_ref());
        }
    });
}

fn selects(budget: &PodDisruptionBudget, pod: &CachedPod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|s| selector::matches(s, pod.labels()))
}

struct Budgets {
    client: kube::Client,
    discovery: discovery::Cached,
    budgets: Informer<PodDisruptionBudget>,
    pods: Informer<CachedPod>,
    sets: Informer<ReplicaSet>,
    deployments: Informer<Deployment>,
    stateful: Informer<StatefulSet>,
    replication: Informer<ReplicationController>,
}

impl Budgets {
    /// The UID and replica count of the workload that controls a pod.
    fn size_of(&self, pod: &CachedPod) -> Option<(String, i32)> {
        let owner = pod
            .controller()
            .filter(|owner| matches!(owner.api_version.as_str(), "v1" | "apps/v1"))?;
        let namespace = pod.identity.namespace.as_deref().unwrap_or_default();
        let size = match owner.kind.as_str() {
            "ReplicaSet" => {
                let set = self.sets.get(namespace, &owner.name)?;
                let above = owner::controller_of(&set.metadata).filter(|o| o.kind == "Deployment");
                if let Some(above) = above {
                    let deployment = self.deployments.get(namespace, &above.name)?;
                    return Some((above.uid.clone(), deployment.spec.as_ref()?.replicas.unwrap_or(1)));
                }
                set.spec.as_ref()?.replicas
            }
            "StatefulSet" => self.stateful.get(namespace, &owner.name)?.spec.as_ref()?.replicas,
            "ReplicationController" => {
                self.replication
                    .get(namespace, &owner.name)?
                    .spec
                    .as_ref()?
                    .replicas
            }
            _ => return None,
        };
        Some((owner.uid.clone(), size.unwrap_or(1)))
    }

    /// The replicas of any other controller, if it has a scale subresource.
    async fn fetch_size(&self, namespace: &str, owner: &OwnerReference) -> Result<Option<i32>, kube::Error> {
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        let Some(resource) = self
            .discovery
            .find(&self.client, |r| r.group == group && r.kind == owner.kind)
            .await?
        else {
            return Ok(None);
        };
        let name = path_segment(&owner.name);
        let request =
            http::Request::get(format!("{}/{name}/scale", resource.path(Some(namespace)))).body(Vec::new());
        let scale: Scale = self
            .client
            .request(request.map_err(kube::Error::HttpError)?)
            .await?;
        Ok((scale.metadata.uid.as_ref() == Some(&owner.uid))
            .then(|| scale.spec.and_then(|spec| spec.replicas).unwrap_or(0)))
    }

    async fn plan(&self, key: &Key) -> Plan {
        let Some(budget) = self.budgets.get_key(key) else {
            return Plan::nothing();
        };
        let mut selected = self.pods.list_namespace(&key.namespace);
        selected.retain(|pod| selects(&budget, pod));
        let min_available = budget.spec.as_ref().and_then(|spec| spec.min_available.as_ref());
        let needs_sizes = !matches!(min_available, Some(IntOrString::Int(_)));
        let mut fetched = HashMap::new();
        for pod in &selected {
            if needs_sizes
                && let Some(owner) = pod.controller()
                && !fetched.contains_key(&owner.uid)
                && self.size_of(pod).is_none()
            {
                let size = self.fetch_size(&key.namespace, owner).await;
                let size = size.unwrap_or_else(|error| {
                    tracing::debug!(budget = %key, owner = owner.name, "cannot read the scale: {error}");
                    None
                });
                fetched.insert(owner.uid.clone(), size);
            }
        }
        let size_of = |pod: &CachedPod| {
            let uid = &pod.controller()?.uid;
            self.size_of(pod)
                .or_else(|| Some((uid.clone(), (*fetched.get(uid)?)?)))
        };
        let mut plan = reconcile(&budget, &selected, &size_of, Timestamp::now());
        if !fetched.is_empty() {
            plan.again_after(SCALE_RESYNC);
        }
        plan
    }
}

type SizeOf<'a> = &'a dyn Fn(&CachedPod) -> Option<(String, i32)>;

fn reconcile(
    budget: &PodDisruptionBudget,
    selected: &[Arc<CachedPod>],
    size_of: SizeOf,
    now: Timestamp,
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
            let (disrupted, due) = still_disrupted(budget, selected, now);
            if let Some(due_s) = due {
                plan.again_after(Duration::from_secs(due_s.unsigned_abs()));
            }
            counted(budget, selected, expected, desired, disrupted, now)
        }
        Err(unmanaged) => {
            let message = format!("Failed to calculate the number of expected pods: {unmanaged}");
            plan.note(Note::warning(
                budget,
                "CalculateExpectedPodCountFailed",
                message.clone(),
            ));
            failed(budget, message, now)
        }
    };
    if budget.status.as_ref() != Some(&status) {
        let mut updated = budget.clone();
        updated.status = Some(status);
        plan.status = Some(Action::update_status(&updated));
    }
    plan
}

/// The warning for a budget that is relative to its workloads' sizes and selects pods without a controller.
fn unmanaged_pods(
    budget: &PodDisruptionBudget,
    spec: &PodDisruptionBudgetSpec,
    selected: &[Arc<CachedPod>],
) -> Option<Note> {
    let is_relative =
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)));
    let has_unmanaged = selected.iter().any(|pod| pod.controller().is_none());
    (is_relative && has_unmanaged).then(|| {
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

/// Admitted evictions whose pods are not terminating yet, and the seconds until the next one expires.
fn still_disrupted(
    budget: &PodDisruptionBudget,
    selected: &[Arc<CachedPod>],
    now: Timestamp,
) -> (BTreeMap<String, Time>, Option<i64>) {
    let before = budget
        .status
        .as_ref()
        .and_then(|s| s.disrupted_pods.clone())
        .unwrap_or_default();
    let mut due: Option<i64> = None;
    let existing = before
        .into_iter()
        .filter(|(name, since)| {
            let here = selected.iter().any(|pod| {
                pod.identity.name.as_ref() == Some(name) && pod.identity.deletion_timestamp.is_none()
            });
            let left = since.0.as_second() + EVICTION_WAIT_S - now.as_second();
            if here && left > 0 {
                due = Some(due.map_or(left, |due| due.min(left)));
            }
            here && left > 0
        })
        .collect();
    (existing, due)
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
    let (value, reason) = if allowed > 0 {
        ("True", "SufficientPods")
    } else {
        ("False", "InsufficientPods")
    };
    PodDisruptionBudgetStatus {
        observed_generation: budget.metadata.generation,
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        expected_pods: Some(expected),
        disruptions_allowed: Some(allowed),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        conditions: Some(vec![condition(budget, value, reason, String::new(), now)]),
    }
}

/// After a failed sync, no disruption is allowed.
fn failed(budget: &PodDisruptionBudget, message: String, now: Timestamp) -> PodDisruptionBudgetStatus {
    PodDisruptionBudgetStatus {
        disruptions_allowed: Some(0),
        observed_generation: budget.metadata.generation,
        conditions: Some(vec![condition(budget, "False", "SyncFailed", message, now)]),
        ..budget.status.clone().unwrap_or_default()
    }
}

fn condition(
    budget: &PodDisruptionBudget,
    status: &str,
    reason: &str,
    message: String,
    now: Timestamp,
) -> Condition {
    let conditions = budget.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let existing = conditions
        .into_iter()
        .find(|c| c.type_ == "DisruptionAllowed" && c.status == status);
    Condition {
        type_: "DisruptionAllowed".to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: budget.metadata.generation,
        last_transition_time: existing.map_or(Time(now), |c| c.last_transition_time.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cached;
    use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};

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
        let plan = reconcile(budget, pods, &size_of, Timestamp::from_second(1000).unwrap());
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
        let status = allowed(&budget, &[pod("a", true), pod("b", true)], Some(2));
        assert_eq!(
            (status.current_healthy, status.disruptions_allowed),
            (Some(1), Some(0))
        );
        assert_eq!(status.disrupted_pods.unwrap().len(), 1);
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
                Timestamp::UNIX_EPOCH,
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
