//! ReplicaSet controller: as many pods as the ReplicaSet asks for.
//!
//! Also the whole logic of ReplicationControllers, which are read as ReplicaSets (see `replicationcontroller.rs`).
//! Invariant: at most `BURST` pods are created or deleted per plan, and fewer large ones.
//! `pods::sort_for_deletion` decides which pods go.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use keelson_client::events::reference;
use keelson_client::{EventType, Informer, Key};
use keelson_controller::{Action, Budget, Failure, Goal, Note, Plan, Planner, Queue, Verb, packed};
use keelson_rules::field::Field;
use keelson_rules::selector;

use crate::clock::Now;
#[expect(deprecated, reason = "the earlier path")]
pub use crate::compat::reconcile;
use crate::context::Context;
use crate::owner::Dependent;
use crate::pod_cache::CachedPod;
use crate::refusals::Refusals;
use crate::{owner, pods, triggers};

/// The most pods created or deleted per plan.
pub const BURST: usize = 500;

const NAME: &str = "replicaset-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let sets = context.informer::<ReplicaSet>();
    let pods = context.cached_pods();
    sets.add_index(owner::INDEX, owner::index);
    pods.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    triggers::on_self(&sets, &queue);
    triggers::on_owned(&pods, &queue, "ReplicaSet");
    let all = sets.clone();
    triggers::on_orphans(&pods, &queue, move |pod| {
        all.list_namespace(pod.identity.namespace.as_deref().unwrap_or_default())
            .into_iter()
            .filter(|set| selects(set, pod))
            .map(|set| Key::of(set.as_ref()))
            .collect()
    });
    let workers = context.config.concurrent.replicaset_syncs;
    context.run_planner(Sets { sets, pods }, queue, NAME, workers);
}

struct Sets {
    sets: Informer<ReplicaSet>,
    pods: Informer<CachedPod>,
}

impl Planner for Sets {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        let Some(set) = self.sets.get_key(key) else {
            return Vec::new();
        };
        let uid = set.metadata.uid.as_deref().unwrap_or_default();
        let mut candidates = owner::candidates(&self.pods, &key.namespace, uid);
        candidates.retain(|pod| !pods::is_finished(pod));
        let claimed = owner::claim(set.as_ref(), candidates, |pod| selects(&set, pod));
        owner::after_claims(vec![claimed.plan], Refusals::new(failures, now.wall), || {
            vec![self.plan(&set, &claimed.owned, replica_failure(failures), now.wall)]
        })
    }

    fn goal(&self, key: &Key) -> Option<Goal> {
        let set = self.sets.get_key(key)?;
        let is_useful = |pod: &CachedPod| pods::is_active(pod) && selects(&set, pod);
        pods::goal(
            reference(set.as_ref()),
            set.metadata.generation,
            &self.pods,
            is_useful,
        )
    }
}

/// The failure that the `ReplicaFailure` condition reports.
pub(super) fn replica_failure(failures: &[Failure]) -> Option<&Failure> {
    failures
        .iter()
        .find(|failure| matches!(failure.verb, Verb::Create | Verb::Delete))
}

impl Sets {
    fn plan(
        &self,
        set: &ReplicaSet,
        owned: &[Arc<CachedPod>],
        last_failure: Option<&Failure>,
        now: Timestamp,
    ) -> Plan {
        let siblings: Vec<Arc<CachedPod>> = owner::controller_of(&set.metadata)
            .map(|parent| self.sets.by_index(owner::INDEX, &parent.uid))
            .unwrap_or_default()
            .iter()
            .filter_map(|sibling| sibling.metadata.uid.as_ref())
            .flat_map(|uid| self.pods.by_index(owner::INDEX, uid))
            .collect();
        let plan = plan_set(
            &Observed {
                set,
                owner: owner::reference(set),
                about: reference(set),
                pods: owned,
                related: &siblings,
                last_failure,
            },
            now,
        );
        let status = plan.status.map(|status| packed::replace_status(set, &status));
        Plan {
            actions: plan.actions,
            status,
            retry_after: plan.retry_after,
            ..Plan::default()
        }
    }
}

