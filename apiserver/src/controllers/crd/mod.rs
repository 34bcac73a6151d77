//! Watches CRDs, serves their resources and writes their status, as [`lifecycle`] decides.
//!
//! Every API server runs this. Each step updates the stored CRD and does nothing if another server has already taken it.

mod cleanup;
mod names;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_kinds::extensions::lifecycle;
use keelson_machinery::{ObjectReader, Status, Value, meta};
use parking_lot::Mutex;

use crate::cache::Entry;
use crate::registry::changes::Changes;
use crate::registry::crd::{CustomResources, DEFINITIONS, Defined};
use crate::registry::reader::Outlines;
use crate::registry::{Backend, outline};
use crate::tasks;

/// Runs until shutdown.
pub async fn run(backend: Arc<Backend>) {
    let shutdown = backend.shutdown.clone();
    tokio::select! {
        () = shutdown.wait() => {}
        () = follow(backend) => {}
    }
}

async fn follow(backend: Arc<Backend>) {
    while !backend.feed.wait_ready(Duration::from_secs(60)).await {}
    let mut changes = Changes::new(&backend, vec![DEFINITIONS], None);
    let mut follower = Follower {
        backend: backend.clone(),
        looked_at: HashMap::new(),
        emptied: HashSet::new(),
        structural: HashMap::new(),
        holders: Mutex::default(),
    };
    loop {
        let outcome = follower.sync().await;
        changes.next_look(outcome, "custom resources").await;
    }
}

struct Follower {
    backend: Arc<Backend>,
    /// The resource versions of CRDs that need no work, by name.
    looked_at: HashMap<String, String>,
    /// Definitions whose instances are being deleted, by uid.
    emptied: HashSet<String>,
    /// The generations whose schemas were found structural, with their uids, by name. A uid can be empty in the store.
    structural: HashMap<String, (String, i64)>,
    holders: Mutex<names::Holders>,
}

impl Follower {
    /// Reconciles all CRDs. Its own writes trigger another pass.
    async fn sync(&mut self) -> Result<(), Status> {
        let backend = self.backend.clone();
        let generation = backend.reader.generation(&DEFINITIONS);
        let entries = backend.reader.entries(&DEFINITIONS, None);
        let all: Vec<Arc<Value>> = entries.iter().map(|entry| outline::of(entry)).collect();
        self.serve(&entries).await?;
        backend.followed.reached(generation.max(1));
        let names: HashSet<&str> = all.iter().map(|definition| meta::name(definition)).collect();
        let uids: HashSet<&str> = all.iter().map(|definition| meta::uid(definition)).collect();
        self.looked_at.retain(|name, _| names.contains(name.as_str()));
        self.emptied.retain(|uid| uids.contains(uid.as_str()));
        self.structural.retain(|name, _| names.contains(name.as_str()));
        // One that cannot be written does not hold up the others.
        let mut outcome = Ok(());
        for (entry, definition) in entries.iter().zip(&all) {
            let (name, version) = (meta::name(definition), meta::resource_version(definition));
            if self.looked_at.get(name).is_some_and(|seen| seen == version) {
                continue;
            }
            if let Err(error) = self.advance(entry, definition).await {
                outcome = Err(error);
                continue;
            }
            // One without its names gets them when another definition gives them up.
            if lifecycle::is_true(definition, "NamesAccepted") {
                self.looked_at.insert(name.to_owned(), version.to_owned());
            }
        }
        outcome
    }

