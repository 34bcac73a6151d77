//! Storage version migrator: rewrites all objects of a resource, so that they get the current version and key.
//!
//! The queue holds resources. The migrations of one resource run in turn, a page of objects per step. Objects that are
//! newer than `status.resourceVersion` are skipped, so a restarted migration lists again but repeats no write.

mod definition;
mod rewrite;
mod status;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_client::{Informer, Key};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Queue};
use keelson_rules::kinds::StorageVersionMigration;
use kube::Client;
use parking_lot::Mutex;

use self::definition::Phase;
use self::rewrite::{Cursor, RewriteError};
use self::status::State;
use crate::context::Context;
use crate::discovery::{self, Resource};
use crate::triggers;

const NAME: &str = "storage-version-migrator-controller";
/// Resources that are migrated at once.
const WORKERS: usize = 2;
/// How long a migration waits for its resource, whose definition may be new.
const RESOURCE_WAIT_S: i64 = 60;
const RESOURCE_RETRY: Duration = Duration::from_secs(5);

/// Starts the controller once the kind is served.
pub fn start(context: &Context) {
    context.once_served::<StorageVersionMigration>(|context| {
        let (migrations, queue) = (context.informer(), Queue::default());
        triggers::on_change(&migrations, &queue, |event| [resource_key(event.object())]);
        let all = migrations.clone();
        queue.add_source(move || all.list().iter().map(|one| resource_key(one)).collect());
        let migrator = Arc::new(Migrator {
            migrations,
            client: context.client.clone(),
            executor: context.executor(NAME),
            discovery: discovery::Cached::default(),
            cursors: Mutex::default(),
        });
        context.drive(NAME, queue, WORKERS, move |key: Key| {
            let migrator = migrator.clone();
            async move { migrator.step(&key).await }
        });
    });
}

/// The group and resource.
fn resource_key(migration: &StorageVersionMigration) -> Key {
    Key::new(&migration.spec.resource.group, &migration.spec.resource.resource)
}

struct Migrator {
    migrations: Informer<StorageVersionMigration>,
    client: Client,
    executor: Executor,
    discovery: discovery::Cached,
    /// The uid and position of each resource's running migration.
    cursors: Mutex<HashMap<Key, (Option<String>, Cursor)>>,
}

impl Migrator {
    async fn step(&self, key: &Key) -> Result<Option<Duration>, WorkError> {
        let Some(migration) = status::current(self.migrations.list(), key) else {
            // A remaining cursor belongs to a migration that was deleted while it ran.
            if self.cursors.lock().contains_key(key) {
                definition::record(&self.client, key, "", Phase::Failed).await?;
                self.cursors.lock().remove(key);
            }
            return Ok(None);
        };
        let is_wanted = |one: &Resource| one.plural == key.name;
        let state = match self
            .discovery
            .find(&self.client, &key.namespace, is_wanted)
            .await?
        {
            Some(resource) if resource.can(&["list", "patch"]) => self.advance(&migration, &resource).await?,
            Some(_) => State::Failed("the resource cannot be listed and patched".to_owned()),
            None if status::age_s(&migration, Timestamp::now()) < RESOURCE_WAIT_S => {
                return Ok(Some(RESOURCE_RETRY));
            }
            None => State::Failed("resource not found".to_owned()),
        };
        // The definition comes first, because a migration that has ended is not looked at again.
        let end = match state {
            State::Succeeded => Some(Phase::Succeeded),
            State::Failed(_) => Some(Phase::Failed),
            _ => None,
        };
        if let Some(phase) = end {
            definition::record(&self.client, key, &Key::of(migration.as_ref()).name, phase).await?;
        }
        self.executor
            .execute(status::plan(&migration, &state, Timestamp::now()))
            .await?;
        match state {
            State::Retrying(error) => Err(WorkError {
                error,
                expected: false,
            }),
            State::Started(_) | State::Running(_) => Ok(Some(Duration::ZERO)),
            State::Succeeded | State::Failed(_) => {
                self.cursors.lock().remove(key);
                Ok(None)
            }
        }
    }

    /// Starts the migration, or rewrites its next page.
    async fn advance(
        &self,
        migration: &StorageVersionMigration,
        resource: &Resource,
    ) -> Result<State, WorkError> {
        let (key, uid) = (resource_key(migration), &migration.metadata.uid);
        let known = self.cursors.lock().remove(&key).filter(|(owner, _)| owner == uid);
        let mut cursor = known.map(|(_, cursor)| cursor).unwrap_or_default();
        let outcome = match status::start_version(migration) {
            Some(version) => {
                let page = rewrite::next_page(&self.client, resource, version, &mut cursor).await;
                page.map(|()| match cursor.is_done {
                    true => State::Succeeded,
                    false => State::Running(cursor.processed),
                })
            }
            None => {
                definition::record(&self.client, &key, &Key::of(migration).name, Phase::Running).await?;
                let version = rewrite::current_version(&self.client, resource).await;
                version.map(|version| match version.is_empty() {
                    true => State::Failed("the resource has no resourceVersion".to_owned()),
                    false => State::Started(version),
                })
            }
        };
        self.cursors.lock().insert(key, (uid.clone(), cursor));
        Ok(
            outcome.unwrap_or_else(|error: RewriteError| match error.is_transient() {
                true => State::Retrying(error.to_string()),
                false => State::Failed(error.to_string()),
            }),
        )
    }
}
