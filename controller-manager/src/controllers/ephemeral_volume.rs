//! Ephemeral volume controller: creates a claim, owned by the pod, for each generic ephemeral volume.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Budget, Failure, Note, Now, Plan, Planner, Queue, packed};

use crate::context::Context;
use crate::independent::independent;
use crate::pod_cache::{CachedPod, ClaimVolume};
use crate::{claims, owner, triggers};

const NAME: &str = "ephemeral-volume-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let pods = context.cached_pods();
    let claims = context.informer::<PersistentVolumeClaim>();
    let queue = Queue::default();
    triggers::on_self_if(&pods, &queue, |pod| {
        let mut volumes = pod.spec.claims.iter();
        volumes.any(|volume| matches!(volume, ClaimVolume::Ephemeral { .. }))
    });
    // A pod can have more claims than one round creates.
    triggers::on_change(&claims, &queue, |event| match event {
        Event::Added(claim) => triggers::owner_key(claim.as_ref(), "Pod"),
        _ => None,
    });
    let own = queue.clone();
    claims::on_deleted(&claims, &pods, move |pod| own.add(Key::of(pod)));
    let workers = context.config.concurrent.ephemeralvolume_syncs;
    context.run_planner(EphemeralVolumes { pods, claims }, queue, NAME, workers);
}

struct EphemeralVolumes {
    pods: Informer<CachedPod>,
    claims: Informer<PersistentVolumeClaim>,
}

impl Planner for EphemeralVolumes {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, _: Now, _: &[Failure]) -> Vec<Plan> {
        let find = |name: &str| self.claims.get(&key.namespace, name);
        let pod = self.pods.get_key(key);
        pod.map_or_else(Vec::new, |pod| independent(reconcile(&pod.to_pod(), find)))
    }
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter(|volume| volume.ephemeral.is_some())
}

fn reconcile(pod: &Pod, find: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>) -> Plan {
    let mut plan = Plan::nothing();
    if pod.metadata.deletion_timestamp.is_some() {
        return plan;
    }
    let mut budget = Budget::default();
    for volume in volumes(pod) {
        let name = claims::own_name(&pod.metadata, &volume.name);
        match find(&name) {
            None if budget.is_spent() => break,
            None => plan.actions.extend(budget.take(create(pod, volume, name))),
            Some(claim) if is_owned(&claim, pod) => {}
            Some(_) => {
                let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
                let text = format!(
                    "ephemeral volume {}: PVC {namespace}/{name} was not created for pod {namespace}/{} \
                     (pod is not owner)",
                    volume.name,
                    pod.metadata.name.as_deref().unwrap_or_default()
                );
                plan.note(Note::warning(pod, "FailedBinding", text));
            }
        }
    }
    plan
}

fn is_owned(claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    owner::controller_of(&claim.metadata).is_some_and(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref())
}

fn create(pod: &Pod, volume: &Volume, name: String) -> Option<Action> {
    let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
    let metadata = template.metadata.as_ref();
    let claim = PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: pod.metadata.namespace.clone(),
            labels: metadata.and_then(|metadata| metadata.labels.clone()),
            annotations: metadata.and_then(|metadata| metadata.annotations.clone()),
            owner_references: Some(vec![owner::reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.clone()),
        status: None,
    };
    let failed = Note::warning(
        pod,
        "FailedBinding",
        format!("ephemeral volume {}: create PVC {{name}}: {{error}}", volume.name),
    );
    Some(packed::create(&claim).on_failure(failed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn creates_a_claim_owned_by_the_pod() {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let volumes = json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": template}},
            {"name": "w", "emptyDir": {}}]);
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"},
                         "spec": {"containers": [], "volumes": volumes}});
        let mut pod: Pod = serde_json::from_value(pod).unwrap();
        let plan = reconcile(&pod, |_| None);
        let [made] = &plan.actions[..] else {
            panic!("{plan:?}")
        };
        let claim: PersistentVolumeClaim = serde_json::from_value(made.body.clone()).unwrap();
        assert_eq!((&*made.target.name, is_owned(&claim, &pod)), ("p-v", true));
        assert_eq!(claim.metadata.labels.as_ref().unwrap()["a"], "b");

        let claim = Arc::new(claim);
        assert_eq!(reconcile(&pod, |_| Some(claim.clone())), Plan::nothing());
        pod.metadata.uid = Some("another".into());
        let refused = reconcile(&pod, |_| Some(claim.clone()));
        assert_eq!((refused.actions.len(), refused.report.notes.len()), (0, 1));
        assert!(
            refused.report.notes[0]
                .message
                .starts_with("ephemeral volume v: ")
        );
        pod.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
            jiff::Timestamp::UNIX_EPOCH,
        ));
        assert_eq!(reconcile(&pod, |_| None), Plan::nothing());
    }
}
