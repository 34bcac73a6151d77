//! `kubeadm status`, and the per-node report behind it, which agents keep in a Node annotation.

mod advice;
pub(crate) mod awaited;
mod causes;
pub(crate) mod checks;
pub(crate) mod conditions;
pub(crate) mod expiring;
pub(crate) mod heartbeat;
mod holds;
pub(crate) mod invalid_objects;
pub(crate) mod local;
pub(crate) mod observe;
pub(crate) mod pod_range;
mod summary;
mod tables;
pub(crate) mod verdict;
pub(crate) mod workloads;

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, Time};
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::verdict::Verdict;
use crate::host::health::Disk;
use crate::host::{certs, services};
use crate::io::text::{printable, word};
use crate::model::checks::Checks;
use crate::model::orders::Receipt;
use crate::model::settings::Settings;
use crate::operations::{api, backup, cluster};
use crate::render::units;

pub(crate) const ANNOTATION: &str = "keelson.io/status";
/// How many components, problems and notices of one report are kept.
const ENTRIES_MAX: usize = 32;
const PROBLEM_BYTES_MAX: usize = 400;
const LOCAL_SETTINGS_BYTES_MAX: usize = 160;
/// How long a published report or a heartbeat is trusted. Agents renew one of them after half of this.
pub const REPORT_LIFETIME: SignedDuration = SignedDuration::from_mins(2);

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub enum Health {
    Healthy,
    Unhealthy,
    Down,
    Unknown,
}

/// The cause and next step of each failure, by unit or task.
pub type Problems = BTreeMap<String, String>;

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    /// Lease holders are identified by host name.
    pub hostname: String,
    pub components: BTreeMap<String, Health>,
    pub certificates_expire: Option<String>,
    pub last_backup: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub problems: Problems,
    /// Set in published reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub valid_until: Option<Time>,
}

impl Report {
    /// The report of a node on which these units run.
    pub(crate) fn of_units(settings: &Settings, running: &BTreeMap<String, u32>) -> anyhow::Result<Self> {
        let health = |name: &str| {
            (
                name.to_owned(),
                if running.contains_key(name) {
                    Health::Healthy
                } else {
                    Health::Down
                },
            )
        };
        Ok(Self {
            version: keelson_base::version::FULL.to_owned(),
            hostname: crate::model::settings::default_node_name()?,
            components: services::present(&settings.layout, units::ALL)
                .into_iter()
                .map(health)
                .collect(),
            problems: Problems::new(),
            certificates_expire: certs::earliest_expiry(&settings.layout).map(|time| time.to_string()),
            last_backup: backup::latest(settings).map(|time| time.to_string()),
            valid_until: None,
        })
    }

    /// The report in a Node's annotation. Its texts are safe to print.
    pub fn of(node: &Node) -> Option<Self> {
        Published::of(node).map(|published| published.report)
    }

    fn fail(&mut self, unit: &str, health: Health, problem: String) {
        self.components.insert(unit.to_owned(), health);
        self.problems.insert(unit.to_owned(), problem);
    }

    /// Whether the published report differs from this one or must be renewed.
    pub fn supersedes(&self, mut published: Self, now: Timestamp) -> bool {
        let end = published.valid_until.take();
        // A later end is from before the clock was set back. Readers do not trust it.
        let current = now + REPORT_LIFETIME / 2..=now + REPORT_LIFETIME;
        published != *self || end.is_none_or(|end| !current.contains(&end.0))
    }

    pub async fn publish(self, nodes: &Api<Node>, name: &str, until: Timestamp) -> anyhow::Result<()> {
        let published = Published {
            report: self,
            facts: Facts::default(),
        };
        published.publish(nodes, name, until).await
    }
}

