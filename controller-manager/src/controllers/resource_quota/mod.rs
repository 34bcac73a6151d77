//! ResourceQuota controller: recomputes `status.used`.
//!
//! Admission charges what is created. This controller recounts when a quota changes, when usage may have dropped, and
//! periodically. Pods come from the cache and other resources from live lists. A concurrent charge makes the status update
//! conflict, and the count is repeated.

mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota, ResourceQuotaStatus, Service};
use k8s_openapi::api::resource::v1::DeviceClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_client::{Event, Informer, Key};
use keelson_rules::extended_resources::ExtendedResources;
use keelson_rules::quota;
use keelson_rules::resources::{self, ResourceList};

use keelson_controller::{Action, Plan, Queue};
use keelson_machinery::GroupResource;
use keelson_machinery::quantity::Quantity;
use kube::api::ListParams;
use kube::{Api, Client};
use serde_json::Value;
use tokio::sync::Notify;

use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{discovery, pods};
use watches::Recount;

const NAME: &str = "resourcequota-controller";
/// After a correction the count is repeated, because a charged object may not have been visible yet.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// Changes are batched for this long per cached pod, up to `BATCH_MAX`, which bounds the share of time spent counting.
const BATCH_PER_POD: Duration = Duration::from_micros(500);
const BATCH_MAX: Duration = Duration::from_secs(5);
const PAGE_SIZE: usize = 500;
const PODS: GroupResource = GroupResource::new("", "pods");
const RESOURCE_CLAIMS: GroupResource = GroupResource::new("resource.k8s.io", "resourceclaims");

/// Starts the controller.
pub fn start(context: &Context) {
    let quotas = context.informer::<ResourceQuota>();
    let queue: Queue<Key> = Queue::default();
    let (changed, specs) = (queue.clone(), Arc::new(Notify::new()));
    let specs_changed = specs.clone();
    quotas.on(move |event| {
        // Admission changes only the status, and its charges need no recount.
        let changed_quota = match event {
            Event::Added(quota) => Some(quota),
            Event::Modified { old, new } if old.spec != new.spec => Some(new),
            Event::Modified { .. } => return,
            Event::Deleted(_) => None,
        };
        changed_quota
            .into_iter()
            .for_each(|quota| changed.add(Key::of(quota.as_ref())));
        specs_changed.notify_one();
    });
    on_usage_decrease(context, &quotas, &queue, specs);
    let counter = Arc::new(Counter {
        quotas,
        pods: context.cached_pods(),
        discovery: discovery::Cached::default(),
        client: context.client.clone(),
    });
    let executor = context.executor(NAME);
    let workers = context.config.concurrent.resource_quota_syncs;
    let resync = context.config.resource_quota_sync_period;
    context.drive(NAME, queue, workers, move |key: Key| {
        let (counter, executor) = (counter.clone(), executor.clone());
        async move {
            let Some(quota) = counter.quotas.get_key(&key) else {
                return Ok(None);
            };
            let objects = counter.objects(&quota).await?;
            let devices = counter.extended_usage(&quota).await?;
            let plan = reconcile(&quota, objects, devices, Timestamp::now());
            let was_enforced = quota
                .status
                .as_ref()
                .is_some_and(|status| status.hard == Some(hard(&quota)));
            let again = if was_enforced && !plan.actions.is_empty() {
                CONFIRM_AFTER
            } else {
                resync
            };
            executor.execute(plan).await?;
            Ok(Some(again))
        }
    });
}

/// Queues a namespace's quotas when an object is deleted, finishes or uses less.
fn on_usage_decrease(
    context: &Context,
    quotas: &Informer<ResourceQuota>,
    queue: &Queue<Key>,
    specs: Arc<Notify>,
) {
    let (counted, queue) = (quotas.clone(), queue.clone());
    let all_pods = context.cached_pods();
    let recount: Recount = Arc::new(move |namespace: Option<&str>| {
        let quotas = match namespace {
            Some(namespace) => counted.list_namespace(namespace),
            None => counted.list(),
        };
        let batch = (BATCH_PER_POD * all_pods.len() as u32).min(BATCH_MAX);
        quotas
            .iter()
            .for_each(|quota| queue.add_after(Key::of(quota.as_ref()), batch));
    });
    let pods = recount.clone();
    context.cached_pods().on(move |event| {
        let less = match event {
            Event::Added(_) => false,
            Event::Modified { old, new } => may_use_less(old, new),
            Event::Deleted(_) => true,
        };
        if less {
            pods(event.object().identity.namespace.as_deref());
        }
    });
    let services = recount.clone();
    context.informer::<Service>().on(move |event| {
        let less = match event {
            Event::Added(_) => false,
            Event::Modified { old, new } => old.spec != new.spec,
            Event::Deleted(_) => true,
        };
        if less {
            services(event.object().metadata.namespace.as_deref());
        }
    });
    let claims = recount.clone();
    context.informer::<PersistentVolumeClaim>().on(move |event| {
        if !matches!(event, Event::Added(_)) {
            claims(event.object().metadata.namespace.as_deref());
        }
    });
    let (shutdown, client) = (context.shutdown.clone(), context.client.clone());
    let following = watches::follow(quotas.clone(), client, specs, recount);
    context.spawn_synced(async move {
        tokio::select! {
            () = following => {}
            () = shutdown.wait() => {}
        }
    });
}

