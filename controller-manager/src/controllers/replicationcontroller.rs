//! ReplicationController controller: the older kind, read as a ReplicaSet and decided by its code.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{
    ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::events::reference;
use keelson_client::{Informer, Key};
use keelson_controller::{Failure, Goal, Plan, Planner, Queue, packed};
use keelson_rules::field::Field;
use keelson_rules::selector;

use crate::clock::Now;
use crate::context::Context;
use crate::controllers::replicaset::{self, Observed};
use crate::pod_cache::CachedPod;
use crate::refusals::Refusals;
use crate::{owner, pods, triggers};

/// Upstream's event source; its controller name differs.
const SOURCE: &str = "replication-controller";
const NAME: &str = "replicationcontroller-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let controllers = context.informer::<ReplicationController>();
    let pods = context.cached_pods();
    pods.add_index(owner::INDEX, owner::index);
    let queue = Queue::default();
    triggers::on_self(&controllers, &queue);
    triggers::on_owned(&pods, &queue, "ReplicationController");
    let all = controllers.clone();
    triggers::on_orphans(&pods, &queue, move |pod| {
        all.list_namespace(pod.identity.namespace.as_deref().unwrap_or_default())
            .into_iter()
            .filter(|controller| selects(controller, pod))
            .map(|controller| Key::of(controller.as_ref()))
            .collect()
    });
    let workers = context.config.concurrent.rc_syncs;
    context.run_planner(Controllers { controllers, pods }, queue, SOURCE, workers);
}

struct Controllers {
    controllers: Informer<ReplicationController>,
    pods: Informer<CachedPod>,
}

impl Planner for Controllers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        let Some(controller) = self.controllers.get_key(key) else {
            return Vec::new();
        };
        let uid = controller.metadata.uid.as_deref().unwrap_or_default();
        let mut candidates = owner::candidates(&self.pods, &key.namespace, uid);
        candidates.retain(|pod| !pods::is_finished(pod));
        let claimed = owner::claim(controller.as_ref(), candidates, |pod| selects(&controller, pod));
        owner::after_claims(vec![claimed.plan], Refusals::new(failures, now.wall), || {
            vec![reconcile(&controller, &claimed.owned, failures, now.wall)]
        })
    }

    fn goal(&self, key: &Key) -> Option<Goal> {
        let controller = self.controllers.get_key(key)?;
        let is_useful = |pod: &CachedPod| pods::is_active(pod) && selects(&controller, pod);
        pods::goal(
            reference(controller.as_ref()),
            controller.metadata.generation,
            &self.pods,
            is_useful,
        )
    }
}

fn reconcile(
    controller: &ReplicationController,
    owned: &[Arc<CachedPod>],
    failures: &[Failure],
    now: Timestamp,
) -> Plan {
    let set = as_replica_set(controller);
    let seen = Observed {
        set: &set,
        owner: owner::reference(controller),
        about: reference(controller),
        pods: owned,
        related: owned,
        last_failure: replicaset::replica_failure(failures),
    };
    let decided = replicaset::plan_set(&seen, now);
    let wanted = decided.status.map(own_status);
    let status = wanted
        .filter(|s| controller.status.as_ref() != Some(s))
        .map(|status| packed::replace_status(controller, &status));
    Plan {
        actions: decided.actions,
        status,
        retry_after: decided.retry_after,
        ..Plan::default()
    }
}

fn selects(controller: &ReplicationController, pod: &CachedPod) -> bool {
    let selector = controller.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|s| !s.is_empty() && selector::matches_map(s, pod.labels()))
}

fn as_replica_set(controller: &ReplicationController) -> ReplicaSet {
    let spec = controller.spec.clone().unwrap_or_default();
    ReplicaSet {
        metadata: controller.metadata.clone(),
        spec: Field::of(ReplicaSetSpec {
            replicas: spec.replicas,
            min_ready_seconds: spec.min_ready_seconds,
            selector: LabelSelector {
                match_labels: spec.selector,
                match_expressions: None,
            },
            template: spec.template,
        }),
        status: controller.status.clone().map(|status| ReplicaSetStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            observed_generation: status.observed_generation,
            terminating_replicas: None,
            conditions: status.conditions.map(|conditions| {
                let all = conditions.into_iter().map(|c| ReplicaSetCondition {
                    last_transition_time: c.last_transition_time,
                    message: c.message,
                    reason: c.reason,
                    status: Field::of(c.status),
                    type_: Field::of(c.type_),
                });
                all.collect()
            }),
        }),
    }
}

fn own_status(status: ReplicaSetStatus) -> ReplicationControllerStatus {
    ReplicationControllerStatus {
        replicas: status.replicas,
        fully_labeled_replicas: status.fully_labeled_replicas,
        ready_replicas: status.ready_replicas,
        available_replicas: status.available_replicas,
        observed_generation: status.observed_generation,
        conditions: status.conditions.map(|conditions| {
            let all = conditions.into_iter().map(|c| ReplicationControllerCondition {
                last_transition_time: c.last_transition_time,
                message: c.message,
                reason: c.reason,
                status: c.status.as_option().cloned().unwrap_or_default(),
                type_: c.type_.as_option().cloned().unwrap_or_default(),
            });
            all.collect()
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_round_trips() {
        let status = ReplicationControllerStatus {
            replicas: 3,
            ready_replicas: Some(2),
            observed_generation: Some(7),
            conditions: Some(vec![ReplicationControllerCondition {
                type_: "ReplicaFailure".into(),
                status: "True".into(),
                ..ReplicationControllerCondition::default()
            }]),
            ..ReplicationControllerStatus::default()
        };
        let controller = ReplicationController {
            status: Some(status.clone()),
            ..ReplicationController::default()
        };
        let read = as_replica_set(&controller).status.unwrap();
        assert_eq!(own_status(read), status);
    }
}
