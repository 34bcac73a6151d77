//! ResourceQuota controller: recomputes `status.used`.
//!
//! Admission charges what is created. This controller recounts when a quota changes, when usage may have dropped, and
//! periodically. Pods come from the cache and other resources from live lists. A concurrent charge makes the status update
//! conflict, and the count is repeated. A resource that cannot be listed keeps its usage and does not hold back the others.

mod page;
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

use keelson_controller::runtime::WorkError;
use keelson_controller::{Action, Plan, Queue};
use keelson_machinery::GroupResource;
use keelson_machinery::quantity::Quantity;
use kube::api::ListParams;
use kube::{Api, Client};
use serde_json::Value;
use tokio::sync::Notify;

use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{discovery, pods, requests, triggers};
use page::{Item, Page};
use watches::Recount;

const NAME: &str = "resourcequota-controller";
/// After a correction the count is repeated, because a charged object may not have been visible yet.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// Changes are batched for this long per cached pod, up to `BATCH_MAX`, which bounds the share of time spent counting.
const BATCH_PER_POD: Duration = Duration::from_micros(500);
const BATCH_MAX: Duration = Duration::from_secs(5);
const PAGE_SIZE: usize = 500;
/// Bounds how long a resource whose webhook hangs delays the count of the others.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const PODS: GroupResource = GroupResource::new("", "pods");
const RESOURCE_CLAIMS: GroupResource = GroupResource::new("resource.k8s.io", "resourceclaims");