fn selects(set: &ReplicaSet, pod: &CachedPod) -> bool {
    let selector = set.spec.as_option().map(|spec| &spec.selector);
    selector.is_some_and(|s| !selector::is_empty(s) && selector::matches(s, pod.labels()))
}

/// The input of a reconcile.
pub struct Observed<'a, P = Pod> {
    /// The set, or a ReplicationController read as one.
    pub set: &'a ReplicaSet,
    /// The owner reference for its pods.
    pub owner: OwnerReference,
    /// The subject of its events.
    pub about: k8s_openapi::api::core::v1::ObjectReference,
    /// The pods it owns, in any state.
    pub pods: &'a [Arc<P>],
    /// Pods of all sets with the same parent, itself included.
    pub related: &'a [Arc<P>],
    /// The failure of the previous plan.
    pub last_failure: Option<&'a Failure>,
}

/// A plan whose status is not yet an action, because two kinds share it.
#[derive(Debug, Default)]
pub struct SetPlan {
    /// Pods to create and delete.
    pub actions: Vec<Action>,
    /// The new status, when it differs.
    pub status: Option<ReplicaSetStatus>,
    /// When a ready pod becomes available.
    pub retry_after: Option<Duration>,
}

/// Decides on pods and status.
pub(crate) fn plan_set(seen: &Observed<CachedPod>, now: Timestamp) -> SetPlan {
    let default = ReplicaSetSpec::default();
    let spec = seen.set.spec.as_option().unwrap_or(&default);
    let active: Vec<Arc<CachedPod>> = seen
        .pods
        .iter()
        .filter(|pod| pods::is_active(pod))
        .cloned()
        .collect();
    let mut plan = SetPlan::default();
    if seen.set.metadata.deletion_timestamp.is_none() {
        plan.actions = replicas_actions(seen, spec, &active, now);
    }
    let is_needed = |failure: &&Failure| plan.actions.iter().any(|action| action.verb == failure.verb);
    let status = next_status(seen, spec, &active, seen.last_failure.filter(is_needed), now);
    plan.retry_after = availability_due(spec, &status, &active, now);
    if seen.set.status.as_ref() != Some(&status) {
        plan.status = Some(status);
    }
    plan
}

fn replicas_actions(
    seen: &Observed<CachedPod>,
    spec: &ReplicaSetSpec,
    active: &[Arc<CachedPod>],
    now: Timestamp,
) -> Vec<Action> {
    let wanted = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
    if active.len() < wanted {
        let Some(template) = &spec.template else {
            return Vec::new();
        };
        let namespace = seen.set.metadata.namespace.as_deref().unwrap_or_default();
        let pod = pods::without_spec(template, namespace, seen.owner.clone());
        let create = packed::with_member(packed::create(&pod), "spec", &template.spec)
            .on_success(note(
                seen,
                EventType::Normal,
                "SuccessfulCreate",
                "Created pod: {name}",
            ))
            .on_failure(note(
                seen,
                EventType::Warning,
                "FailedCreate",
                "Error creating: {error}",
            ));
        return Budget::default().take(std::iter::repeat_n(create, (wanted - active.len()).min(BURST)));
    }
    let mut ranked = active.to_vec();
    let surplus = (active.len() - wanted).min(BURST);
    if surplus > 0 && surplus < active.len() {
        let mut on_node: HashMap<String, usize> = HashMap::new();
        for pod in seen.related.iter().filter(|pod| pods::is_active(pod)) {
            *on_node.entry(pods::node_name(pod).to_owned()).or_default() += 1;
        }
        pods::sort_for_deletion(&mut ranked, &on_node, now);
        // An orphan whose adoption was refused must not displace an owned pod.
        ranked.sort_by_key(|pod| pod.controller().is_some());
    }
    ranked
        .iter()
        .take(surplus)
        .map(|pod| {
            Action::delete(pod.as_ref())
                .on_success(note(
                    seen,
                    EventType::Normal,
                    "SuccessfulDelete",
                    "Deleted pod: {name}",
                ))
                .on_failure(note(
                    seen,
                    EventType::Warning,
                    "FailedDelete",
                    "Error deleting: {error}",
                ))
        })
        .collect()
}

