//! Garbage collector: deletes objects whose owners are gone, and completes foreground and orphan deletions.
//!
//! `watches` feeds object metadata into the `graph`, which reports what to check. The graph may lag, so each object is
//! read live before a write, writes carry uid and resourceVersion preconditions, and unseen owners are looked up.

pub mod graph;
mod live;
#[cfg(test)]
mod tests;
mod verdict;
mod watches;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::{EventType, Recorder, path_segment};
use keelson_controller::Queue;
use keelson_controller::runtime::WorkError;
use kube::Client;
use parking_lot::{Mutex, RwLock};

use self::graph::{FOREGROUND, Graph, ORPHAN, Place, Uid, Work};
use self::live::{LiveMeta, LiveOwner};
use self::verdict::{Fate, OwnerState};
use crate::context::Context;
use crate::discovery::Resource;
use crate::requests;

const NAME: &str = "garbage-collector-controller";
/// How many dependents of one owner are orphaned at once.
const ORPHANINGS_MAX: usize = 8;

/// Starts the controller.
pub fn start(context: &Context) {
    let collector = Arc::new(Collector {
        client: context.client.clone(),
        recorder: context.recorder.for_source(NAME),
        graph: Mutex::default(),
        resources: RwLock::default(),
        deletions: Queue::default(),
        orphans: Queue::default(),
        listing: Mutex::default(),
    });
    let own = collector.clone();
    collector
        .deletions
        .add_source(move || own.graph.lock().pending().delete);
    let own = collector.clone();
    collector
        .orphans
        .add_source(move || own.graph.lock().pending().orphan);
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
            worker.check(&uid).await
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
    /// The resources whose list is unfinished, so that the graph may lack some of their objects.
    listing: Mutex<HashSet<Arc<Resource>>>,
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

    /// A list from a lagging or restarted server may lack an object that exists, so its dependents go by a live read.
    fn unlisted(&self, uid: Uid) {
        let work = self.graph.lock().forget(&uid);
        self.enqueue(work);
        self.deletions.add(uid);
    }

    /// Owners of this kind that the list lacks are looked up, because they may have gone while it was not served.
    fn listed(&self, resource: &Resource) {
        self.listing.lock().remove(resource);
        let unseen = self.graph.lock().unseen_of_kind(&resource.group, &resource.kind);
        unseen.into_iter().for_each(|uid| self.deletions.add(uid));
    }

    fn path(&self, place: &Place) -> Option<String> {
        path(&self.resources.read(), place)
    }

    /// Reads the object at `place` live; `None` if there is none with this UID.
    async fn fetch(&self, path: &str, place: &Place, uid: &str) -> Result<Option<LiveMeta>, WorkError> {
        match live::get(&self.client, path).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                // A resource that has stopped being served gives 404 too, but does not name the object.
                if status.details.is_none_or(|details| details.name != place.name) {
                    let resource = resource_of(&self.resources.read(), place).cloned();
                    let resource =
                        resource.filter(|resource| path.starts_with(&resource.path(Some(&place.namespace))));
                    let resource = resource.ok_or_else(|| unmapped(place))?;
                    self.require_served(&resource, &resource.version, place).await?;
                }
                Ok(None)
            }
            answer => Ok(Some(answer?).filter(|live| live.uid == uid)),
        }
    }

    /// Tries to delete an object, and wakes the owners whose foreground deletion waited for that.
    async fn check(&self, uid: &Uid) -> Result<Option<Duration>, WorkError> {
        let mut owners = self.graph.lock().awaiting(uid);
        let outcome = self.try_delete(uid).await;
        owners.retain(|owner| self.graph.lock().note_checked(owner, uid));
        owners.into_iter().for_each(|owner| self.deletions.add(owner));
        outcome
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
        let Some(live) = self.fetch(&path, &node.place, uid).await? else {
            self.gone(uid);
            return Ok(None);
        };
        if node.foreground {
            return self.foreground_step(uid, &path, &live).await.map(|()| None);
        }
        let mut standings = Vec::with_capacity(live.owner_references.len());
        for owner in &live.owner_references {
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
        let held = &live.finalizers;
        match verdict::fate(&standings, dependents, held) {
            Fate::Keep => {}
            Fate::Unown(uids) => live.remove_owners(&self.client, &path, &uids).await?,
            Fate::Delete(policy) => {
                if policy == "Foreground" && dependents && circular {
                    live.unblock(&self.client, &path).await?;
                }
                live.delete(&self.client, &path, policy).await?;
            }
        }
        Ok(None)
    }

    /// Looks for an owner known only from a reference. That reference may be wrong, so a miss makes each dependent check its own.
    async fn look_up_owner(&self, uid: &Uid, node: &graph::Node) -> Result<Option<Duration>, WorkError> {
        if let Some(path) = self.path(&node.place)
            && self.fetch(&path, &node.place, uid).await?.is_some()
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
        let Some(live) = self.fetch(&path, &place, &owner.uid).await? else {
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
        self.require_served(&preferred, version, owner).await
    }

    /// Asks the API server whether it serves `resource`, of which `place` is an object, in `version`.
    async fn require_served(
        &self,
        resource: &Resource,
        version: &str,
        place: &Place,
    ) -> Result<(), WorkError> {
        let listed = match resource.group.as_str() {
            // The core group has one version, which cannot be removed.
            "" if version == resource.version => return Ok(()),
            "" => Vec::new(),
            group => match self
                .client
                .list_api_group_resources(&format!("{group}/{}", path_segment(version)))
                .await
            {
                Err(error) if requests::code(&error) == Some(404) => Vec::new(),
                answer => answer?.resources,
            },
        };
        match listed.iter().any(|other| other.name == resource.plural) {
            true => Ok(()),
            false => Err(unmapped(place)),
        }
    }

    fn report_invalid_namespace(&self, uid: &Uid, dependent: &Place, owner: &LiveOwner) {
        let namespace = &dependent.namespace;
        let object = reference(uid, dependent);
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
        if blocking.is_empty() && !self.graph.lock().awaits_checks(uid) {
            return Ok(live.drop_finalizer(&self.client, path, FOREGROUND).await?);
        }
        let graph = self.graph.lock();
        for dependent in blocking {
            if !graph.get(&dependent).is_some_and(|node| node.deleting) {
                self.deletions.add(dependent);
            }
        }
        Ok(())
    }

    /// Releases every dependent that it can, and the owner only if none is left.
    async fn orphan(&self, uid: &Uid) -> Result<Option<Duration>, WorkError> {
        // Read before the graph, which has all objects of a resource once its list has finished.
        let listing = Vec::from_iter(self.listing.lock().iter().cloned());
        let Some(node) = self.graph.lock().get(uid).cloned() else {
            return Ok(None);
        };
        let releases = Vec::from_iter(
            node.dependents
                .iter()
                .map(|dependent| self.release(dependent, uid)),
        );
        let outcomes: Vec<_> = stream::iter(releases)
            .buffer_unordered(ORPHANINGS_MAX)
            .collect()
            .await;
        outcomes.into_iter().collect::<Result<(), _>>()?;
        let has_new_dependents = |now: &graph::Node| !now.dependents.is_subset(&node.dependents);
        if self.graph.lock().get(uid).is_some_and(has_new_dependents) {
            return Ok(Some(Duration::ZERO));
        }
        // A dependent that is listed after its owner has gone would be deleted.
        let may_depend = |resource: &&Arc<Resource>| resource.namespaced || node.place.namespace.is_empty();
        for resource in listing.iter().filter(may_depend) {
            if self
                .release_unlisted(resource, &node.place.namespace, uid)
                .await?
            {
                continue;
            }
            let error = format!(
                "waiting for a list of {} in {}, which may have dependents to orphan",
                resource.plural,
                resource.api_version()
            );
            self.recorder.event_on(
                reference(uid, &node.place),
                EventType::Warning,
                "OrphaningDelayed",
                error.clone(),
            );
            return Err(WorkError {
                error,
                expected: true,
            });
        }
        if let Some(path) = self.path(&node.place)
            && let Some(live) = self.fetch(&path, &node.place, uid).await?
        {
            live.drop_finalizer(&self.client, &path, ORPHAN).await?;
        }
        Ok(None)
    }

    /// Orphans the dependents of a resource that the graph lacks. Returns false if it cannot find them.
    ///
    /// An unreadable object fails the list of all namespaces, but an owner's dependents are only in its own.
    async fn release_unlisted(
        &self,
        resource: &Resource,
        namespace: &str,
        owner: &Uid,
    ) -> Result<bool, WorkError> {
        if namespace.is_empty() {
            return Ok(false);
        }
        let collection = resource.path(Some(namespace));
        let Some(dependents) = live::dependents(&self.client, &collection, owner).await else {
            return Ok(false);
        };
        let (owners, mut outcome) = ([owner.to_string()], Ok(()));
        for dependent in dependents {
            let path = format!("{collection}/{}", path_segment(&dependent.name));
            outcome = outcome.and(dependent.remove_owners(&self.client, &path, &owners).await);
        }
        Ok(outcome.map(|()| true)?)
    }

    async fn release(&self, dependent: &Uid, owner: &Uid) -> Result<(), WorkError> {
        let place = self.graph.lock().get(dependent).map(|node| node.place.clone());
        if let Some(place) = place
            && let Some(path) = self.path(&place)
            && let Some(live) = self.fetch(&path, &place, dependent).await?
        {
            live.remove_owners(&self.client, &path, &[owner.to_string()])
                .await?;
        }
        Ok(())
    }
}

fn unmapped(place: &Place) -> WorkError {
    WorkError {
        error: format!("no resource is served for {} {}", place.api_version, place.kind),
        expected: true,
    }
}

fn reference(uid: &Uid, place: &Place) -> ObjectReference {
    ObjectReference {
        api_version: Some(place.api_version.to_string()),
        kind: Some(place.kind.to_string()),
        namespace: (!place.namespace.is_empty()).then(|| place.namespace.clone()),
        name: Some(place.name.clone()),
        uid: Some(uid.to_string()),
        ..ObjectReference::default()
    }
}

fn resource_of<'a>(resources: &'a [Arc<Resource>], place: &Place) -> Option<&'a Arc<Resource>> {
    resources
        .iter()
        .find(|r| r.group == place.group() && r.has_kind(&place.kind))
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
