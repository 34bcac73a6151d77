//! ResourceClaim controller: creates the claims that pods request through templates. `release` frees them afterwards.

mod release;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Informer, Key};
use keelson_controller::{Action, Budget, Failure, Note, Now, Plan, Planner, Queue, Verb, packed};
use keelson_rules::devices::{self, ClaimName};
use keelson_rules::field::Field;
use serde_json::json;

pub(super) use self::release::{BY_CONSUMER, by_consumer};
use crate::context::Context;
use crate::independent::independent;
use crate::pod_cache::CachedPod;
use crate::{owner, pods, triggers};

const NAME: &str = "resource_claim";
/// On a generated claim: its name within the pod's spec.
const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";
/// Index of pods by the claims and templates they name.
const BY_SOURCE: &str = "resource-claim";

/// Starts the controller.
pub fn start(context: &Context) {
    let (pods, claims) = (context.cached_pods(), context.informer::<ResourceClaim>());
    let (templates, queue) = (context.informer::<ResourceClaimTemplate>(), Queue::default());
    claims.add_index(owner::INDEX, owner::index);
    pods.add_index(BY_SOURCE, sources);
    triggers::on_self_if(&pods, &queue, |pod| !pod.spec.resource_claim_sources.is_empty());
    triggers::on_owned(&claims, &queue, "Pod");
    let all = pods.clone();
    let users = move |source: Key| triggers::keys(&all.by_index(BY_SOURCE, &source.to_string()));
    let claim_users = users.clone();
    triggers::on_change(&claims, &queue, move |event| {
        claim_users(Key::of(event.object().as_ref()))
    });
    triggers::on_change(&templates, &queue, move |event| {
        users(Key::of(event.object().as_ref()))
    });
    release::start(context, &pods, &claims);
    let workers = context.config.concurrent.resourceclaim_syncs;
    context.run_planner(
        PodClaims {
            pods,
            claims,
            templates,
        },
        queue,
        NAME,
        workers,
    );
}

struct PodClaims {
    pods: Informer<CachedPod>,
    claims: Informer<ResourceClaim>,
    templates: Informer<ResourceClaimTemplate>,
}

impl Planner for PodClaims {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plans(&self, key: &Key, _: Now, _: &[Failure]) -> Vec<Plan> {
        let Self {
            pods,
            claims,
            templates,
        } = self;
        let Some(pod) = pods.get_key(key).filter(|pod| pods::is_active(pod)) else {
            return Vec::new();
        };
        let is_bound = !pods::node_name(&pod).is_empty();
        let pod = &pod.to_pod();
        let namespace = Key::of(pod).namespace;
        let owned = claims.by_index(owner::INDEX, pod.metadata.uid.as_deref().unwrap_or_default());
        let mut plan = generate(pod, &owned, |name| templates.get(&namespace, name));
        // A pod created with a nodeName bypasses the scheduler, which normally reserves its claims.
        if is_bound {
            let entries = devices::pod_claims(pod).iter();
            let names: BTreeSet<_> = entries
                .filter_map(|entry| entry.resource_claim_name.as_ref())
                .collect();
            let named = names.into_iter().filter_map(|name| claims.get(&namespace, name));
            let reservations = named.chain(owned).filter_map(|claim| reserve(&claim, pod));
            plan.actions.extend(Budget::default().take(reservations));
        }
        independent(plan)
    }
}

fn sources(pod: &CachedPod) -> Vec<String> {
    pod.spec
        .resource_claim_sources
        .iter()
        .map(|name| Key::new(&Key::of(pod).namespace, name).to_string())
        .collect()
}

/// Creates the missing claims, and records the names of existing ones in the pod's status.
fn generate(
    pod: &Pod,
    owned: &[Arc<ResourceClaim>],
    template: impl Fn(&str) -> Option<Arc<ResourceClaimTemplate>>,
) -> Plan {
    let (mut plan, mut statuses, mut budget) = (Plan::nothing(), Vec::new(), Budget::default());
    let names: HashSet<&str> = owned
        .iter()
        .filter_map(|claim| claim.metadata.name.as_deref())
        .collect();
    // Of several claims for one entry, the first counts.
    let by_entry: HashMap<_, _> = owned
        .iter()
        .rev()
        .map(|claim| (pod_claim_name(claim), claim))
        .collect();
    for entry in devices::pod_claims(pod) {
        let Some(template_name) = &entry.resource_claim_template_name else {
            continue;
        };
        match devices::claim_name(pod, entry) {
            ClaimName::NotNeeded => continue,
            ClaimName::Known(name) if names.contains(name) => continue,
            _ => {}
        }
        let failure = |why: &str| {
            Note::warning(
                pod,
                "FailedResourceClaimCreation",
                format!("PodResourceClaim {}: {why}", entry.name),
            )
        };
        if let Some(claim) = by_entry.get(&Some(&entry.name)) {
            statuses.push(json!({"name": entry.name, "resourceClaimName": claim.metadata.name}));
        } else if let Some(template) = template(template_name) {
            let create =
                || packed::create(&from_template(pod, &entry.name, &template)).on_failure(failure("{error}"));
            plan.actions.extend(budget.take(std::iter::once_with(create)));
        } else {
            plan.note(failure(&format!(
                "resource claim template {template_name:?} not found"
            )));
        }
    }
    if !statuses.is_empty() {
        let patch = json!({"status": {"resourceClaimStatuses": statuses}});
        plan.status = Some(Action::patch(Verb::StrategicPatch, pod, patch).to_subresource("status"));
    }
    plan
}

fn pod_claim_name(claim: &ResourceClaim) -> Option<&String> {
    claim.metadata.annotations.as_ref()?.get(POD_CLAIM_NAME)
}

fn from_template(pod: &Pod, entry_name: &str, template: &ResourceClaimTemplate) -> ResourceClaim {
    let wanted = template.spec.as_option().cloned().unwrap_or_default();
    let meta = wanted.metadata.unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME.to_owned(), entry_name.to_owned());
    let prefix = format!("{:.56}", format!("{}-{entry_name}", Key::of(pod).name));
    ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", prefix.trim_end_matches(['.', '-']))),
            namespace: pod.metadata.namespace.clone(),
            labels: meta.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![owner::reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: wanted.spec,
        status: None,
    }
}

fn reserve(claim: &ResourceClaim, pod: &Pod) -> Option<Action> {
    devices::allocation(claim)?;
    let mut updated = claim.clone();
    devices::reserve(
        &mut updated,
        pod.metadata.name.as_ref()?,
        pod.metadata.uid.as_ref()?,
    )
    .then(|| packed::update_status(&updated))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;

    #[test]
    fn claim_is_created_once_then_recorded() {
        let entries = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
        let mut pod: Pod = object(json!({"metadata": {"name": "p"}, "spec": {"resourceClaims": entries}}));
        assert_eq!(
            generate(&pod, &[], |_| None).report.notes[0].reason,
            "FailedResourceClaimCreation"
        );
        let template = |_: &str| Some(Arc::default());
        let mut claim: ResourceClaim = object(generate(&pod, &[], template).actions.remove(0).body);
        assert_eq!(claim.metadata.generate_name.as_deref(), Some("p-gpu-"));
        claim.metadata.name = Some("p-gpu-x".into());
        let owned = [Arc::new(claim)];
        let plan = generate(&pod, &owned, template);
        assert_eq!(plan.actions, []);
        pod.status = object(plan.status.unwrap().body["status"].take());
        assert_eq!(generate(&pod, &owned, template), Plan::nothing());
    }
}
