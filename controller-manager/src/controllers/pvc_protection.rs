//! PVC protection: keeps a deleted claim, by a finalizer, until no pod uses it.
//!
//! The cache may lag, so pods are listed live before a finalizer is removed. One list serves all claims of the namespace
//! that were already being deleted: kubelets start no later pod on such a claim.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_client::{Event, Informer, Key};

use keelson_controller::{Plan, Queue};
use kube::api::ListParams;
use kube::{Api, Client};

use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{claims, owner, protection, triggers};

const NAME: &str = "persistentvolumeclaim-protection-controller";
const FINALIZER: &str = "kubernetes.io/pvc-protection";

/// Index of claims that are being deleted, by namespace.
const DELETING: &str = "deleting";

/// Starts the controller.
pub fn start(context: &Context) {
    let claims = context.informer::<PersistentVolumeClaim>();
    let pods = context.cached_pods();
    pods.add_index(claims::INDEX, claims::index);
    claims.add_index(DELETING, |claim| {
        let meta = &claim.metadata;
        meta.namespace
            .iter()
            .filter(|_| meta.deletion_timestamp.is_some())
            .cloned()
            .collect()
    });
    let queue = Queue::default();
    triggers::on_self(&claims, &queue);
    let own = queue.clone();
    pods.on(move |event| {
        let pod = event.object();
        if matches!(event, Event::Deleted(_)) || crate::pods::is_finished(pod) {
            claims::of_pod(pod).into_iter().for_each(|claim| own.add(claim));
        }
    });
    let protection = Arc::new(Protection {
        claims,
        pods,
        client: context.client.clone(),
    });
    let executor = context.executor(NAME);
    context.drive(NAME, queue, 1, move |key: Key| {
        let (protection, executor) = (protection.clone(), executor.clone());
        async move {
            let plan = protection.decide(&key).await?;
            executor.execute(plan).await?;
            Ok(None)
        }
    });
}

struct Protection {
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<CachedPod>,
    client: Client,
}

impl Protection {
    async fn decide(&self, key: &Key) -> Result<Plan, kube::Error> {
        let Some(claim) = self.claims.get_key(key) else {
            return Ok(Plan::nothing());
        };
        let known = self.pods.by_index(claims::INDEX, &key.to_string());
        let plan = protection::reconcile(
            claim.as_ref(),
            FINALIZER,
            known.iter().any(|pod| uses(pod, &claim)),
        );
        if plan.actions.is_empty() || claim.metadata.deletion_timestamp.is_none() {
            return Ok(plan);
        }
        let mut unused: HashMap<Key, _> = self
            .claims
            .by_index(DELETING, &key.namespace)
            .into_iter()
            .map(|claim| (Key::of(claim.as_ref()), claim))
            .collect();
        let pods: Api<CachedPod> = Api::namespaced(self.client.clone(), &key.namespace);
        for pod in pods.list(&ListParams::default()).await? {
            for name in claims::of_pod(&pod) {
                if unused.get(&name).is_some_and(|claim| uses(&pod, claim)) {
                    unused.remove(&name);
                }
            }
        }
        // This key's claim goes first, so that another claim's failure cannot hold it back.
        let releases = unused
            .remove(key)
            .into_iter()
            .chain(unused.into_values())
            .flat_map(|claim| protection::reconcile(claim.as_ref(), FINALIZER, false).actions);
        Ok(Plan::of(
            releases.map(|release| release.tolerating(&[404, 409])).collect(),
        ))
    }
}

/// Whether a pod blocks a claim's deletion. An unscheduled pod does not, because kubelets start no pod on a deleted
/// claim. A finished pod does, unless it owns the claim.
fn uses(pod: &CachedPod, claim: &PersistentVolumeClaim) -> bool {
    let has_node = !crate::pods::node_name(pod).is_empty();
    let owner = owner::controller_of(&claim.metadata).filter(|owner| owner.kind == "Pod");
    let own = owner.is_some_and(|owner| Some(&owner.uid) == pod.identity.uid.as_ref());
    has_node && claims::of_pod(pod).contains(&Key::of(claim)) && !(own && crate::pods::is_finished(pod))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(spec: Value, phase: &str) -> CachedPod {
        let metadata = json!({"name": "p", "namespace": "ns", "uid": "u"});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}}))
            .unwrap()
    }

    #[test]
    fn pods_on_nodes_keep_their_claims() {
        let claim = |name: &str| -> PersistentVolumeClaim {
            serde_json::from_value(json!({"metadata": {"name": name, "namespace": "ns"}})).unwrap()
        };
        let mut own = claim("p-scratch");
        let owner = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true}]);
        own.metadata.owner_references = serde_json::from_value(owner).unwrap();
        let spec = |node: &str| {
            json!({"nodeName": node, "containers": [], "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "scratch", "ephemeral": {}},
            ]})
        };
        let table = [
            (pod(spec("n"), "Running"), claim("data"), true),
            (pod(spec("n"), "Succeeded"), claim("data"), true),
            (pod(spec(""), "Pending"), claim("data"), false),
            (pod(spec("n"), "Running"), claim("other"), false),
            (pod(spec("n"), "Running"), own.clone(), true),
            (pod(spec("n"), "Succeeded"), own, false),
        ];
        for (pod, claim, expected) in table {
            assert_eq!(
                uses(&pod, &claim),
                expected,
                "{:?} {:?}",
                pod.status,
                claim.metadata.name
            );
        }
    }
}
