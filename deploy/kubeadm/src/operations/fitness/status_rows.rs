//! The status of one node, as the health gate compares it: no row may be unhealthy that was not so before.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use kube::Client;
use serde::{Deserialize, Serialize};

use super::Regression;
use crate::model::settings::Settings;
use crate::model::{adoption, holds};
use crate::operations::backup::remote;
use crate::operations::status::verdict::{Observations, Verdict};
use crate::operations::status::workloads::TRIAL_ROW;
use crate::operations::status::{Health, Report, observe};
use crate::render::units;

/// The tasks whose failures come from a bucket or from the operator's files. They can begin at any time, and an
/// upgrade's own backup is what first meets a bucket that is down.
const EXTERNAL_TASKS: [&str; 3] = [remote::ROW, holds::MANIFESTS, holds::IMAGES];

/// The rows that were unhealthy before a change.
#[derive(Deserialize, Serialize)]
pub(super) struct Rows(BTreeSet<String>);

impl Rows {
    pub(super) async fn measure(client: &Client, own: &Settings, name: &str) -> Option<Self> {
        // Upstream's components have no rows to compare with.
        if adoption::is_unfinished(&own.layout) {
            return None;
        }
        let seen = Box::pin(observe::one_node(client, own, name)).await.ok()?;
        Self::of(&seen, name)
    }

    /// None while the kubelet is unhealthy, which hides other rows. Its repair must not be blamed for them.
    fn of(seen: &Observations, name: &str) -> Option<Self> {
        Self::of_report(Verdict::of(seen).nodes.remove(name)?.report)
    }

    fn of_report(report: Report) -> Option<Self> {
        let is_known = report.components.get("kubelet") == Some(&Health::Healthy);
        is_known.then(|| Self(report.problems.into_keys().collect()))
    }

    pub(super) async fn confirm(&self, client: &Client, own: &Settings, name: &str) -> anyhow::Result<()> {
        let seen = Box::pin(observe::one_node(client, own, name)).await?;
        self.compare(&seen, name)
    }

    fn compare(&self, seen: &Observations, name: &str) -> anyhow::Result<()> {
        // The agent is upgraded after the gate, and only then completes the optional add-ons of its release.
        let awaits_agent = seen
            .nodes
            .iter()
            .filter_map(Report::of)
            .any(|report| report.version != keelson_base::version::FULL);
        let counts = |row: &str| {
            // The gate runs these itself, so it need not wait for a report.
            let is_tried = row == TRIAL_ROW || row.starts_with("check/");
            let is_excused = is_tried || is_external(row) || (awaits_agent && units::optional::is_unit(row));
            !is_excused && !self.0.contains(row)
        };
        let status = Verdict::of(seen).nodes.remove(name);
        let mut problems = status
            .context("its Node was deleted")?
            .report
            .problems
            .into_iter();
        match problems.find(|(row, _)| counts(row.as_str())) {
            Some((row, text)) => Err(Regression::Problem(row, text).into()),
            None => Ok(()),
        }
    }
}

fn is_external(row: &str) -> bool {
    EXTERNAL_TASKS.contains(&row.split('/').next().unwrap_or(row))
}

/// The unhealthy rows of all nodes before a rollout. It succeeds only if the status has gained none by its end.
#[derive(Default)]
pub(crate) struct ClusterRows(BTreeMap<String, Rows>);

impl ClusterRows {
    pub(crate) fn of(seen: &Observations, is_watched: impl Fn(&str) -> bool) -> Self {
        let watched = Verdict::of(seen)
            .nodes
            .into_iter()
            .filter(|(name, _)| is_watched(name));
        let rows = watched.filter_map(|(name, node)| Some((name, Rows::of_report(node.report)?)));
        Self(rows.collect())
    }

    /// An optional add-on of a new release may report a fault that was there before.
    pub(crate) fn compare(&self, seen: &Observations, is_new_release: bool) -> anyhow::Result<()> {
        let is_excused = |row: &str| is_external(row) || (is_new_release && units::optional::is_unit(row));
        for (name, node) in Verdict::of(seen).nodes {
            let Some(before) = self.0.get(&name) else { continue };
            let mut problems = node.report.problems.into_iter();
            if let Some((row, text)) = problems.find(|(row, _)| !is_excused(row) && !before.0.contains(row)) {
                return Err(anyhow::Error::new(Regression::Problem(row, text)).context(name));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::addons::optional::INGRESS;
    use crate::operations::status::ANNOTATION;

    const CURRENT: &str = keelson_base::version::FULL;

    /// A node whose agent has this version and reports a problem in this row.
    fn seen(version: &str, row: &str) -> Observations {
        let report = json!({
            "version": version, "problems": {row: "it is broken"},
            "components": {"kubelet": "Healthy", "keelson-agent": "Healthy"},
        });
        let node = json!({
            "metadata": {"name": "one", "annotations": {ANNOTATION: report.to_string()}},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        Observations {
            nodes: vec![serde_json::from_value(node).unwrap()],
            ..Observations::default()
        }
    }

    #[test]
    fn only_a_new_row_of_the_status_fails_and_in_its_words() {
        let before = Rows::of(&seen(CURRENT, "backup"), "one").unwrap();
        before.compare(&seen(CURRENT, "backup"), "one").unwrap();
        let error = before.compare(&seen(CURRENT, "kube-proxy"), "one").unwrap_err();
        assert_eq!(error.to_string(), "the node now reports kube-proxy: it is broken");
    }

    #[test]
    fn bucket_or_file_that_fails_does_not_undo_a_change() {
        for row in ["backup-upload", "manifests/shop.yaml", "images/web.tar"] {
            Rows(BTreeSet::new()).compare(&seen(CURRENT, row), "one").unwrap();
        }
    }

    #[test]
    fn optional_addon_may_wait_for_the_new_agent() {
        let before = Rows(BTreeSet::new());
        before.compare(&seen("earlier", INGRESS.unit), "one").unwrap();
        before.compare(&seen(CURRENT, INGRESS.unit), "one").unwrap_err();
    }

    #[test]
    fn rollout_fails_on_any_new_row_of_a_watched_node() {
        let (healthy, broken) = (seen(CURRENT, "backup"), seen(CURRENT, "check/endpoint"));
        let before = ClusterRows::of(&healthy, |_| true);
        before.compare(&healthy, false).unwrap();
        before.compare(&broken, true).unwrap_err();
        ClusterRows::of(&healthy, |_| false)
            .compare(&broken, false)
            .unwrap();
        let addon = seen(CURRENT, INGRESS.unit);
        assert!(before.compare(&addon, false).is_err() && before.compare(&addon, true).is_ok());
    }

    #[test]
    fn repair_of_the_kubelet_is_not_compared() {
        assert!(Rows::of(&seen(CURRENT, "kubelet"), "one").is_none());
    }
}
