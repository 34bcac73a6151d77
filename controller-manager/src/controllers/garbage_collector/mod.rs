//! Garbage collector: deletes objects whose owners are gone, and completes foreground and orphan deletions.
//!
//! `watches` feeds object metadata into the `graph`, which reports what to check. The graph may lag, so each object is
//! read live before a write, writes carry uid and resourceVersion preconditions, and unseen owners are looked up.

pub mod graph;
#[cfg(test)]
mod tests;
mod verdict;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::{EventType, Recorder, path_segment};
use keelson_controller::Queue;
use keelson_controller::runtime::WorkError;
use kube::Client;
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use serde_json::{Value, json};

use self::graph::{FOREGROUND, Graph, ORPHAN, Place, Uid, Work};
use self::verdict::{Fate, OwnerState};
use crate::context::Context;
use crate::discovery::Resource;

const NAME: &str = "garbage-collector-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let collector = Arc::new(Collector {
        client: context.client.clone(),
        recorder: context.recorder.for_source(NAME),
        graph: Mutex::default(),
        resources: RwLock::default(),
        deletions: Queue::default(),
        orphans: Queue::default(),
    });
    let watching = watches::run(
        collector.clone(),
        context.watch_client(),
        context.shutdown.clone(),
    );
    let (ready, synced) = tokio::sync::watch::channel(false);
    context.spawn_synced(watching(ready));
    let workers = context.config.concurrent.gc_syncs;
    let worker = collector.clone();
    let filled = synced.clone();
    context.drive(NAME, collector.deletions.clone(), workers, move |uid: Uid| {
        let (worker, mut filled) = (worker.clone(), filled.clone());
        async move {
            // Before the initial lists, every owner would seem absent and be looked up.
            let _ = filled.wait_for(|filled| *filled).await;
            worker.try_delete(&uid).await
        }
    });
    let worker = collector.clone();
    context.drive(
        "garbage_collector_attempt_to_orphan",
        collector.orphans.clone(),
        workers,
        move |uid: Uid| {
            let (worker, mut filled) = (worker.clone(), synced.clone());
            async move {
                // A dependent that is not listed yet would not be orphaned, and would be deleted with its owner.
                let _ = filled.wait_for(|filled| *filled).await;
                worker.orphan(&uid).await
            }
        },
    );
}

struct Collector {
    client: Client,
    recorder: Recorder,
    /// Never locked across an await.
    graph: Mutex<Graph>,
    /// The served resources, to find the path of a kind.
    resources: RwLock<Vec<Arc<Resource>>>,
    deletions: Queue<Uid>,
    orphans: Queue<Uid>,
}

