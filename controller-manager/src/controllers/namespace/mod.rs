//! Namespace controller: deletes the content of a terminating namespace, then removes the `kubernetes` finalizer.
//!
//! Resources come from discovery, and objects are listed live because no cache covers them all. What remains is reported
//! in the namespace's conditions and checked again at growing intervals, or as soon as a pod is gone.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Event, Informer, Key, path_segment};
use keelson_controller::Queue;
use keelson_controller::runtime::WorkError;
use kube::api::PostParams;
use kube::{Api, Client};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;

use crate::clock::Now;
use crate::context::Context;
use crate::discovery::{self, Found, Resource};
use crate::limits::{DISCOVERY_PERIOD, NAMESPACE_DELETIONS_MAX};
use crate::{requests, triggers};

const NAME: &str = "namespace-controller";
const FINALIZER: &str = "kubernetes";

/// Bounds of the interval at which remaining content is checked.
const RECHECK_MIN: Duration = Duration::from_millis(250);
const RECHECK_MAX: Duration = Duration::from_secs(30);

/// A creation that was admitted just before the deletion may be stored this much later, for example after a webhook.
/// It would outlive the namespace, and appear in the next one of that name.
const LATE_CREATION_WAIT: Duration = Duration::from_secs(5);
/// A namespace that terminates for longer may wait once more.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// After this many failed deletions in a row, the other objects of a resource wait for the next attempt.
const FAILURES_MAX: usize = 16;

/// Starts the controller.
pub fn start(context: &Context) {
    let namespaces = context.informer::<Namespace>();
    let queue = Queue::default();
    let changed = queue.clone();
    namespaces.on(move |event| {
        let namespace = event.object();
        if namespace.metadata.deletion_timestamp.is_some() {
            changed.add(Key::of(namespace.as_ref()));
        }
    });
    triggers::on_slow_pass(&namespaces, &queue, |namespace| {
        let mut finalizers = namespace
            .spec
            .iter()
            .flat_map(|spec| spec.finalizers.iter().flatten());
        namespace.metadata.deletion_timestamp.is_some() && finalizers.any(|one| one == FINALIZER)
    });
    let (emptier, all) = (queue.clone(), namespaces.clone());
    context.cached_pods().on(move |event| {
        if let Event::Deleted(pod) = event
            && let Some(namespace) = all.get("", pod.identity.namespace.as_deref().unwrap_or_default())
            && namespace.metadata.deletion_timestamp.is_some()
        {
            emptier.add_after(Key::of(namespace.as_ref()), RECHECK_MIN);
        }
    });
    let worker = Arc::new(Worker {
        client: context.client.clone(),
        namespaces,
        discovered: Mutex::new(None),
        first_seen: Mutex::default(),
    });
    let workers = context.config.concurrent.namespace_syncs;
    context.drive(NAME, queue.clone(), workers, move |key: Key| {
        let (worker, queue) = (worker.clone(), queue.clone());
        async move {
            let outcome = worker.process(&key).await;
            // Caps the retry backoff.
            outcome.inspect_err(|_| queue.add_after(key, RECHECK_MAX))
        }
    });
}

struct Worker {
    client: Client,
    namespaces: Informer<Namespace>,
    /// Discovery as last read.
    discovered: Mutex<Option<(Instant, Arc<Found>)>>,
    /// When each terminating namespace was first processed, by UID.
    first_seen: Mutex<HashMap<String, Instant>>,
}

/// The content that remains in a namespace.
#[derive(Debug, Default, PartialEq)]
struct Remains {
    /// Objects by "plural.group".
    objects: BTreeMap<String, usize>,
    /// How many of them each finalizer holds.
    finalizers: BTreeMap<String, usize>,
    /// Deletions or lists that failed.
    failures: Vec<String>,
    /// Group versions that cannot be discovered.
    undiscovered: Vec<String>,
}

#[derive(Deserialize)]
struct Partials {
    /// Aggregated servers may send null for an empty list.
    items: Option<Vec<Partial>>,
}

