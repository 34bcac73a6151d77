//! What the agent's checks and its tasks for images, registries and manifests add to the node's report.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::io::text::describe;
use crate::model::addons::DNS;
use crate::operations::status::{Advisories, Problems, Published};

/// Rows of one task. A report holds few, and the components must fit too.
const ROWS_MAX: usize = 6;

#[derive(Default)]
pub(super) struct Entries {
    problems: BTreeMap<&'static str, Problems>,
    registries_version: Option<String>,
    advisories: Advisories,
    dns_notice: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Findings {
    entries: watch::Sender<Entries>,
    pub checks: super::checks::Results,
}

impl Findings {
    /// Replaces a task's rows with one for each failed item, and logs those that are new.
    pub(super) fn replace(&self, task: &'static str, failures: Vec<(String, String)>) {
        let more = failures.len().saturating_sub(ROWS_MAX);
        let rows = failures.into_iter().take(ROWS_MAX);
        let mut rows: Problems = rows
            .map(|(item, cause)| (format!("{task}/{item}"), cause))
            .collect();
        if more > 0 {
            rows.insert(
                task.to_owned(),
                format!("{more} more files have failed; fix the others to see them"),
            );
        }
        self.set(task, rows);
    }

    /// Replaces a task's rows with one for the task as a whole.
    pub(super) fn fail(&self, task: &'static str, error: &anyhow::Error) {
        self.set(task, [(task.to_owned(), describe(error))].into());
    }

    fn set(&self, task: &'static str, rows: Problems) {
        self.entries.send_if_modified(|entries| {
            let before = entries.problems.entry(task).or_default();
            for (row, cause) in rows.iter().filter(|(row, cause)| before.get(*row) != Some(cause)) {
                tracing::warn!(row, cause, "reporting a failure");
            }
            std::mem::replace(before, rows.clone()) != rows
        });
    }

    /// Records which version of the registry setting this node has handled.
    pub(super) fn set_registries_version(&self, version: Option<String>) {
        self.entries
            .send_modify(|entries| entries.registries_version = version);
    }

    pub(super) fn set_dns_notice(&self, notice: Option<&'static str>) {
        self.entries
            .send_if_modified(|entries| std::mem::replace(&mut entries.dns_notice, notice) != notice);
    }

    pub(super) fn advise(&self, change: impl FnOnce(&mut Advisories)) {
        self.entries.send_if_modified(|entries| {
            let before = entries.advisories.clone();
            change(&mut entries.advisories);
            entries.advisories != before
        });
    }

    /// Has the node measured again now.
    pub(super) fn request_report(&self) {
        self.entries.send_modify(|_| {});
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Entries> {
        self.entries.subscribe()
    }

    pub(super) fn add_to(&self, published: &mut Published) {
        self.checks.add_to(published);
        let entries = self.entries.borrow();
        published.facts.advisories = entries.advisories.clone();
        if let Some(notice) = entries.dns_notice {
            published
                .facts
                .notices
                .insert(DNS.unit.to_owned(), notice.to_owned());
        }
        published.report.problems.extend(
            entries
                .problems
                .values()
                .flatten()
                .map(|(row, cause)| (row.clone(), cause.clone())),
        );
        published
            .facts
            .registries_version
            .clone_from(&entries.registries_version);
    }
}
