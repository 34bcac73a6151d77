//! PVC protection: keeps a deleted claim, by a finalizer, until no pod uses it. Sets the condition `Unused`.
//!
//! The cache may lag, so pods are listed live before a finalizer is removed. One list serves all claims of the namespace
//! that were already being deleted: kubelets start no later pod on such a claim.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Event, Informer, Key};

use keelson_controller::{Action, Plan, Queue};
use kube::api::ListParams;
use kube::{Api, Client};

use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{claims, conditions, protection, triggers};

const NAME: &str = "persistentvolumeclaim-protection-controller";
const FINALIZER: &str = "kubernetes.io/pvc-protection";
const UNUSED: &str = "Unused";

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
    triggers::on_change(&claims, &queue, |event| [Key::of(event.object().as_ref())]);
    // A claim without the condition would be work in every pass if the API server refuses to store it.
    triggers::on_slow_pass(&claims, &queue, |claim| {
        let mut all = claim
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        claim.metadata.deletion_timestamp.is_some() || all.any(|one| one.type_ == UNUSED)
    });
    let own = queue.clone();
    triggers::on_event(&pods, move |event| {
        let pod = event.object();
        if !matches!(event, Event::Modified { .. }) || crate::pods::is_finished(pod) || is_shut_down(pod) {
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
            executor.execute_all(protection.decide(&key).await?).await?;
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
    async fn decide(&self, key: &Key) -> Result<Vec<Plan>, kube::Error> {
        let Some(claim) = self.claims.get_key(key) else {
            return Ok(Vec::new());
        };
        let known = self.pods.by_index(claims::INDEX, &key.to_string());
        let plan = protection::reconcile(
            claim.as_ref(),
            FINALIZER,
            known.iter().any(|pod| uses(pod, &claim)),
        );
        if plan.actions.is_empty() {
            let is_unused = known.iter().all(|pod| crate::pods::is_finished(pod));
            let status = report_use(&claim, is_unused, Timestamp::now());
            return Ok(vec![Plan { status, ..plan }]);
        }
        if claim.metadata.deletion_timestamp.is_none() {
            return Ok(vec![plan]);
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
        let releases = unused
            .into_values()
            .flat_map(|claim| protection::reconcile(claim.as_ref(), FINALIZER, false).actions);
        Ok(releases
            .map(|release| Plan::of(vec![release.tolerating(&[404, 409])]))
            .collect())
    }
}

/// Updates the condition `Unused` of a bound claim.
fn report_use(claim: &PersistentVolumeClaim, is_unused: bool, now: Timestamp) -> Option<Action> {
    let status = claim.status.as_ref()?;
    let mut all = status.conditions.iter().flatten();
    let is_current = all.any(|one| one.type_ == UNUSED && one.status == conditions::status(is_unused));
    if is_current || status.phase.as_deref() != Some("Bound") || claim.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let (reason, message) = match is_unused {
        true => ("NoPodsUsingPVC", "No pods are currently referencing this PVC"),
        false => ("PodUsingPVC", "A pod is currently referencing this PVC"),
    };
    let mut updated = claim.clone();
    let all = updated.status.as_mut()?.conditions.get_or_insert_default();
    all.retain(|one| one.type_ != UNUSED);
    all.push(PersistentVolumeClaimCondition {
        type_: UNUSED.to_owned(),
        status: conditions::status(is_unused).to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(now)),
        last_probe_time: None,
    });
    // 403: the roles of an older API server do not allow this write.
    Some(Action::update_status(&updated).tolerating(&[403, 404]))
}

/// Whether a pod blocks a claim's deletion. An unscheduled pod does not, because kubelets start no pod on a deleted
/// claim. A finished pod does. A deleted pod releases its ephemeral claims once it has stopped, or its foreground
/// deletion would wait for them forever.
fn uses(pod: &CachedPod, claim: &PersistentVolumeClaim) -> bool {
    let has_node = !crate::pods::node_name(pod).is_empty();
    let is_released = is_shut_down(pod) && !claims::is_named_by(claim, pod);
    has_node && claims::is_used_by(claim, pod) && !is_released
}

/// Whether only finalizers keep a deleted pod. A final phase is not enough, because its volumes may still be mounted.
fn is_shut_down(pod: &CachedPod) -> bool {
    let meta = &pod.identity;
    meta.deletion_timestamp.is_some() && meta.deletion_grace_period_seconds == Some(0)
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
        let mut controlled = own.clone();
        controlled.metadata.name = Some("data".into());
        let spec = |node: &str| {
            json!({"nodeName": node, "containers": [], "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "scratch", "ephemeral": {}},
            ]})
        };
        let deleted = |grace_s: i64| {
            let mut pod = pod(spec("n"), "Failed");
            pod.identity.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
            pod.identity.deletion_grace_period_seconds = Some(grace_s);
            pod
        };
        let table = [
            (pod(spec("n"), "Running"), claim("data"), true),
            (pod(spec("n"), "Succeeded"), claim("data"), true),
            (pod(spec(""), "Pending"), claim("data"), false),
            (pod(spec("n"), "Running"), claim("other"), false),
            (pod(spec("n"), "Running"), own.clone(), true),
            (pod(spec("n"), "Succeeded"), own.clone(), true),
            (pod(spec("n"), "Pending"), claim("p-scratch"), false),
            (deleted(30), own.clone(), true),
            (deleted(0), own, false),
            (deleted(0), controlled, true),
            (deleted(0), claim("data"), true),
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

    #[test]
    fn bound_claim_reports_each_change_of_use() {
        let report = |status: &Value, is_unused| {
            let claim = crate::testing::object(json!({"status": status}));
            report_use(&claim, is_unused, Timestamp::UNIX_EPOCH)
                .map(|mut action| action.body["status"].take())
        };
        assert_eq!(report(&json!({"phase": "Pending"}), true), None);
        let resizing = json!({"type": "Resizing", "status": "True"});
        let unused = report(&json!({"phase": "Bound", "conditions": [resizing]}), true).unwrap();
        assert_eq!(unused["conditions"][1]["reason"], "NoPodsUsingPVC");
        assert_eq!(report(&unused, true), None);
        let used = report(&unused, false).unwrap();
        assert_eq!(used["conditions"][1]["reason"], "PodUsingPVC");
        assert_eq!(
            (&used["conditions"][0], &used["conditions"][1]["status"]),
            (&resizing, &json!("False"))
        );
    }
}