/// Whether the pod finished, moved to another scope or was resized.
fn may_use_less(old: &CachedPod, new: &CachedPod) -> bool {
    let mut containers = pods::container_statuses(old).zip(pods::container_statuses(new));
    pods::is_finished(old) != pods::is_finished(new)
        || old.spec.active_deadline_seconds != new.spec.active_deadline_seconds
        || old.identity.generation != new.identity.generation
        || containers.any(|(old, new)| old.resources.is_some() && old.resources != new.resources)
}

struct Counter {
    quotas: Informer<ResourceQuota>,
    client: Client,
    pods: Informer<CachedPod>,
    discovery: discovery::Cached,
}

/// Pods become JSON one at a time, because a namespace can have too many to hold in that form.
type Objects = Box<dyn Iterator<Item = (GroupResource, Value)> + Send>;

impl Counter {
    /// The objects in the quota's namespace that may count against it.
    async fn objects(&self, quota: &ResourceQuota) -> Result<Objects, kube::Error> {
        let namespace = quota.metadata.namespace.as_deref().unwrap_or_default();
        let mut objects: Vec<Objects> = Vec::new();
        for resource in counted(quota) {
            objects.push(if resource == PODS {
                let pods = self.pods.list_namespace(namespace);
                Box::new(pods.into_iter().map(|pod| (PODS, serde_json::json!(*pod))))
            } else {
                let items = self.list(&resource, namespace).await?;
                Box::new(items.into_iter().map(move |item| (resource.clone(), item)))
            });
        }
        Ok(Box::new(objects.into_iter().flatten()))
    }

    /// What the namespace's ResourceClaims use of the extended resources that device classes provide.
    async fn extended_usage(&self, quota: &ResourceQuota) -> Result<ResourceList, kube::Error> {
        let (mut total, namespace) = (ResourceList::new(), Key::of(quota).namespace);
        if !limits_extended_resources(quota) {
            return Ok(total);
        }
        let mut claims = self.list(&RESOURCE_CLAIMS, &namespace).await?;
        let scopes = serde_json::json!(quota);
        claims.retain(|claim| quota::in_scopes(&RESOURCE_CLAIMS, &scopes, claim));
        if claims.is_empty() {
            return Ok(total);
        }
        let classes = Api::<DeviceClass>::all(self.client.clone());
        let classes = ExtendedResources::new(&classes.list(&ListParams::default()).await?.items);
        let mut by_pod: BTreeMap<_, Vec<&Value>> = BTreeMap::new();
        for claim in &claims {
            by_pod
                .entry(quota::extended_claim_pod(claim))
                .or_default()
                .push(claim);
        }
        for (pod, claims) in by_pod {
            let pod = pod.and_then(|(name, _)| self.pods.get(&namespace, name));
            let pod = pod.map(|pod| serde_json::json!(*pod));
            for claim in &claims {
                let more = quota::extended_usage(claim, &classes, pod.as_ref(), claims.iter().copied());
                resources::add(&mut total, &more);
            }
        }
        Ok(total)
    }

    /// A resource that is not served in namespaces has no objects.
    async fn list(&self, resource: &GroupResource, namespace: &str) -> Result<Vec<Value>, kube::Error> {
        let served = self
            .discovery
            .find(&self.client, |r| {
                r.group == *resource.group && r.plural == *resource.resource
            })
            .await?;
        let Some(served) = served.filter(|served| served.namespaced && served.can(&["list"])) else {
            return Ok(Vec::new());
        };
        let accept = match served.plural.as_str() {
            "services" | "persistentvolumeclaims" | "resourceclaims" => "application/json",
            _ => "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
        };
        let (mut items, mut token) = (Vec::new(), String::new());
        loop {
            let url = format!(
                "{}?limit={PAGE_SIZE}&continue={token}",
                served.path(Some(namespace))
            );
            let request = http::Request::get(url)
                .header(http::header::ACCEPT, accept)
                .body(Vec::new());
            let mut page: Value = self
                .client
                .request(request.map_err(kube::Error::HttpError)?)
                .await?;
            if let Value::Array(more) = page["items"].take() {
                items.extend(more);
            }
            token = form_urlencoded::byte_serialize(
                page["metadata"]["continue"]
                    .as_str()
                    .unwrap_or_default()
                    .as_bytes(),
            )
            .collect();
            if token.is_empty() {
                return Ok(items);
            }
        }
    }
}

fn hard(quota: &ResourceQuota) -> BTreeMap<String, ApiQuantity> {
    let spec = quota.spec.as_ref();
    spec.and_then(|spec| spec.hard.clone()).unwrap_or_default()
}

fn limits_extended_resources(quota: &ResourceQuota) -> bool {
    hard(quota)
        .keys()
        .any(|name| name.starts_with("requests.") && name.contains('/'))
}