#[derive(Deserialize)]
struct Partial {
    #[serde(default)]
    metadata: PartialMeta,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PartialMeta {
    finalizers: Vec<String>,
    name: String,
    deletion_timestamp: Option<String>,
}

impl Worker {
    async fn process(&self, key: &Key) -> Result<Option<Duration>, WorkError> {
        let Some(namespace) = self.namespaces.get_key(key) else {
            return Ok(None);
        };
        let api: Api<Namespace> = Api::all(self.client.clone());
        // The cache may be stale, so the namespace is read live before anything is deleted.
        let Some(live) = api.get_opt(&key.name).await? else {
            return Ok(None);
        };
        if live.metadata.deletion_timestamp.is_none() || live.metadata.uid != namespace.metadata.uid {
            return Ok(None);
        }
        let finalizers = live.spec.as_ref().and_then(|spec| spec.finalizers.clone());
        // The content is also deleted if only another controller's finalizer is left.
        if finalizers.unwrap_or_default().is_empty() {
            return Ok(None);
        }
        let uid = live.metadata.uid.clone().unwrap_or_default();
        let wait = wait_left(&mut self.first_seen.lock(), uid, Now::monotonic());
        let live = terminating(&api, live).await?;
        let (remains, used) = match self.discovered().await {
            Ok(found) => (self.delete_content(&key.name, &found).await, found),
            Err(error) => {
                let remains = Remains {
                    undiscovered: vec![keelson_base::error::chain(&error)],
                    ..Remains::default()
                };
                (remains, Arc::default())
            }
        };
        // The conditions only inform, so the deletion does not depend on them.
        let live = match self.record(&api, live.clone(), &remains).await {
            Ok(updated) => updated,
            Err(error) if matches!(requests::code(&error), Some(404 | 409)) => return Err(error.into()),
            Err(error) => {
                let error = keelson_base::error::chain(&error);
                tracing::warn!(
                    controller = NAME,
                    namespace = key.name,
                    error,
                    "cannot write the conditions"
                );
                live
            }
        };
        if remains.failures.is_empty() && remains.undiscovered.is_empty() && remains.objects.is_empty() {
            if !wait.is_zero() {
                return Ok(Some(wait));
            }
            // A resource that was added since the last discovery may also have objects here.
            let current = self.rediscover().await?;
            if may_hide_content(&used, &current) {
                return Ok(Some(Duration::ZERO));
            }
            return self.finalize(live).await.map(|()| None);
        }
        if !remains.failures.is_empty() || !remains.undiscovered.is_empty() {
            return Err(WorkError {
                error: format!(
                    "cannot delete namespace content: {}",
                    [remains.failures, remains.undiscovered].concat().join("; ")
                ),
                expected: false,
            });
        }
        let since = live
            .metadata
            .deletion_timestamp
            .map_or(Timestamp::MIN, |time| time.0);
        Ok(Some(recheck_after(since, Timestamp::now())))
    }

    async fn discovered(&self) -> Result<Arc<Found>, kube::Error> {
        let cached = self.discovered.lock().clone();
        if let Some((at, found)) = cached
            && is_reusable(&found, at.elapsed())
        {
            return Ok(found);
        }
        self.rediscover().await
    }

    /// Reads discovery again, for all workers.
    async fn rediscover(&self) -> Result<Arc<Found>, kube::Error> {
        let asked = Instant::now();
        let found = Arc::new(discovery::fetch(&self.client).await?);
        *self.discovered.lock() = Some((asked, found.clone()));
        Ok(found)
    }

    /// Deletes all content, and counts what remains.
    async fn delete_content(&self, namespace: &str, found: &Found) -> Remains {
        let mut remains = Remains {
            undiscovered: undiscovered(found),
            ..Remains::default()
        };
        // Pods go first, as upstream since 1.33, so that their Secrets and policies exist while they terminate.
        let (pods, others): (Vec<_>, Vec<_>) = found
            .resources
            .iter()
            .filter(|r| is_content(r))
            .partition(|r| r.group.is_empty() && r.plural == "pods");
        for phase in [pods, others] {
            let mut deletions = Vec::with_capacity(phase.len());
            for resource in phase {
                deletions.push(delete_collection(&self.client, resource, namespace));
            }
            let done: Vec<_> = futures::stream::iter(deletions)
                .buffer_unordered(NAMESPACE_DELETIONS_MAX)
                .collect()
                .await;
            for (name, outcome) in done {
                match outcome {
                    Ok(left) => remains.add(name, &left),
                    Err(error) => remains
                        .failures
                        .push(format!("{name}: {}", keelson_base::error::chain(&error))),
                }
            }
            // A pod that could not be deleted still runs, and needs its NetworkPolicies.
            if !remains.objects.is_empty() || !remains.failures.is_empty() {
                break;
            }
        }
        remains
    }

    async fn record(
        &self,
        api: &Api<Namespace>,
        live: Namespace,
        remains: &Remains,
    ) -> Result<Namespace, kube::Error> {
        let before = live
            .status
            .as_ref()
            .and_then(|s| s.conditions.clone())
            .unwrap_or_default();
        let after = conditions(&before, remains, Timestamp::now());
        if before == after {
            return Ok(live);
        }
        let mut updated = live;
        updated.status.get_or_insert_default().conditions = Some(after);
        let name = updated.metadata.name.clone().unwrap_or_default();
        api.replace_status(&name, &PostParams::default(), &updated).await
    }

