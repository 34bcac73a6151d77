//! What the agent's checks and its duties add to the node's report.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;

use crate::model::addons::DNS;
use crate::operations::status::{Advisories, Problems, Published};

/// Rows of one duty, and rows of failing duties. A report holds few, and the components must fit too.
const ROWS_MAX: usize = 6;

#[derive(Default)]
pub(super) struct Entries {
    /// By duty, its rows about single items.
    problems: BTreeMap<String, Problems>,
    /// The duties that keep failing.
    failures: Problems,
    registries_version: Option<String>,
    advisories: Advisories,
    dns_notice: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Findings {
    entries: watch::Sender<Entries>,
    pub(super) checks: super::check_results::Results,
    /// The consecutive failures of each duty.
    pub(super) failure_counts: Family<[(&'static str, String); 1], Gauge>,
}

/// One row for each failed item of a duty, such as a file, up to a bound.
pub(super) fn item_rows(duty: &str, failures: &[(String, String)]) -> Problems {
    let rows = failures.iter().take(ROWS_MAX);
    let mut rows = Problems::from_iter(rows.map(|(item, cause)| (format!("{duty}/{item}"), cause.clone())));
    if let more @ 1.. = failures.len().saturating_sub(ROWS_MAX) {
        rows.insert(
            duty.to_owned(),
            format!("{more} more files have failed; fix the others to see them"),
        );
    }
    rows
}

impl Findings {
    /// Replaces a duty's rows about single items, and logs those that are new.
    pub(super) fn set_rows(&self, duty: &str, rows: Problems) {
        self.entries.send_if_modified(|entries| {
            let before = entries.problems.entry(duty.to_owned()).or_default();
            for (row, cause) in rows.iter().filter(|(row, cause)| before.get(*row) != Some(cause)) {
                tracing::warn!(row, cause, "reporting a failure");
            }
            std::mem::replace(before, rows.clone()) != rows
        });
    }

    pub(super) fn set_failures(&self, duty: &str, count: u32, row: Option<String>) {
        let labels = [("duty", duty.to_owned())];
        self.failure_counts.get_or_create(&labels).set(count.into());
        self.entries.send_if_modified(|entries| match row {
            Some(row) => entries.failures.insert(duty.to_owned(), row.clone()) != Some(row),
            None => entries.failures.remove(duty).is_some(),
        });
    }

    /// Removes the rows of a held duty and of its parts, which can no longer take them back.
    pub(super) fn withdraw(&self, duty: &str) {
        self.entries.send_modify(|entries| {
            entries.problems.remove(duty);
        });
        let is_own = |name: &&String| {
            name.strip_prefix(duty)
                .is_some_and(|end| end.is_empty() || end.starts_with('/'))
        };
        let failing = Vec::from_iter(self.entries.borrow().failures.keys().filter(is_own).cloned());
        for name in failing.iter().map(String::as_str).chain([duty]) {
            self.set_failures(name, 0, None);
        }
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
        let rows = entries
            .problems
            .values()
            .flatten()
            .chain(entries.failures.iter().take(ROWS_MAX));
        published
            .report
            .problems
            .extend(rows.map(|(row, cause)| (row.clone(), cause.clone())));
        published
            .facts
            .registries_version
            .clone_from(&entries.registries_version);
    }
}
