//! Chooses the migration that runs, and computes its status. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use keelson_client::Key;
use keelson_controller::{Action, Plan};
use keelson_rules::kinds::StorageVersionMigration;

use super::resource_key;
use crate::conditions;

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
const IN_PROGRESS: &str = "StorageVersionMigrationInProgress";

/// The result of a step.
#[derive(Debug)]
pub enum State {
    /// At this resourceVersion.
    Started(String),
    /// The number of objects processed.
    Running(usize),
    Retrying(String),
    Succeeded,
    Failed(String),
}

/// The unfinished migration of a resource that has started, or else the oldest.
pub fn current(
    all: Vec<Arc<StorageVersionMigration>>,
    resource: &Key,
) -> Option<Arc<StorageVersionMigration>> {
    all.into_iter()
        .filter(|one| resource_key(one) == *resource && !has_ended(one))
        .min_by_key(|one| {
            (
                start_version(one).is_none(),
                one.metadata.creation_timestamp.clone(),
            )
        })
}

fn has_ended(migration: &StorageVersionMigration) -> bool {
    let statuses = migration.status.iter();
    let mut all = statuses.flat_map(|status| status.conditions.iter().flatten());
    all.any(|one| [SUCCEEDED, FAILED].contains(&one.type_.as_str()) && one.status == "True")
}

/// `None` until the migration has started.
pub fn start_version(migration: &StorageVersionMigration) -> Option<&str> {
    let version = migration.status.as_ref()?.resource_version.as_deref();
    version.filter(|version| !version.is_empty())
}

pub fn age_s(migration: &StorageVersionMigration, now: Timestamp) -> i64 {
    let created = migration.metadata.creation_timestamp.as_ref();
    now.as_second() - created.map_or(0, |time| time.0.as_second())
}

/// Writes the state into the status.
pub fn plan(migration: &StorageVersionMigration, state: &State, now: Timestamp) -> Plan {
    let mut updated = migration.clone();
    let status = updated.status.get_or_insert_default();
    let (type_, reason, message) = match state {
        State::Started(version) => {
            status.resource_version = Some(version.clone());
            (RUNNING, IN_PROGRESS, "0 objects processed".to_owned())
        }
        State::Running(count) => (RUNNING, IN_PROGRESS, format!("{count} objects processed")),
        State::Retrying(error) => (RUNNING, IN_PROGRESS, format!("retrying: {error}")),
        State::Succeeded => (SUCCEEDED, "StorageVersionMigrationSucceeded", String::new()),
        State::Failed(error) => (FAILED, "StorageVersionMigrationFailed", error.clone()),
    };
    let (all, meta) = (status.conditions.get_or_insert_default(), &migration.metadata);
    if type_ != RUNNING {
        let message = "Migration completed".to_owned();
        conditions::set(
            all,
            conditions::new(meta, RUNNING, false, "MigrationCompleted", message, now),
        );
    }
    conditions::set(all, conditions::new(meta, type_, true, reason, message, now));
    Plan {
        status: (updated != *migration).then(|| Action::update_status(&updated)),
        ..Plan::default()
    }
}