    async fn finalize(&self, mut namespace: Namespace) -> Result<(), WorkError> {
        let name = namespace.metadata.name.clone().unwrap_or_default();
        if let Some(finalizers) = namespace.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
            finalizers.retain(|finalizer| finalizer != FINALIZER);
        }
        let path = format!("/api/v1/namespaces/{name}/finalize");
        match requests::send(&self.client, Method::PUT, &path, &json!(namespace)).await {
            Err(error) if requests::code(&error) == Some(404) => Ok(()),
            outcome => Ok(outcome?),
        }
    }
}

impl Remains {
    fn add(&mut self, name: String, left: &[Partial]) {
        if left.is_empty() {
            return;
        }
        self.objects.insert(name, left.len());
        for meta in left.iter().map(|object| &object.metadata) {
            for finalizer in &meta.finalizers {
                *self.finalizers.entry(finalizer.clone()).or_default() += 1;
            }
        }
    }
}

/// The unavailable group versions that may have content. Resource metrics are not stored.
fn undiscovered(found: &Found) -> Vec<String> {
    let failed = found.failed.iter();
    failed
        .filter(|version| !version.starts_with("metrics.k8s.io/"))
        .cloned()
        .collect()
}

/// An outage blocks all namespaces, so it must not be remembered beyond its end. The retry backoff paces the reads.
fn is_reusable(found: &Found, age: Duration) -> bool {
    age < DISCOVERY_PERIOD && undiscovered(found).is_empty()
}

/// Whether a deletion that went by `used` may have missed objects. Removed and cluster-scoped resources hide none.
fn may_hide_content(used: &Found, current: &Found) -> bool {
    let known: HashSet<&Resource> = used.resources.iter().collect();
    let is_new = |resource: &Resource| is_content(resource) && !known.contains(resource);
    current.resources.iter().any(is_new) || !undiscovered(current).is_empty()
}

/// Whether the resource is deleted with a namespace. Events are deleted through the core group.
fn is_content(resource: &Resource) -> bool {
    let is_alias = resource.group == "events.k8s.io" && resource.plural == "events";
    resource.namespaced && resource.can(&["delete"]) && !is_alias
}

/// Deletes the objects of a resource. Returns its name, and the objects that are known to remain.
async fn delete_collection(
    client: &Client,
    resource: &Resource,
    namespace: &str,
) -> (String, Result<Vec<Partial>, kube::Error>) {
    let name = match resource.group.as_str() {
        "" => format!("{}.", resource.plural),
        group => format!("{}.{group}", resource.plural),
    };
    let outcome = async {
        let collection = resource.path(Some(namespace));
        // Most resources have no objects in a namespace, so listing first saves most deletions.
        let Some(left) = list(client, resource, namespace).await? else {
            if resource.can(&["deletecollection"]) {
                delete(client, &collection).await?;
            }
            return Ok(Vec::new());
        };
        let undeleted: Vec<_> = left
            .iter()
            .filter(|object| object.metadata.deletion_timestamp.is_none())
            .collect();
        if undeleted.is_empty() {
            return Ok(left);
        }
        // The deletion of a collection ends at the first object that is refused.
        if !resource.can(&["deletecollection"]) || !delete(client, &collection).await.unwrap_or(false) {
            delete_each(client, &collection, &undeleted).await?;
        }
        Ok(list(client, resource, namespace).await?.unwrap_or_default())
    };
    (name, missing_is_empty(outcome.await))
}

/// Goes on after a failure, and returns the first one.
async fn delete_each(client: &Client, collection: &str, objects: &[&Partial]) -> Result<(), kube::Error> {
    let (mut outcome, mut failures) = (Ok(()), 0);
    for object in objects {
        let path = format!("{collection}/{}", path_segment(&object.metadata.name));
        let deleted = delete(client, &path).await;
        failures = if deleted.is_ok() { 0 } else { failures + 1 };
        outcome = outcome.and(deleted.map(drop));
        if failures == FAILURES_MAX {
            break;
        }
    }
    outcome
}

/// Returns false if the path does not exist or does not support deletion.
async fn delete(client: &Client, path: &str) -> Result<bool, kube::Error> {
    let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"});
    match requests::send(client, Method::DELETE, path, &options).await {
        Err(error) if matches!(requests::code(&error), Some(404 | 405)) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// `None` if the resource cannot be listed.
async fn list(
    client: &Client,
    resource: &Resource,
    namespace: &str,
) -> Result<Option<Vec<Partial>>, kube::Error> {
    if !resource.can(&["list"]) {
        return Ok(None);
    }
    let path = resource.path(Some(namespace));
    match requests::get::<Partials>(client, &path, requests::METADATA_LIST).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 405) => Ok(None),
        outcome => outcome.map(|list| Some(list.items.unwrap_or_default())),
    }
}