/// Measurements that accompany a [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Facts {
    pub settings_hash: Option<String>,
    /// The names of the settings that were changed on this node alone.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub local_settings: String,
    /// The version of the registry setting that the node has applied or failed to apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registries_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub orders: Option<Receipt>,
    /// The name of the node's release directory, if a rollout has installed that package.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub package: Option<String>,
    pub node_disk: Option<Disk>,
    pub store_disk: Option<Disk>,
    /// What deserves attention in a healthy unit.
    pub notices: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: Checks,
    /// Where other nodes try this node's pod network. keelson-network reads this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub probe_addresses: Vec<std::net::IpAddr>,
    #[serde(skip_serializing_if = "Advisories::is_empty")]
    pub advisories: Advisories,
    /// What the operator holds, and how to release it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub holds: BTreeMap<String, String>,
}

/// What only the agent knows, and what does not make its node unhealthy.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Advisories {
    /// An interrupted import can leave one behind, from an earlier release or CA.
    pub unsigned_image_offer: bool,
    pub expiring_certificates: expiring::Expiring,
}

impl Advisories {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The content of a Node's annotation.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Published {
    #[serde(flatten)]
    pub report: Report,
    #[serde(flatten)]
    pub facts: Facts,
}

impl Published {
    pub(crate) fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(node.annotations().get(ANNOTATION)?)
            .ok()
            .map(Self::sanitized)
    }

    /// Escapes and shortens every text, since a node can write anything into its own annotation.
    pub(crate) fn sanitized(self) -> Self {
        let Self { report, facts } = self;
        let lines = |entries: Problems| {
            let line = |(key, text): (String, String)| {
                (word(&key.replace(' ', "-")), printable(&text, PROBLEM_BYTES_MAX))
            };
            entries.into_iter().take(ENTRIES_MAX).map(line).collect()
        };
        let components = report.components.into_iter().take(ENTRIES_MAX);
        Self {
            report: Report {
                version: word(&report.version),
                hostname: word(&report.hostname),
                components: components
                    .map(|(unit, health)| (word(&unit.replace(' ', "-")), health))
                    .collect(),
                certificates_expire: report.certificates_expire.as_deref().map(word),
                last_backup: report.last_backup.as_deref().map(word),
                problems: lines(report.problems),
                valid_until: report.valid_until,
            },
            facts: Facts {
                settings_hash: facts.settings_hash.as_deref().map(word),
                local_settings: printable(&facts.local_settings, LOCAL_SETTINGS_BYTES_MAX),
                registries_version: facts.registries_version.as_deref().map(word),
                package: facts.package.as_deref().map(word),
                notices: lines(facts.notices),
                holds: lines(facts.holds),
                orders: facts.orders.map(Receipt::sanitized),
                checks: crate::model::checks::sanitized(facts.checks),
                probe_addresses: facts.probe_addresses.into_iter().take(2).collect(),
                advisories: Advisories {
                    expiring_certificates: facts.advisories.expiring_certificates.sanitized(),
                    ..facts.advisories
                },
                ..facts
            },
        }
    }

    /// Whether the annotation differs from this or must be renewed.
    pub(crate) fn supersedes(&self, published: Self, now: Timestamp) -> bool {
        self.facts != published.facts || self.report.supersedes(published.report, now)
    }

    /// Whether the annotation differs from this or was withdrawn. A heartbeat extends any other.
    pub(crate) fn corrects(&self, mut published: Self) -> bool {
        let end = published.report.valid_until.take();
        end.is_none_or(|end| end.0 == Timestamp::UNIX_EPOCH)
            || self.facts != published.facts
            || self.report != published.report
    }

    pub(crate) async fn publish(
        mut self,
        nodes: &Api<Node>,
        name: &str,
        until: Timestamp,
    ) -> anyhow::Result<()> {
        self.report.valid_until = Some(Time(until));
        let patch = json!({"metadata": {"annotations": {ANNOTATION: serde_json::to_string(&self)?}}});
        // Under the usual manager, an order or a request for a trial would renew the report's time stamp.
        nodes
            .patch(
                name,
                &PatchParams::apply(heartbeat::MANAGER),
                &Patch::Merge(patch),
            )
            .await?;
        Ok(())
    }
}