/// Starts the controller.
pub fn start(context: &Context) {
    let quotas = context.informer::<ResourceQuota>();
    let queue: Queue<Key> = Queue::default();
    let (changed, specs) = (queue.clone(), Arc::new(Notify::new()));
    let specs_changed = specs.clone();
    triggers::on_event(&quotas, move |event| {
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
    context.drive(NAME, queue.clone(), workers, move |key: Key| {
        let (counter, executor, queue) = (counter.clone(), executor.clone(), queue.clone());
        async move {
            let Some(quota) = counter.quotas.get_key(&key) else {
                return Ok(None);
            };
            let (count, error) = counter.count(&quota).await;
            let plan = reconcile(&quota, count, Timestamp::now());
            let was_enforced = quota
                .status
                .as_ref()
                .is_some_and(|status| status.hard == Some(hard(&quota)));
            let again = if was_enforced && !plan.actions.is_empty() {
                CONFIRM_AFTER
            } else {
                resync
            };
            let written = executor.execute(plan).await;
            match error.or(written.err().map(WorkError::from)) {
                None => Ok(Some(again)),
                Some(error) => {
                    // Caps the retry backoff.
                    queue.add_after(key, again);
                    Err(error)
                }
            }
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
    triggers::on_event(&context.cached_pods(), move |event| {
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
    triggers::on_event(&context.informer::<Service>(), move |event| {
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

/// Objects become JSON values one at a time, because a namespace can have too many to hold in that form.
type Objects = Box<dyn Iterator<Item = (GroupResource, Value)> + Send>;

/// What was found in a quota's namespace.
#[derive(Default)]
struct Count {
    /// The objects that may count against the quota.
    objects: Vec<Objects>,
    /// See [`Counter::extended_usage`].
    devices: ResourceList,
    /// The names in `spec.hard` whose usage could not be found.
    unknown: Vec<String>,
}

impl Counter {
    /// Counts what it can, and also returns the first error.
    async fn count(&self, quota: &ResourceQuota) -> (Count, Option<WorkError>) {
        let namespace = quota.metadata.namespace.as_deref().unwrap_or_default();
        let (mut count, mut first_error) = (Count::default(), None);
        for resource in counted(quota) {
            if resource == PODS {
                let pods = self.pods.list_namespace(namespace).into_iter();
                count
                    .objects
                    .push(Box::new(pods.map(|pod| (PODS, serde_json::json!(*pod)))));
                continue;
            }
            match self.list(&resource, namespace).await {
                Ok(items) => count.objects.push(Box::new(
                    items
                        .into_iter()
                        .map(move |item| (resource.clone(), item.decode())),
                )),
                Err(error) => {
                    count.unknown.extend(
                        hard(quota)
                            .into_keys()
                            .filter(|name| quota::tracks(&resource, name)),
                    );
                    first_error.get_or_insert(error);
                }
            }
        }
        match self.extended_usage(quota).await {
            Ok(devices) => count.devices = devices,
            Err(error) => {
                count
                    .unknown
                    .extend(hard(quota).into_keys().filter(|name| is_extended(name)));
                first_error.get_or_insert(error);
            }
        }
        (count, first_error)
    }

    /// What the namespace's ResourceClaims use of the extended resources that device classes provide.
    async fn extended_usage(&self, quota: &ResourceQuota) -> Result<ResourceList, WorkError> {
        let (mut total, namespace) = (ResourceList::new(), Key::of(quota).namespace);
        if !limits_extended_resources(quota) {
            return Ok(total);
        }
        let listed = self.list(&RESOURCE_CLAIMS, &namespace).await?;
        let mut claims: Vec<Value> = listed.iter().map(Item::decode).collect();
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
    async fn list(&self, resource: &GroupResource, namespace: &str) -> Result<Vec<Item>, WorkError> {
        let served = self
            .discovery
            .find(&self.client, &resource.group, |r| r.plural == *resource.resource)
            .await?;
        let Some(served) = served.filter(|served| served.namespaced && served.can(&["list"])) else {
            return Ok(Vec::new());
        };
        let accept = match served.plural.as_str() {
            "services" | "persistentvolumeclaims" | "resourceclaims" => requests::JSON,
            _ => requests::METADATA_LIST,
        };
        let (mut items, mut token) = (Vec::new(), String::new());
        loop {
            let url = format!(
                "{}?limit={PAGE_SIZE}&continue={token}",
                served.path(Some(namespace))
            );
            let page = tokio::time::timeout(PAGE_TIMEOUT, requests::get(&self.client, &url, accept)).await;
            let page: Page = page.map_err(|_| WorkError {
                error: format!("listing {resource} timed out"),
                expected: false,
            })??;
            token = form_urlencoded::byte_serialize(page.token().as_bytes()).collect();
            items.extend(page.items.into_iter().flatten());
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

fn is_extended(name: &str) -> bool {
    name.starts_with("requests.") && name.contains('/')
}

fn limits_extended_resources(quota: &ResourceQuota) -> bool {
    hard(quota).keys().any(|name| is_extended(name))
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

fn reconcile(quota: &ResourceQuota, mut count: Count, now: Timestamp) -> Plan {
    let hard = hard(quota);
    let Ok(value) = serde_json::to_value(quota) else {
        return Plan::nothing();
    };
    let mut used: BTreeMap<String, Quantity> = hard
        .keys()
        .map(|name| {
            (
                name.clone(),
                count.devices.remove(name).unwrap_or(Quantity::from_i64(0)),
            )
        })
        .collect();
    let concerned = count
        .objects
        .into_iter()
        .flatten()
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
        .filter_map(|(name, sum)| {
            let amount = match count.unknown.contains(&name) {
                true => quota.status.as_ref()?.used.as_ref()?.get(&name)?.clone(),
                false => ApiQuantity(sum.to_string()),
            };
            Some((name, amount))
        })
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

    fn plan_for(quota: &ResourceQuota, objects: &[(GroupResource, Value)]) -> Plan {
        let count = Count {
            objects: vec![Box::new(Vec::from(objects).into_iter())],
            ..Count::default()
        };
        reconcile(quota, count, Timestamp::UNIX_EPOCH)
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
        let plan = plan_for(&quota, &objects);
        let status = plan.actions[0].body["status"].clone();
        assert_eq!(status["hard"], hard);
        let used =
            json!({"pods": "2", "requests.cpu": "1250m", "count/deployments.apps": "1", "secrets": "0"});
        assert_eq!(status["used"], used);
        quota.status = serde_json::from_value(status).unwrap();
        assert_eq!(plan_for(&quota, &objects), Plan::nothing());
    }

    #[test]
    fn scopes_narrow_what_counts() {
        let quota = quota(json!({"pods": "5"}), json!(["BestEffort"]));
        let plan = plan_for(&quota, &[pod("Running", Some("1")), pod("Running", None)]);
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