    /// The next step in a definition's life. `definition` is the outline of `entry`.
    async fn advance(&mut self, entry: &Arc<Entry>, definition: &Value) -> Result<(), Status> {
        let now = Timestamp::now();
        let name = meta::name(definition);
        let named = |stored: &Value| {
            let rivals = self
                .holders
                .lock()
                .rivals(&Outlines(&self.backend.reader), stored);
            lifecycle::named(stored, &rivals, now)
        };
        if named(definition).is_some() {
            // Another one may have got the same names since, from the last step here or from another server.
            self.backend.progress.wait_current().await?;
            return write(&self.backend, name, named).await;
        }
        if lifecycle::established(definition, now).is_some() {
            return write(&self.backend, name, |stored| lifecycle::established(stored, now)).await;
        }
        if self.has_outdated_structure_condition(entry, definition).await? {
            return write(&self.backend, name, |stored| {
                lifecycle::structure_checked(stored, now)
            })
            .await;
        }
        if lifecycle::is_cleaned_up(definition) && self.emptied.insert(meta::uid(definition).to_owned()) {
            let (backend, name) = (self.backend.clone(), name.to_owned());
            tokio::spawn(tasks::keep("clean-up of custom resources", move || {
                cleanup::run(backend.clone(), name.clone())
            }));
        }
        Ok(())
    }

    /// Whether the condition `NonStructuralSchema` must change. Finding out parses the whole CRD.
    async fn has_outdated_structure_condition(
        &mut self,
        entry: &Arc<Entry>,
        definition: &Value,
    ) -> Result<bool, Status> {
        let name = meta::name(definition);
        let checked = (meta::uid(definition).to_owned(), meta::generation(definition));
        let has_condition = lifecycle::is_non_structural(definition);
        if !has_condition && self.structural.get(name) == Some(&checked) {
            return Ok(false);
        }
        let entry = entry.clone();
        let check = move || lifecycle::structure_checked(&entry.value(), Timestamp::now()).is_some();
        let is_outdated = tokio::task::spawn_blocking(check)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        if !is_outdated && !has_condition {
            self.structural.insert(name.to_owned(), checked);
        }
        Ok(is_outdated)
    }

    /// Serves what the definitions define now.
    async fn serve(&self, all: &[Arc<Entry>]) -> Result<(), Status> {
        let (backend, old) = (&self.backend, self.backend.registry.custom_resources());
        let mut new = CustomResources::default();
        let mut made: Vec<Arc<Defined>> = Vec::new();
        for entry in all {
            let definition = outline::of(entry);
            if !lifecycle::is_served(&definition) {
                continue;
            }
            let name = meta::name(&definition);
            let kept = old.0.get(name).and_then(|defined| defined.renewed(entry));
            let defined = Arc::new(match kept {
                Some(kept) => kept,
                None => {
                    let defined = Defined::new(entry, backend);
                    let added = backend.feed.add(defined.storage_prefix(), defined.routes());
                    if let Err(error) = added.await {
                        made.iter()
                            .chain([&Arc::new(defined)])
                            .for_each(|one| self.forget(one));
                        return Err(error.into());
                    }
                    defined
                }
            });
            if !old.0.get(name).is_some_and(|old| is_same(old, &defined)) {
                made.push(defined.clone());
            }
            new.0.insert(name.to_owned(), defined);
        }
        let gone = old.0.iter().filter(|(name, old)| {
            let now = new.0.get(*name);
            !now.is_some_and(|now| is_same(old, now))
        });
        let gone: Vec<Arc<Defined>> = gone.map(|(_, defined)| defined.clone()).collect();
        backend.registry.set_custom_resources(new);
        gone.iter().for_each(|defined| self.forget(defined));
        Ok(())
    }

    /// Ends what is fed and watched of a definition that is served no more, or otherwise.
    fn forget(&self, defined: &Defined) {
        let caches = defined.caches();
        self.backend.feed.remove(defined.storage_prefix(), &caches);
        caches.iter().for_each(|cache| cache.end_watches());
    }
}

/// Whether both are served by the same caches.
fn is_same(a: &Defined, b: &Defined) -> bool {
    match (a.versions.first(), b.versions.first()) {
        (Some(a), Some(b)) => Arc::ptr_eq(&a.served, &b.served),
        (None, None) => true,
        _ => false,
    }
}

/// Changes a definition in the store, where `step` still finds something to do.
pub(super) async fn write(
    backend: &Backend,
    name: &str,
    step: impl Fn(&Value) -> Option<Value>,
) -> Result<(), Status> {
    backend
        .update_own(&DEFINITIONS, "", name, |stored| step(stored?))
        .await
}