/// The resources whose objects may count against the quota.
fn counted(quota: &ResourceQuota) -> Vec<GroupResource> {
    let hard = hard(quota);
    let named = hard.keys().filter_map(|name| name.strip_prefix("count/"));
    let named = named.map(|name| {
        let (resource, group) = name.split_once('.').unwrap_or((name, ""));
        GroupResource {
            group: group.to_owned().into(),
            resource: resource.to_owned().into(),
        }
    });
    let core = quota::PLAIN_COUNTS.map(|resource| GroupResource::new("", resource));
    let tracked = |resource: &GroupResource| hard.keys().any(|name| quota::tracks(resource, name));
    let mut all: Vec<GroupResource> = named
        .chain(core.into_iter().chain([RESOURCE_CLAIMS]).filter(tracked))
        .collect();
    all.sort_by_key(ToString::to_string);
    all.dedup();
    all
}

fn reconcile(
    quota: &ResourceQuota,
    objects: impl IntoIterator<Item = (GroupResource, Value)>,
    mut devices: ResourceList,
    now: Timestamp,
) -> Plan {
    if quota.metadata.deletion_timestamp.is_some() {
        return Plan::nothing();
    }
    let hard = hard(quota);
    let Ok(value) = serde_json::to_value(quota) else {
        return Plan::nothing();
    };
    let mut used: BTreeMap<String, Quantity> = hard
        .keys()
        .map(|name| {
            (
                name.clone(),
                devices.remove(name).unwrap_or(Quantity::from_i64(0)),
            )
        })
        .collect();
    let concerned = objects
        .into_iter()
        .filter(|(resource, object)| quota::in_scopes(resource, &value, object));
    for (resource, object) in concerned {
        for (name, more) in quota::usage_at(&resource, &object, now) {
            if let Some(sum) = used.get_mut(&name) {
                *sum = sum.add(&more);
            }
        }
    }
    let used: BTreeMap<String, ApiQuantity> = used
        .into_iter()
        .map(|(name, sum)| (name, ApiQuantity(sum.to_string())))
        .collect();
    let status = ResourceQuotaStatus {
        hard: (!hard.is_empty()).then_some(hard),
        used: (!used.is_empty()).then_some(used),
    };
    if quota.status.clone().unwrap_or_default() == status {
        return Plan::nothing();
    }
    let mut updated = quota.clone();
    updated.status = Some(status);
    Plan::of(vec![Action::update_status(&updated)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn quota(hard: Value, scopes: Value) -> ResourceQuota {
        serde_json::from_value(json!({
            "metadata": {"name": "q", "namespace": "n"}, "spec": {"hard": hard, "scopes": scopes},
        }))
        .unwrap()
    }

    fn pod(phase: &str, cpu: Option<&str>) -> (GroupResource, Value) {
        let requests = cpu.map_or(json!({}), |cpu| json!({"cpu": cpu}));
        let object = json!({
            "metadata": {"name": "p"}, "status": {"phase": phase},
            "spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]},
        });
        (GroupResource::new("", "pods"), object)
    }

    #[test]
    fn sums_usage() {
        let deployment = (
            GroupResource::new("apps", "deployments"),
            json!({"metadata": {"name": "d"}}),
        );
        let objects = [
            pod("Running", Some("250m")),
            pod("Pending", Some("1")),
            pod("Succeeded", Some("4")),
            deployment,
        ];
        let hard = json!({"pods": "5", "requests.cpu": "2", "count/deployments.apps": "1", "secrets": "3"});
        let mut quota = quota(hard.clone(), json!([]));
        let plan = reconcile(
            &quota,
            objects.clone(),
            ResourceList::new(),
            Timestamp::UNIX_EPOCH,
        );
        let status = plan.actions[0].body["status"].clone();
        assert_eq!(status["hard"], hard);
        let used =
            json!({"pods": "2", "requests.cpu": "1250m", "count/deployments.apps": "1", "secrets": "0"});
        assert_eq!(status["used"], used);
        quota.status = serde_json::from_value(status).unwrap();
        assert_eq!(
            reconcile(
                &quota,
                objects.clone(),
                ResourceList::new(),
                Timestamp::UNIX_EPOCH
            ),
            Plan::nothing()
        );
    }

    #[test]
    fn scopes_narrow_what_counts() {
        let quota = quota(json!({"pods": "5"}), json!(["BestEffort"]));
        let plan = reconcile(
            &quota,
            [pod("Running", Some("1")), pod("Running", None)],
            ResourceList::new(),
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(plan.actions[0].body["status"]["used"], json!({"pods": "1"}));
    }

    #[test]
    fn only_what_is_named_is_listed() {
        let quota = quota(
            json!({"requests.cpu": "1", "count/jobs.batch": "1", "services.nodeports": "1"}),
            json!([]),
        );
        let names: Vec<String> = counted(&quota).iter().map(ToString::to_string).collect();
        assert_eq!(names, ["jobs.batch", "pods", "services"]);
    }
}
