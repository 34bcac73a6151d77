//! Detects deletions of counted objects, with a metadata-only watch for each resource that some quota counts.
//!
//! Pods, Services and claims use the shared caches. No objects are kept: when a watch lists again, deletions may have
//! been missed, so all quotas are recounted.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::ResourceQuota;
use keelson_client::projection::Projected;
use keelson_client::{Informer, WatchFailures};
use keelson_machinery::GroupResource;
use kube::Client;
use kube::runtime::watcher;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

use super::{RESOURCE_CLAIMS, counted, limits_extended_resources};
use crate::discovery::{self, Resource};
use crate::limits::DISCOVERY_PERIOD;

/// These resources have shared caches.
const CACHED: [&str; 3] = ["pods", "services", "persistentvolumeclaims"];
/// Pause after discovery failed.
const RETRY: Duration = Duration::from_secs(5);

/// Queues the quotas of a namespace, or all quotas for `None`.
pub(super) type Recount = Arc<dyn Fn(Option<&str>) + Send + Sync>;

/// Updates the set of watches whenever `changed` is notified. Never returns.
pub(super) async fn follow(
    quotas: Informer<ResourceQuota>,
    client: Client,
    changed: Arc<Notify>,
    recount: Recount,
) {
    let mut watches: HashMap<GroupResource, AbortHandle> = HashMap::new();
    let mut tasks = JoinSet::new();
    loop {
        let wanted = wanted(quotas.list().iter().map(AsRef::as_ref));
        watches.retain(|resource, task| {
            let stays = wanted.contains(resource) && !task.is_finished();
            if !stays {
                task.abort();
            }
            stays
        });
        let wanted_count = wanted.len();
        let mut missing = wanted
            .into_iter()
            .filter(|one| !watches.contains_key(one))
            .peekable();
        if missing.peek().is_some() {
            match discovery::fetch(&client).await {
                Ok(found) => {
                    for resource in missing.collect::<Vec<_>>() {
                        // Its CRD may be installed later.
                        if let Some(served) = served(&found.resources, &resource) {
                            let feed = feed(client.clone(), served.clone(), recount.clone());
                            watches.insert(resource, tasks.spawn(feed));
                        }
                    }
                }
                Err(error) => {
                    let error = keelson_base::error::chain(&error);
                    tracing::warn!(error, "resource quota: discovery failed; retrying");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
        }
        while tasks.try_join_next().is_some() {}
        tokio::select! {
            () = changed.notified() => {}
            () = tokio::time::sleep(DISCOVERY_PERIOD), if watches.len() < wanted_count => {}
        }
    }
}

/// The resources to watch for these quotas.
fn wanted<'a>(quotas: impl Iterator<Item = &'a ResourceQuota>) -> BTreeSet<GroupResource> {
    let cached = |one: &GroupResource| one.group.is_empty() && CACHED.contains(&one.resource.as_ref());
    let of_quota = |quota: &ResourceQuota| {
        let claims = limits_extended_resources(quota).then_some(RESOURCE_CLAIMS);
        counted(quota).into_iter().chain(claims)
    };
    quotas.flat_map(of_quota).filter(|one| !cached(one)).collect()
}

fn served<'a>(resources: &'a [Resource], wanted: &GroupResource) -> Option<&'a Resource> {
    resources.iter().find(|one| {
        one.group == *wanted.group && one.plural == *wanted.resource && one.can(&["list", "watch"])
    })
}

async fn feed(client: Client, resource: Resource, recount: Recount) {
    let api = resource.metadata(keelson_client::without_managed_fields(client));
    let mut stream = keelson_client::watch(api, watcher::Config::default().page_size(500));
    let mut failures = WatchFailures::new(resource.kind);
    while let Some(event) = stream.next().await {
        match event {
            Ok(watcher::Event::Init) => continue,
            // Also the first time: the quota was counted before this watch began.
            Ok(watcher::Event::InitDone) => recount(None),
            Ok(watcher::Event::Delete(Projected(object))) => {
                recount(Some(object.metadata.namespace.as_deref().unwrap_or_default()));
            }
            Ok(watcher::Event::InitApply(_) | watcher::Event::Apply(_)) => {}
            Err(error) => {
                failures.failed(&error).await;
                continue;
            }
        }
        failures.succeeded();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn quota(hard: serde_json::Value) -> ResourceQuota {
        serde_json::from_value(json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).unwrap()
    }

    #[test]
    fn every_counted_kind_is_watched_and_no_other() {
        let quotas = [
            quota(json!({"pods": "1", "services.nodeports": "1", "configmaps": "1"})),
            quota(json!({"count/deployments.apps": "1", "requests.storage": "1Gi", "count/configmaps": "2"})),
        ];
        let names: Vec<String> = wanted(quotas.iter()).iter().map(ToString::to_string).collect();
        assert_eq!(names, ["configmaps", "deployments.apps"]);
        assert!(wanted([].iter()).is_empty());
    }
}
