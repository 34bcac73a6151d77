//! Feeds the graph: a metadata-only watch for every resource that can be listed, watched and deleted.
//!
//! Discovery is read when a watch reports a change of a CustomResourceDefinition or APIService, and also periodically,
//! because an aggregated server can begin to serve a resource without any event.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use keelson_base::Shutdown;
use keelson_client::WatchFailures;
use keelson_client::projection::Projected;
use kube::Client;
use kube::api::{DynamicObject, PartialObjectMeta};
use kube::runtime::watcher;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::Collector;
use super::graph::{FOREGROUND, ORPHAN, Owner, Place, Seen, Uid};
use crate::discovery::{self, Found, Resource};
use crate::limits::DISCOVERY_PERIOD;

/// How long the first lists may take before work starts without the missing ones.
const FIRST_LISTS_WAIT: Duration = Duration::from_secs(30);
/// The delay between a change of the served resources and the next discovery, which the server updates asynchronously.
const DISCOVERY_DELAY: Duration = Duration::from_secs(1);
/// A resource is watched if it has these verbs.
const WATCHED_VERBS: [&str; 3] = ["delete", "list", "watch"];

type Running = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The watch task. It sets `ready` when the initial lists are in the graph.
pub(super) fn run(
    collector: Arc<Collector>,
    client: Client,
    shutdown: Shutdown,
) -> impl FnOnce(watch::Sender<bool>) -> Running {
    move |ready| {
        Box::pin(async move {
            tokio::select! {
                () = watch_all(collector, client, ready) => {}
                () = shutdown.wait() => {}
            }
        })
    }
}

async fn watch_all(collector: Arc<Collector>, client: Client, ready: watch::Sender<bool>) {
    // With a capacity of one, a burst of changes causes one discovery.
    let (changed, mut changes) = mpsc::channel::<()>(1);
    let mut watches: HashMap<Arc<Resource>, tokio::task::AbortHandle> = HashMap::new();
    let mut tasks = JoinSet::new();
    let watch_client = keelson_client::without_managed_fields(client.clone());
    loop {
        match discovery::fetch(&client).await {
            Ok(found) => {
                let before = collector.resources.read().clone();
                let resources = next_resources(&before, found);
                *collector.resources.write() = resources.clone();
                let mut synced = Vec::new();
                for resource in resources.iter().filter(|r| is_watched(r)) {
                    if watches.contains_key(resource) {
                        continue;
                    }
                    let (listed, wait) = tokio::sync::oneshot::channel();
                    synced.push(wait);
                    collector.listing.lock().insert(resource.clone());
                    let feed = feed(
                        collector.clone(),
                        watch_client.clone(),
                        resource.clone(),
                        listed,
                        changed.clone(),
                    );
                    watches.insert(resource.clone(), tasks.spawn(feed));
                }
                watches.retain(|resource, task| {
                    let served = resources.contains(resource);
                    if !served {
                        task.abort();
                    }
                    served
                });
                // An aborted watch may still be adding an object.
                while tasks.len() > watches.len() {
                    tasks.join_next().await;
                }
                collector
                    .listing
                    .lock()
                    .retain(|resource| watches.contains_key(resource));
                forget_removed_kinds(&collector, &before, &resources);
                let all = futures::future::join_all(synced);
                if tokio::time::timeout(FIRST_LISTS_WAIT, all).await.is_err() {
                    tracing::warn!(
                        "garbage collector: some resources cannot be listed; starting without them"
                    );
                }
                ready.send_replace(true);
                tracing::debug!(
                    resources = watches.len(),
                    objects = collector.graph.lock().size(),
                    "watching"
                );
            }
            Err(error) => {
                tracing::warn!(
                    error = keelson_base::error::chain(&error),
                    "garbage collector: discovery failed"
                );
                let _ = changed.try_send(());
            }
        }
        wait_for_next_discovery(&mut changes).await;
    }
}

async fn wait_for_next_discovery(changes: &mut mpsc::Receiver<()>) {
    if tokio::time::timeout(DISCOVERY_PERIOD, changes.recv())
        .await
        .is_ok()
    {
        tokio::time::sleep(DISCOVERY_DELAY).await;
    }
}

/// Keeps the resources of groups that fail discovery: their objects still exist, and must be orphaned or waited for.
pub(super) fn next_resources(before: &[Arc<Resource>], mut found: Found) -> Vec<Arc<Resource>> {
    // A terminating CRD loses its other verbs. A new watch at that moment would miss the deletions of its objects.
    for resource in &mut found.resources {
        resource
            .verbs
            .retain(|verb| WATCHED_VERBS.contains(&verb.as_str()));
    }
    let mut resources = Vec::from_iter(found.resources.into_iter().map(Arc::new));
    for resource in before {
        if found.failed.contains(&resource.api_version()) && !has_kind(&resources, resource) {
            resources.push(resource.clone());
        }
    }
    resources
}

