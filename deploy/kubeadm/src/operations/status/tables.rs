//! The verdict as tables and as JSON.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::verdict::{Details, Verdict};
use super::{Health, NodeStatus, Status};
use crate::host::health::Disk;
use crate::io::output::{short_duration, table};
use crate::model::checks::State;
use crate::model::configuration::overlay;

impl Verdict {
    /// Tables of nodes, store members and components.
    pub(crate) fn render(&self, now: Timestamp) -> String {
        render(&self.nodes, &self.details, self.partial, now)
    }

    /// An object with one member for each node.
    pub(crate) fn to_json(&self) -> Value {
        let mut value = json!(self.nodes);
        overlay(&mut value, &json!(self.details));
        value
    }
}

impl Details {
    pub(crate) fn settings_column(&self) -> &'static str {
        match self.settings_are_current {
            Some(true) => "current",
            Some(false) | None if !self.facts.local_settings.is_empty() => "local",
            Some(false) => "old",
            None => "-",
        }
    }
}

fn cell(text: Option<String>) -> String {
    text.filter(|text| !text.is_empty())
        .unwrap_or_else(|| "-".to_owned())
}

fn free(disk: Option<Disk>) -> String {
    cell(disk.map(|disk| format!("{}%", disk.free_percent)))
}

pub(super) fn render(
    status: &Status,
    details: &BTreeMap<String, Details>,
    partial: bool,
    now: Timestamp,
) -> String {
    let none = Details::default();
    let rows = status.iter().flat_map(|(name, node)| {
        let details = details.get(name).unwrap_or(&none);
        component_rows(name, node, details)
            .into_iter()
            .chain(check_rows(name, details))
    });
    nodes_and_members(status.iter(), details, partial, now)
        + &components(rows.collect())
        + &super::summary::advisory_lines(details, now)
}

pub(super) fn components(mut rows: Vec<[String; 5]>) -> String {
    rows.insert(
        0,
        ["NODE", "COMPONENT", "HEALTH", "LEADER", "CAUSE AND NEXT STEP"].map(str::to_owned),
    );
    table(&rows)
}

/// The checks that have not failed. The others are among the node's problems.
fn check_rows(node: &str, details: &Details) -> impl Iterator<Item = [String; 5]> {
    let shown = details
        .facts
        .checks
        .iter()
        .filter(|(_, check)| check.state != State::Failed);
    shown.map(|(name, check)| {
        [
            node.to_owned(),
            format!("check/{name}"),
            format!("{:?}", check.state),
            String::new(),
            check.detail.clone(),
        ]
    })
}

/// Each table is followed by an empty line.
pub(super) fn nodes_and_members<'a>(
    status: impl Iterator<Item = (&'a String, &'a NodeStatus)>,
    details: &BTreeMap<String, Details>,
    partial: bool,
    now: Timestamp,
) -> String {
    let mut nodes = vec![
        [
            "NODE",
            "READY",
            "VERSION",
            "CERTIFICATES EXPIRE",
            "LAST BACKUP",
            "SETTINGS",
            "DISK FREE",
        ]
        .map(str::to_owned),
    ];
    let mut members = vec![["NODE", "STORE CLUSTER ID", "QUOTA USED", "DISK FREE"].map(str::to_owned)];
    let time = |text: &Option<String>| text.as_ref()?.parse::<Timestamp>().ok();
    let none = Details::default();
    for (name, node) in status {
        let (report, details) = (&node.report, details.get(name).unwrap_or(&none));
        nodes.push([
            name.clone(),
            if partial {
                "unknown".to_owned()
            } else {
                node.ready.to_string()
            },
            cell(Some(report.version.clone())),
            cell(time(&report.certificates_expire).map(|end| short_duration(end.duration_since(now)))),
            cell(
                time(&report.last_backup)
                    .map(|time| format!("{} ago", short_duration(now.duration_since(time)))),
            ),
            details.settings_column().to_owned(),
            free(details.facts.node_disk),
        ]);
        members.extend(details.store.as_ref().map(|member| {
            let quota = |percent| format!("{percent}% of {} MiB", member.db_size_quota >> 20);
            [
                name.clone(),
                cell(member.cluster_id.clone()),
                cell(member.quota_used_percent().map(quota)),
                free(details.facts.store_disk),
            ]
        }));
    }
    let members = (members.len() > 1).then(|| table(&members) + "\n");
    format!("{}\n{}", table(&nodes), members.unwrap_or_default(),)
}

/// One row for each component, and one for each problem that belongs to none.
pub(super) fn component_rows(name: &str, node: &NodeStatus, details: &Details) -> Vec<[String; 5]> {
    let report = &node.report;
    let mut rows: BTreeMap<_, _> = report
        .problems
        .keys()
        .map(|row| (row, &Health::Unhealthy))
        .collect();
    rows.extend(&report.components);
    let row = |(component, health): (&String, &Health)| {
        let leader = if node.leads.contains(&component.as_str()) {
            "yes"
        } else {
            ""
        };
        let text = report
            .problems
            .get(component)
            .or(details.facts.notices.get(component));
        [
            name.to_owned(),
            component.clone(),
            format!("{health:?}"),
            leader.to_owned(),
            text.cloned().unwrap_or_default(),
        ]
    };
    rows.into_iter().map(row).collect()
}