/// One node in the output.
#[derive(Debug, Default, Serialize)]
pub struct NodeStatus {
    pub ready: bool,
    /// The components whose leader is on this node.
    pub leads: Vec<&'static str>,
    #[serde(flatten)]
    pub report: Report,
}

impl NodeStatus {
    fn of(node: &Node, lease: Option<&Lease>, now: Timestamp) -> Self {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        let mut report = Report::of(node).unwrap_or_else(|| Report {
            version: info.map(|info| word(&info.kubelet_version)).unwrap_or_default(),
            components: [
                ("kubelet".to_owned(), Health::Healthy),
                (units::AGENT.to_owned(), Health::Unknown),
            ]
            .into(),
            ..Report::default()
        });
        let is_silent = api::is_silent(node);
        let is_expired = report
            .valid_until
            .take()
            .is_some_and(|end| expiry(node, lease, end.0) < now);
        for (component, health) in &mut report.components {
            // The kubelet has a heartbeat of its own.
            if is_silent || (is_expired && component != "kubelet") {
                *health = Health::Unknown;
            }
        }
        Self {
            ready: api::is_ready(node),
            leads: Vec::new(),
            report,
        }
    }

    /// Replaces what the node reported about a component.
    fn probed(&mut self, component: &str, problem: Option<String>) {
        self.report.problems.remove(component);
        match problem {
            Some(problem) => self.report.fail(component, Health::Unhealthy, problem),
            None => {
                _ = self
                    .report
                    .components
                    .insert(component.to_owned(), Health::Healthy)
            }
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.ready
            && self.report.problems.is_empty()
            && self
                .report
                .components
                .values()
                .all(|health| *health == Health::Healthy)
    }
}

/// When a report expires. The API server's time stamp of the write covers an agent whose clock is wrong.
fn expiry(node: &Node, lease: Option<&Lease>, claimed: Timestamp) -> Timestamp {
    let is_withdrawn = claimed == Timestamp::UNIX_EPOCH;
    if is_withdrawn {
        return claimed;
    }
    let own = written(node.managed_fields(), ANNOTATION)
        .and_then(|time| time.checked_add(REPORT_LIFETIME).ok())
        .unwrap_or(claimed);
    lease.and_then(heartbeat::end).map_or(own, |end| end.max(own))
}

/// When the API server stored an annotation.
fn written(fields: &[ManagedFieldsEntry], annotation: &str) -> Option<Timestamp> {
    fields.iter().find_map(|entry| {
        let annotations = &entry.fields_v1.as_ref()?.0["f:metadata"]["f:annotations"];
        annotations.get(format!("f:{annotation}"))?;
        Some(entry.time.as_ref()?.0)
    })
}

/// Nodes by name.
pub type Status = BTreeMap<String, NodeStatus>;

/// Reads every node's report and the leaders.
pub async fn gather(client: &Client) -> anyhow::Result<Status> {
    Ok(Verdict::of(&observe::through_api(client).await?).nodes)
}

/// Replaces the reported health of API servers and store members with direct probes.
pub async fn probe_control_plane(
    client: &Client,
    settings: &Settings,
    status: &mut Status,
) -> anyhow::Result<()> {
    let probes = observe::control_plane(settings, &cluster::control_nodes(client).await?).await;
    let mut verdict = Verdict {
        nodes: std::mem::take(status),
        ..Verdict::default()
    };
    verdict.apply_probes(&probes, None);
    *status = verdict.nodes;
    Ok(())
}

/// A table of nodes and a table of components.
pub fn render(status: &Status, now: Timestamp) -> String {
    tables::render(status, &BTreeMap::new(), false, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_a_silent_node_is_not_trusted() {
        let health = |ready: &str| {
            let node = json!({
                "metadata": {"annotations": {ANNOTATION: r#"{"components": {"kube-proxy": "Healthy"}}"#}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            NodeStatus::of(
                &serde_json::from_value(node).unwrap(),
                None,
                Timestamp::UNIX_EPOCH,
            )
            .report
            .components["kube-proxy"]
        };
        assert_eq!(
            [health("True"), health("Unknown")],
            [Health::Healthy, Health::Unknown]
        );
    }

    #[test]
    fn expired_report_is_not_trusted() {
        let report = json!({
            "components": {"kube-proxy": "Healthy", "kubelet": "Healthy"},
            "validUntil": "2030-01-01T00:10:00Z",
        });
        let node = json!({"metadata": {"annotations": {ANNOTATION: report.to_string()}}});
        let node = serde_json::from_value(node).unwrap();
        let health = |now: &str| {
            Vec::from_iter(
                NodeStatus::of(&node, None, now.parse().unwrap())
                    .report
                    .components
                    .into_values(),
            )
        };
        assert_eq!(health("2030-01-01T00:09:00Z"), [Health::Healthy, Health::Healthy]);
        assert_eq!(health("2030-01-01T00:11:00Z"), [Health::Unknown, Health::Healthy]);
    }

    #[test]
    fn unchanged_report_is_renewed_after_half_its_lifetime() {
        let start = Timestamp::UNIX_EPOCH;
        let published = Report {
            valid_until: Some(Time(start + REPORT_LIFETIME)),
            ..Report::default()
        };
        let changed = Report {
            version: "new".into(),
            ..Report::default()
        };
        let after = |tenths: i32| start + REPORT_LIFETIME * tenths / 10;
        assert!(!Report::default().supersedes(published.clone(), after(4)));
        assert!(Report::default().supersedes(published.clone(), after(6)));
        assert!(changed.supersedes(published, start));
    }

    #[test]
    fn with_a_heartbeat_only_a_changed_or_withdrawn_report_is_written() {
        let published = |version: &str, until: &str| -> Published {
            serde_json::from_value(json!({"version": version, "validUntil": until})).unwrap()
        };
        let current = Published::default();
        assert!(!current.corrects(published("", "2001-01-01T00:00:00Z")));
        assert!(current.corrects(published("old", "2001-01-01T00:00:00Z")));
        assert!(current.corrects(published("", "1970-01-01T00:00:00Z")));
    }

    #[test]
    fn report_is_renewed_after_the_clock_was_set_back() {
        let now = Timestamp::UNIX_EPOCH;
        let published = Report {
            valid_until: Some(Time(now + SignedDuration::from_hours(1) + REPORT_LIFETIME)),
            ..Report::default()
        };
        assert!(Report::default().supersedes(published, now));
    }

    #[test]
    fn report_expires_by_the_clock_of_the_api_server() {
        let is_trusted = |claimed: &str, now: &str| {
            let report = json!({"components": {"kube-proxy": "Healthy"}, "validUntil": claimed});
            let fields = json!({"f:metadata": {"f:annotations": {format!("f:{ANNOTATION}"): {}}}});
            let node = json!({"metadata": {
                "annotations": {ANNOTATION: report.to_string()},
                "managedFields": [{"time": "2031-01-01T00:00:00Z"},
                    {"time": "2030-01-01T00:00:00Z", "fieldsV1": fields}],
            }});
            let status = NodeStatus::of(&serde_json::from_value(node).unwrap(), None, now.parse().unwrap());
            status.report.components["kube-proxy"] == Health::Healthy
        };
        assert!(is_trusted("2029-12-31T23:00:00Z", "2030-01-01T00:01:59Z"));
        assert!(!is_trusted("2030-01-01T01:00:00Z", "2030-01-01T00:02:01Z"));
        assert!(!is_trusted("1970-01-01T00:00:00Z", "2030-01-01T00:00:01Z"));
    }
}
