//! Removes the reservations of finished and deleted pods, and deallocates claims that nobody has reserved.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Plan, Queue};
use keelson_rules::devices::{self, FINALIZER};
use keelson_rules::extended_resources;

use super::pod_claim_name;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{owner, pods, protection, triggers};

/// Index of claims by the uids of the pods that have reserved them.
pub(in crate::controllers) const BY_CONSUMER: &str = "consumer";

pub(in crate::controllers) fn by_consumer(claim: &ResourceClaim) -> Vec<String> {
    devices::reserving_pods(claim)
        .map(|pod| pod.uid.clone())
        .collect()
}

pub(super) fn start(context: &Context, pods: &Informer<CachedPod>, claims: &Informer<ResourceClaim>) {
    claims.add_index(BY_CONSUMER, by_consumer);
    let (all, queue) = (claims.clone(), Queue::default());
    triggers::on_self(claims, &queue);
    triggers::on_change(pods, &queue, move |event| {
        let pod = event.object();
        let uid = pod
            .identity
            .uid
            .as_ref()
            .filter(|_| matches!(event, Event::Deleted(_)) || is_done(pod));
        uid.map_or_else(Vec::new, |uid| {
            triggers::keys(&[all.by_index(BY_CONSUMER, uid), all.by_index(owner::INDEX, uid)].concat())
        })
    });
    let (pods, workers) = (pods.clone(), context.config.concurrent.resourceclaim_syncs);
    context.run_each(
        "resource_claim_release",
        claims,
        queue,
        workers,
        move |claim, _| reconcile(claim, |key| pods.get_key(key)),
    );
}

/// Whether none of the pod's containers runs or ever will.
fn is_done(pod: &CachedPod) -> bool {
    pods::is_finished(pod) || (pods::is_terminating(pod) && pods::node_name(pod).is_empty())
}

fn reconcile(claim: &ResourceClaim, cached_pod: impl Fn(&Key) -> Option<Arc<CachedPod>>) -> Plan {
    let key = |name: &str| Key::new(&Key::of(claim).namespace, name);
    let pod =
        |name: &str, uid: &str| cached_pod(&key(name)).filter(|pod| pod.identity.uid.as_deref() == Some(uid));
    for consumer in devices::reserving_pods(claim) {
        match pod(&consumer.name, &consumer.uid) {
            Some(pod) if !is_done(&pod) => {}
            Some(_) => return Plan::of(vec![unreserve(claim, &consumer.uid)]),
            None => {
                return Plan::of(vec![
                    unreserve(claim, &consumer.uid).if_gone::<Pod>(&key(&consumer.name), &consumer.uid),
                ]);
            }
        }
    }
    if !devices::consumers(claim).is_empty() {
        return Plan::nothing();
    }
    if claim.metadata.deletion_timestamp.is_some() {
        let release = protection::reconcile(claim, FINALIZER, false);
        // Another finalizer may hold the claim, so its devices are freed first.
        return match release.actions.is_empty() || devices::allocation(claim).is_none() {
            true => release,
            false => Plan::of(vec![unreserve(claim, "")]),
        };
    }
    let is_generated = pod_claim_name(claim).is_some() || extended_resources::pod_of(claim).is_some();
    let generated_for = owner::controller_of(&claim.metadata).filter(|_| is_generated);
    let is_obsolete = generated_for
        .and_then(|owner| pod(&owner.name, &owner.uid))
        .is_some_and(|pod| is_done(&pod));
    Plan::of(is_obsolete.then(|| Action::delete(claim)).into_iter().collect())
}

fn unreserve(claim: &ResourceClaim, uid: &str) -> Action {
    let mut updated = claim.clone();
    devices::unreserve(&mut updated, uid);
    Action::update_status(&updated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn last_consumer_deallocates_the_claim() {
        let status =
            json!({"allocation": {}, "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]});
        let claim = object(json!({"metadata": {"finalizers": [FINALIZER]}, "status": status}));
        let pod = |phase: &str| {
            Some(Arc::new(object(
                json!({"metadata": {"uid": "u"}, "status": {"phase": phase}}),
            )))
        };
        assert_eq!(reconcile(&claim, |_| pod("Running")), Plan::nothing());
        assert_eq!(
            reconcile(&claim, |_| pod("Succeeded")).actions[0].body["status"],
            json!({})
        );
        assert!(
            reconcile(&claim, |_| None).actions[0].guard.is_some(),
            "the cache may lag"
        );
    }

    #[test]
    fn claim_for_extended_resources_is_deleted_when_its_pod_has_finished() {
        let owner = json!({"kind": "Pod", "name": "p", "uid": "u", "controller": true});
        let pod = Arc::new(object(
            json!({"metadata": {"uid": "u"}, "status": {"phase": "Succeeded"}}),
        ));
        for (annotations, deletions) in [
            (json!({extended_resources::CLAIM_ANNOTATION: "true"}), 1),
            (json!({}), 0),
        ] {
            let claim = object(json!({"metadata": {"annotations": annotations, "ownerReferences": [owner]}}));
            assert_eq!(
                reconcile(&claim, |_| Some(Arc::clone(&pod))).actions.len(),
                deletions
            );
        }
    }
}