/// The time until a list of the namespace's content also shows late creations.
fn wait_left(first_seen: &mut HashMap<String, Instant>, uid: String, now: Instant) -> Duration {
    if !first_seen.contains_key(&uid) {
        first_seen.retain(|_, since| now.duration_since(*since) < FORGOTTEN_AFTER);
    }
    LATE_CREATION_WAIT.saturating_sub(now.duration_since(*first_seen.entry(uid).or_insert(now)))
}

/// The longer a namespace has been terminating, the less often it is checked.
fn recheck_after(since: Timestamp, now: Timestamp) -> Duration {
    let age = Duration::try_from(now.duration_since(since)).unwrap_or_default();
    (age / 4).clamp(RECHECK_MIN, RECHECK_MAX)
}

/// A resource that is no longer served, or cannot be deleted, does not block the namespace.
fn missing_is_empty(outcome: Result<Vec<Partial>, kube::Error>) -> Result<Vec<Partial>, kube::Error> {
    match outcome {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 405) => Ok(Vec::new()),
        outcome => outcome,
    }
}

async fn terminating(api: &Api<Namespace>, mut live: Namespace) -> Result<Namespace, kube::Error> {
    let status = live.status.get_or_insert_default();
    if status.phase.as_deref() == Some("Terminating") {
        return Ok(live);
    }
    status.phase = Some("Terminating".to_owned());
    let name = live.metadata.name.clone().unwrap_or_default();
    api.replace_status(&name, &PostParams::default(), &live).await
}

/// A condition: its type, reason and message when true, reason and message when false.
type Row = (
    &'static str,
    Option<(&'static str, String)>,
    (&'static str, &'static str),
);

/// The five conditions of a terminating namespace; one whose status stays keeps its transition time.
fn conditions(before: &[NamespaceCondition], remains: &Remains, now: Timestamp) -> Vec<NamespaceCondition> {
    let rows = rows(remains);
    let mut after: Vec<NamespaceCondition> = before
        .iter()
        .filter(|c| !rows.iter().any(|(type_, _, _)| c.type_ == *type_))
        .cloned()
        .collect();
    for (type_, problem, fine) in rows {
        let (status, reason, message) = match problem {
            Some((reason, message)) => ("True", reason, message),
            None => ("False", fine.0, fine.1.to_owned()),
        };
        let standing = before.iter().find(|c| c.type_ == type_);
        let since = standing
            .filter(|c| c.status == status)
            .and_then(|c| c.last_transition_time.clone());
        after.push(NamespaceCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: since.or(Some(Time(now))),
        });
    }
    after
}

/// Formats each count with `what`, as a list.
fn listed(counts: &BTreeMap<String, usize>, what: &str) -> String {
    let parts = counts
        .iter()
        .map(|(name, count)| format!("{name} {what} {count} resource instances"));
    parts.collect::<Vec<_>>().join(", ")
}

fn rows(remains: &Remains) -> [Row; 5] {
    let resources = listed(&remains.objects, "has");
    let holding = listed(&remains.finalizers, "in");
    [
        (
            "NamespaceDeletionDiscoveryFailure",
            (!remains.undiscovered.is_empty()).then(|| {
                let list = remains.undiscovered.join(", ");
                (
                    "DiscoveryFailed",
                    format!(
                        "Discovery failed for some groups, {} failing: {list}",
                        remains.undiscovered.len()
                    ),
                )
            }),
            ("ResourcesDiscovered", "All resources successfully discovered"),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            None,
            ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        (
            "NamespaceDeletionContentFailure",
            (!remains.failures.is_empty()).then(|| {
                let list = remains.failures.join(", ");
                (
                    "ContentDeletionFailed",
                    format!(
                        "Failed to delete all resource types, {} remaining: {list}",
                        remains.failures.len()
                    ),
                )
            }),
            (
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
        ),
        (
            "NamespaceContentRemaining",
            (!remains.objects.is_empty()).then(|| {
                (
                    "SomeResourcesRemain",
                    format!("Some resources are remaining: {resources}"),
                )
            }),
            ("ContentRemoved", "All content successfully removed"),
        ),
        (
            "NamespaceFinalizersRemaining",
            (!remains.finalizers.is_empty()).then(|| {
                (
                    "SomeFinalizersRemain",
                    format!("Some content in the namespace has finalizers remaining: {holding}"),
                )
            }),
            (
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            ),
        ),
    ]
}

#[cfg(test)]
mod tests;