fn has_kind(resources: &[Arc<Resource>], resource: &Resource) -> bool {
    resources
        .iter()
        .any(|other| other.group == resource.group && other.kind == resource.kind)
}

/// A watch that ends with its resource may not have delivered the last deletions.
fn forget_removed_kinds(collector: &Collector, before: &[Arc<Resource>], resources: &[Arc<Resource>]) {
    for removed in before.iter().filter(|resource| !has_kind(resources, resource)) {
        let mut graph = collector.graph.lock();
        for uid in graph.of_kind(&removed.api_version(), &removed.kind) {
            collector.enqueue(graph.forget(&uid));
        }
    }
}

fn is_watched(resource: &Resource) -> bool {
    let ignored = resource.plural == "events" && matches!(resource.group.as_str(), "" | "events.k8s.io");
    !ignored && resource.can(&WATCHED_VERBS)
}

/// Whether a change of such objects changes what is served.
fn changes_discovery(resource: &Resource) -> bool {
    matches!(resource.kind.as_str(), "CustomResourceDefinition" | "APIService")
}

async fn feed(
    collector: Arc<Collector>,
    client: Client,
    resource: Arc<Resource>,
    listed: tokio::sync::oneshot::Sender<()>,
    changed: mpsc::Sender<()>,
) {
    let api_version: Arc<str> = resource.api_version().into();
    let kind: Arc<str> = resource.kind.as_str().into();
    let api = resource.metadata(client);
    let mut stream = keelson_client::watch(api, watcher::Config::default().page_size(500));
    let mut listed = Some(listed);
    let mut known: Vec<Uid> = Vec::new();
    let mut fresh: Vec<Uid> = Vec::new();
    let mut failures = WatchFailures::new(resource.kind.as_str());
    while let Some(event) = stream.next().await {
        if matches!(&event, Ok(seen) if !matches!(seen, watcher::Event::Init)) {
            failures.succeeded();
        }
        let object = match event {
            Ok(watcher::Event::Init) => {
                collector.listing.lock().insert(resource.clone());
                fresh.clear();
                // The graph's objects of this kind, to detect deletions after the list.
                known = collector.graph.lock().of_kind(&api_version, &kind);
                continue;
            }
            Ok(watcher::Event::InitDone) => {
                fresh.sort();
                let gone = std::mem::take(&mut known)
                    .into_iter()
                    .filter(|uid| fresh.binary_search(uid).is_err());
                gone.for_each(|uid| collector.unlisted(uid));
                fresh = Vec::new();
                collector.listed(&resource);
                if let Some(listed) = listed.take() {
                    // The receiver may have stopped waiting.
                    let _ = listed.send(());
                } else if changes_discovery(&resource) {
                    let _ = changed.try_send(());
                }
                continue;
            }
            Ok(watcher::Event::InitApply(Projected(object))) => {
                fresh.extend(object.metadata.uid.as_deref().map(Uid::from));
                object
            }
            Ok(watcher::Event::Apply(Projected(object))) => {
                if changes_discovery(&resource) {
                    let _ = changed.try_send(());
                }
                object
            }
            Ok(watcher::Event::Delete(Projected(object))) => {
                if let Some(uid) = object.metadata.uid.as_deref() {
                    collector.gone(&uid.into());
                }
                if changes_discovery(&resource) {
                    let _ = changed.try_send(());
                }
                continue;
            }
            Err(error) => {
                failures.failed(&error).await;
                continue;
            }
        };
        if let Some(seen) = seen(&object, &api_version, &kind) {
            let work = collector.graph.lock().apply(seen);
            collector.enqueue(work);
        }
    }
}

fn seen(object: &PartialObjectMeta<DynamicObject>, api_version: &Arc<str>, kind: &Arc<str>) -> Option<Seen> {
    let meta = &object.metadata;
    let held_by = |finalizer: &str| meta.finalizers.iter().flatten().any(|f| f == finalizer);
    Some(Seen {
        uid: meta.uid.as_deref()?.into(),
        place: Place {
            api_version: api_version.clone(),
            kind: kind.clone(),
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
        },
        owners: meta
            .owner_references
            .iter()
            .flatten()
            .map(|owner| Owner {
                uid: owner.uid.as_str().into(),
                api_version: owner.api_version.clone(),
                kind: owner.kind.clone(),
                name: owner.name.clone(),
                blocks: owner.block_owner_deletion == Some(true),
            })
            .collect(),
        deleting: meta.deletion_timestamp.is_some(),
        foreground: held_by(FOREGROUND),
        orphan: held_by(ORPHAN),
    })
}