/// An object's metadata from a live read.
#[derive(Debug, Default, Deserialize)]
struct Live {
    #[serde(default)]
    metadata: LiveMeta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LiveMeta {
    uid: String,
    resource_version: String,
    deletion_timestamp: Option<String>,
    finalizers: Vec<String>,
    owner_references: Vec<LiveOwner>,
}

#[derive(Clone, Debug, Default, Deserialize, serde::Serialize)]
#[serde(rename_all = "camelCase", default)]
struct LiveOwner {
    api_version: String,
    kind: String,
    name: String,
    uid: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    controller: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    block_owner_deletion: Option<bool>,
}

impl LiveOwner {
    /// Where the reference points when `dependent` holds it.
    fn place(&self, dependent: &Place) -> Place {
        Place {
            api_version: self.api_version.as_str().into(),
            kind: self.kind.as_str().into(),
            namespace: dependent.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

impl Collector {
    fn enqueue(&self, work: Work) {
        work.delete.into_iter().for_each(|uid| self.deletions.add(uid));
        work.orphan.into_iter().for_each(|uid| self.orphans.add(uid));
    }

    fn gone(&self, uid: &Uid) {
        let work = self.graph.lock().remove(uid);
        self.enqueue(work);
    }

    fn path(&self, place: &Place) -> Option<String> {
        path(&self.resources.read(), place)
    }

    /// Reads the object live; `None` if it does not exist.
    async fn fetch(&self, path: &str) -> Result<Option<Live>, kube::Error> {
        let request = http::Request::get(path)
            .header(
                http::header::ACCEPT,
                "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json",
            )
            .body(Vec::new())
            .map_err(kube::Error::HttpError)?;
        match self.client.request::<Live>(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            answer => answer.map(Some),
        }
    }

    async fn try_delete(&self, uid: &Uid) -> Result<Option<Duration>, WorkError> {
        let Some(node) = self.graph.lock().get(uid).cloned() else {
            return Ok(None);
        };
        if node.deleting && !node.foreground {
            return Ok(None);
        }
        if node.virtual_ {
            return self.look_up_owner(uid, &node).await;
        }
        let Some(path) = self.path(&node.place) else {
            return Ok(None);
        };
        let live = self
            .fetch(&path)
            .await?
            .filter(|live| *live.metadata.uid == **uid);
        let Some(live) = live else {
            self.gone(uid);
            return Ok(None);
        };
        if node.foreground {
            return self
                .foreground_step(uid, &path, &live.metadata)
                .await
                .map(|()| None);
        }
        let mut standings = Vec::with_capacity(live.metadata.owner_references.len());
        for owner in &live.metadata.owner_references {
            let Some(owner_state) = self.owner_state(uid, &node.place, owner).await? else {
                return Ok(None);
            };
            if owner_state != OwnerState::Solid {
                self.require_served_version(&owner.place(&node.place)).await?;
            }
            standings.push((owner.uid.clone(), owner_state));
        }
        let (dependents, circular) = (
            !node.dependents.is_empty(),
            self.graph.lock().has_waiting_dependent(uid),
        );
        let held = &live.metadata.finalizers;
        match verdict::fate(&standings, dependents, held) {
            Fate::Keep => {}
            Fate::Unown(uids) => self.remove_owner_references(&path, &live.metadata, &uids).await?,
            Fate::Delete(policy) => {
                if policy == "Foreground" && dependents && circular {
                    self.unblock(&path, &live.metadata).await?;
                }
                self.delete(&path, &live.metadata, policy).await?;
            }
        }
        Ok(None)
    }

    /// Looks for an owner known only from a reference. That reference may be wrong, so a miss makes each dependent check its own.
    async fn look_up_owner(&self, uid: &Uid, node: &graph::Node) -> Result<Option<Duration>, WorkError> {
        if let Some(path) = self.path(&node.place)
            && self
                .fetch(&path)
                .await?
                .is_some_and(|live| *live.metadata.uid == **uid)
        {
            // Its watch should deliver it, unless it is deleted first.
            return Ok(Some(Duration::from_secs(5)));
        }
        node.dependents
            .iter()
            .for_each(|dependent| self.deletions.add(dependent.clone()));
        Ok(None)
    }

    /// The state of an owner. `None` if a cluster-scoped dependent names a namespaced owner: it is never collected.
    async fn owner_state(
        &self,
        uid: &Uid,
        dependent: &Place,
        owner: &LiveOwner,
    ) -> Result<Option<OwnerState>, WorkError> {
        let place = owner.place(dependent);
        if place.namespace.is_empty()
            && resource_of(&self.resources.read(), &place).is_some_and(|r| r.namespaced)
        {
            self.report_invalid_namespace(uid, dependent, owner);
            return Ok(None);
        }
        {
            let graph = self.graph.lock();
            if let Some(node) = graph.get(&owner.uid).filter(|node| !node.virtual_) {
                // The graph can only keep a dependent. A foreground deletion may since have become an orphaning one.
                if node.place.is_named_by(&place) && !node.foreground {
                    return Ok(Some(OwnerState::Solid));
                }
                if !node.place.namespace.is_empty() && node.place.namespace != place.namespace {
                    self.report_invalid_namespace(uid, dependent, owner);
                }
            }
            if graph.is_absent(&owner.uid, &place) {
                return Ok(Some(OwnerState::Gone));
            }
        }
        let path = self.path(&place).ok_or_else(|| unmapped(&place))?;
        let live = self.fetch(&path).await?.map(|live| live.metadata);
        let Some(live) = live.filter(|live| live.uid == owner.uid) else {
            self.graph.lock().note_absent(&owner.uid.as_str().into(), place);
            return Ok(Some(OwnerState::Gone));
        };
        let waits = live.deletion_timestamp.is_some() && live.finalizers.iter().any(|f| f == FOREGROUND);
        Ok(Some(if waits {
            OwnerState::Waiting
        } else {
            OwnerState::Solid
        }))
    }

    /// Fails if a reference names a served kind in a version that is not served. Upstream cannot resolve such a
    /// reference, and keeps the dependent.
    async fn require_served_version(&self, owner: &Place) -> Result<(), WorkError> {
        let version = owner.api_version.rsplit('/').next().unwrap_or_default();
        let preferred = resource_of(&self.resources.read(), owner).cloned();
        let Some(preferred) = preferred.filter(|resource| resource.version != version) else {
            return Ok(());
        };
        // The core group has one version.
        if preferred.group.is_empty() {
            return Err(unmapped(owner));
        }
        let group_version = format!("{}/{}", preferred.group, path_segment(version));
        let listed = match self.client.list_api_group_resources(&group_version).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
            answer => answer?.resources,
        };
        if listed.iter().any(|resource| resource.name == preferred.plural) {
            Ok(())
        } else {
            Err(unmapped(owner))
        }
    }

    fn report_invalid_namespace(&self, uid: &Uid, dependent: &Place, owner: &LiveOwner) {
        let namespace = &dependent.namespace;
        let object = ObjectReference {
            api_version: Some(dependent.api_version.to_string()),
            kind: Some(dependent.kind.to_string()),
            namespace: (!namespace.is_empty()).then(|| namespace.clone()),
            name: Some(dependent.name.clone()),
            uid: Some(uid.to_string()),
            ..ObjectReference::default()
        };
        let message = format!(
            "ownerRef [{}/{}, namespace: {namespace}, name: {}, uid: {}] does not exist in namespace {namespace:?}",
            owner.api_version, owner.kind, owner.name, owner.uid
        );
        self.recorder
            .event_on(object, EventType::Warning, "OwnerRefInvalidNamespace", message);
    }

    /// Removes an owner's foreground finalizer if no dependent blocks it, and otherwise queues those that do.
    async fn foreground_step(&self, uid: &Uid, path: &str, live: &LiveMeta) -> Result<(), WorkError> {
        let blocking = self.graph.lock().blocking(uid);
        if blocking.is_empty() {
            return self.drop_finalizer(path, live, FOREGROUND).await;
        }
        let graph = self.graph.lock();
        for dependent in blocking {
            if !graph.get(&dependent).is_some_and(|node| node.deleting) {
                self.deletions.add(dependent);
            }
        }
        Ok(())
    }

    async fn orphan(&self, uid: &Uid) -> Result<Option<Duration>, WorkError> {
        let Some(node) = self.graph.lock().get(uid).cloned() else {
            return Ok(None);
        };
        for dependent in &node.dependents {
            let place = self.graph.lock().get(dependent).map(|d| d.place.clone());
            let Some(path) = place.and_then(|place| self.path(&place)) else {
                continue;
            };
            let live = self
                .fetch(&path)
                .await?
                .filter(|live| *live.metadata.uid == **dependent);
            if let Some(live) = live {
                self.remove_owner_references(&path, &live.metadata, &[uid.to_string()])
                    .await?;
            }
        }
        let Some(path) = self.path(&node.place) else {
            return Ok(None);
        };
        if let Some(live) = self
            .fetch(&path)
            .await?
            .filter(|live| *live.metadata.uid == **uid)
        {
            self.drop_finalizer(&path, &live.metadata, ORPHAN).await?;
        }
        Ok(None)
    }

    async fn remove_owner_references(
        &self,
        path: &str,
        live: &LiveMeta,
        uids: &[String],
    ) -> Result<(), WorkError> {
        let kept: Vec<&LiveOwner> = live
            .owner_references
            .iter()
            .filter(|owner| !uids.contains(&owner.uid))
            .collect();
        if kept.len() == live.owner_references.len() {
            return Ok(());
        }
        self.patch(path, live, json!({ "ownerReferences": kept })).await
    }

    async fn unblock(&self, path: &str, live: &LiveMeta) -> Result<(), WorkError> {
        let mut owners = live.owner_references.clone();
        owners
            .iter_mut()
            .for_each(|owner| owner.block_owner_deletion = Some(false));
        self.patch(path, live, json!({ "ownerReferences": owners })).await
    }

    async fn drop_finalizer(&self, path: &str, live: &LiveMeta, finalizer: &str) -> Result<(), WorkError> {
        let kept: Vec<&String> = live.finalizers.iter().filter(|f| *f != finalizer).collect();
        if kept.len() == live.finalizers.len() {
            return Ok(());
        }
        self.patch(path, live, json!({ "finalizers": kept })).await
    }

    /// A merge patch of metadata that fails when the object has changed since `live`.
    async fn patch(&self, path: &str, live: &LiveMeta, mut metadata: Value) -> Result<(), WorkError> {
        metadata["uid"] = json!(live.uid);
        metadata["resourceVersion"] = json!(live.resource_version);
        let body = json!({ "metadata": metadata });
        let request = http::Request::patch(path)
            .header(http::header::CONTENT_TYPE, "application/merge-patch+json")
            .body(body.to_string().into_bytes())
            .map_err(kube::Error::HttpError)?;
        self.sent(request).await
    }

    async fn delete(&self, path: &str, live: &LiveMeta, policy: &str) -> Result<(), WorkError> {
        let body = json!({
            "kind": "DeleteOptions",
            "apiVersion": "v1",
            "propagationPolicy": policy,
            "preconditions": { "uid": live.uid, "resourceVersion": live.resource_version },
        });
        let request = http::Request::delete(path)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(body.to_string().into_bytes())
            .map_err(kube::Error::HttpError)?;
        self.sent(request).await
    }

    async fn sent(&self, request: http::Request<Vec<u8>>) -> Result<(), WorkError> {
        match self.client.request_text(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            outcome => Ok(outcome.map(|_| ())?),
        }
    }
}

fn unmapped(place: &Place) -> WorkError {
    WorkError {
        error: format!("no resource is served for {} {}", place.api_version, place.kind),
        expected: true,
    }
}

/// Upstream also accepts a kind in lower case.
fn resource_of<'a>(resources: &'a [Arc<Resource>], place: &Place) -> Option<&'a Arc<Resource>> {
    let in_group = || resources.iter().filter(|r| r.group == place.group());
    in_group()
        .find(|r| *r.kind == *place.kind)
        .or_else(|| in_group().find(|r| *r.kind.to_lowercase() == *place.kind))
}

/// The URL path of an object, if it can have one. It uses the version served now: in a removed version every object is missing.
fn path(resources: &[Arc<Resource>], place: &Place) -> Option<String> {
    let resource = resource_of(resources, place).filter(|r| !r.namespaced || !place.namespace.is_empty())?;
    Some(format!(
        "{}/{}",
        resource.path(Some(&place.namespace)),
        path_segment(&place.name)
    ))
}