fn note(seen: &Observed<CachedPod>, type_: EventType, reason: &'static str, message: &str) -> Note {
    Note {
        object: seen.about.clone(),
        type_,
        reason,
        message: message.to_owned(),
    }
}

fn next_status(
    seen: &Observed<CachedPod>,
    spec: &ReplicaSetSpec,
    active: &[Arc<CachedPod>],
    failure: Option<&Failure>,
    now: Timestamp,
) -> ReplicaSetStatus {
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    let template_labels = spec
        .template
        .as_ref()
        .and_then(|template| template.metadata.as_ref()?.labels.clone())
        .unwrap_or_default();
    let count = |test: &dyn Fn(&CachedPod) -> bool| active.iter().filter(|pod| test(pod)).count() as i32;
    let labeled = count(&|pod| selector::matches_map(&template_labels, pod.labels()));
    let terminating =
        |pod: &&Arc<CachedPod>| pod.identity.deletion_timestamp.is_some() && !pods::is_finished(pod);
    let before = seen.set.status.clone().unwrap_or_default();
    ReplicaSetStatus {
        replicas: active.len() as i32,
        fully_labeled_replicas: positive(labeled),
        ready_replicas: positive(count(&pods::is_ready)),
        available_replicas: positive(count(&|pod| pods::is_available(pod, min_ready_s, now))),
        terminating_replicas: Some(seen.pods.iter().filter(terminating).count() as i32),
        observed_generation: seen.set.metadata.generation,
        conditions: failure_condition(before.conditions, failure, now),
    }
}

/// The API server omits zero.
fn positive(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}

fn failure_condition(
    before: Option<Vec<ReplicaSetCondition>>,
    failure: Option<&Failure>,
    now: Timestamp,
) -> Option<Vec<ReplicaSetCondition>> {
    let mut conditions = before.unwrap_or_default();
    let reason = match failure.map(|failure| failure.verb) {
        Some(Verb::Create) => Some("FailedCreate"),
        Some(Verb::Delete) => Some("FailedDelete"),
        _ => None,
    };
    let existing = conditions
        .iter()
        .position(|c| c.type_.as_option().is_some_and(|type_| type_ == "ReplicaFailure"));
    match (reason, existing) {
        (Some(reason), None) => conditions.push(ReplicaSetCondition {
            type_: Field::of("ReplicaFailure".to_owned()),
            status: Field::of("True".to_owned()),
            reason: Some(reason.to_owned()),
            message: failure.map(|failure| failure.message.clone()),
            last_transition_time: Some(Time(now)),
        }),
        (None, Some(index)) => {
            conditions.remove(index);
        }
        _ => {}
    }
    (!conditions.is_empty()).then_some(conditions)
}

/// When the next ready pod becomes available, if all are ready and some are not yet available.
fn availability_due(
    spec: &ReplicaSetSpec,
    status: &ReplicaSetStatus,
    active: &[Arc<CachedPod>],
    now: Timestamp,
) -> Option<Duration> {
    let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
    if min_ready_s == 0 || status.ready_replicas == status.available_replicas {
        return None;
    }
    let due = active
        .iter()
        .filter_map(|pod| pods::available_in_s(pod, min_ready_s, now))
        .filter(|seconds| *seconds > 0)
        .min()?;
    Some(Duration::from_secs(due.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{PodCondition, PodStatus, PodTemplateSpec};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    fn pod(name: &str, phase: &str, ready: bool) -> Arc<Pod> {
        Arc::new(Pod {
            metadata: ObjectMeta {
                name: Some(name.into()),
                ..ObjectMeta::default()
            },
            status: Some(PodStatus {
                phase: Some(phase.into()),
                conditions: ready.then(|| {
                    vec![PodCondition {
                        type_: "Ready".into(),
                        status: "True".into(),
                        last_transition_time: Some(Time(Timestamp::UNIX_EPOCH)),
                        ..PodCondition::default()
                    }]
                }),
                ..PodStatus::default()
            }),
            ..Pod::default()
        })
    }

    fn set(replicas: i32, min_ready_s: i32) -> ReplicaSet {
        ReplicaSet {
            spec: Field::of(ReplicaSetSpec {
                replicas: Some(replicas),
                min_ready_seconds: Some(min_ready_s),
                template: Some(PodTemplateSpec::default()),
                ..ReplicaSetSpec::default()
            }),
            ..ReplicaSet::default()
        }
    }

    #[expect(
        deprecated,
        reason = "the earlier function calls `plan_set`, so both are tested"
    )]
    fn decide(set: &ReplicaSet, pods: &[Arc<Pod>], failure: Option<&Failure>, at_s: i64) -> SetPlan {
        let seen = Observed {
            set,
            owner: owner::reference(set),
            about: keelson_client::events::reference(set),
            pods,
            related: &[],
            last_failure: failure,
        };
        reconcile(&seen, Timestamp::from_second(at_s).unwrap())
    }

    #[test]
    fn counts_are_met() {
        let running = [
            pod("a", "Running", true),
            pod("b", "Running", false),
            pod("c", "Failed", false),
        ];
        let table = [(4, 2, 0), (2, 0, 0), (1, 0, 1), (0, 0, 2)];
        for (replicas, created, deleted) in table {
            let plan = decide(&set(replicas, 0), &running, None, 10);
            let of = |verb| plan.actions.iter().filter(|a| a.verb == verb).count();
            assert_eq!(
                (of(Verb::Create), of(Verb::Delete)),
                (created, deleted),
                "{replicas}"
            );
        }
        let plan = decide(&set(1, 0), &running, None, 10);
        assert_eq!(plan.actions[0].target.name, "b", "the unready one goes");
        let status = plan.status.unwrap();
        assert_eq!((status.replicas, status.ready_replicas), (2, Some(1)));
    }

    #[test]
    fn a_burst_is_bounded() {
        assert_eq!(decide(&set(2000, 0), &[], None, 0).actions.len(), BURST);
    }

    #[test]
    fn availability_is_waited_for() {
        let plan = decide(&set(1, 30), &[pod("a", "Running", true)], None, 10);
        assert_eq!(plan.retry_after, Some(Duration::from_secs(20)));
        assert_eq!(plan.status.unwrap().available_replicas, None);
        let plan = decide(&set(1, 30), &[pod("a", "Running", true)], None, 30);
        assert_eq!(
            (plan.retry_after, plan.status.unwrap().available_replicas),
            (None, Some(1))
        );
    }

    #[test]
    fn failure_condition_is_set_and_cleared() {
        let failure = Failure {
            verb: Verb::Create,
            kind: "Pod".into(),
            code: 403,
            message: "exceeded quota".into(),
            namespace_terminating: false,
        };
        let mut failing = set(1, 0);
        failing.status = decide(&failing, &[], Some(&failure), 10).status;
        let condition = failing.status.clone().unwrap().conditions.unwrap().remove(0);
        assert_eq!(condition.reason.as_deref(), Some("FailedCreate"));
        assert!(
            decide(&failing, &[], Some(&failure), 20).status.is_none(),
            "settled"
        );
        assert!(
            decide(&failing, &[], None, 30)
                .status
                .unwrap()
                .conditions
                .is_none()
        );
    }

    #[test]
    fn failure_condition_ends_with_the_need_for_the_write() {
        let refused = crate::testing::failure(Verb::Create, "Pod", 403);
        let status = decide(&set(0, 0), &[], Some(&refused), 10).status.unwrap();
        assert_eq!(status.conditions, None);
    }

    #[test]
    fn orphan_that_awaits_adoption_is_the_surplus_pod() {
        let set = set(1, 0);
        let mut owned = pod("owned", "Pending", false);
        Arc::make_mut(&mut owned).metadata.owner_references = Some(vec![owner::reference(&set)]);
        let plan = decide(&set, &[owned, pod("orphan", "Running", true)], None, 10);
        assert_eq!(plan.actions[0].target.name, "orphan");
    }
}
