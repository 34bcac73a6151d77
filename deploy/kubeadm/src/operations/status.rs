//! `kubeadm status`, and the per-node report behind it, which agents keep in a Node annotation.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::host::{certs, services};
use crate::io::output::{short_duration, table};
use crate::model::settings::Settings;
use crate::model::store::{self, Store};
use crate::operations::{api, backup, cluster};
use crate::render::units;

const ANNOTATION: &str = "keelson.io/status";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a published report is trusted. Agents renew it after half of this.
pub const REPORT_LIFETIME: SignedDuration = SignedDuration::from_mins(10);

/// Each lease, and the component that competes for it.
const LEASES: [(&str, &str); 3] = [
    ("kube-controller-manager", "kube-controller-manager"),
    ("kube-scheduler", "kube-scheduler"),
    ("keelson-virtual-ip", units::AGENT),
];

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub enum Health {
    Healthy,
    Unhealthy,
    Down,
    Unknown,
}

/// Why units could not be installed or the agent's tasks keep failing, by unit or task.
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
    pub fn collect(settings: &Settings) -> anyhow::Result<Self> {
        let running = services::running(settings.manager, &settings.layout)?;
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

    pub fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(node.annotations().get(ANNOTATION)?).ok()
    }

    /// Whether the published report differs from this one or must be renewed.
    pub fn supersedes(&self, mut published: Self, now: Timestamp) -> bool {
        let end = published.valid_until.take();
        published != *self || end.is_none_or(|end| end.0 < now + REPORT_LIFETIME / 2)
    }

    pub async fn publish(mut self, nodes: &Api<Node>, name: &str, until: Timestamp) -> anyhow::Result<()> {
        self.valid_until = Some(Time(until));
        let patch = json!({"metadata": {"annotations": {ANNOTATION: serde_json::to_string(&self)?}}});
        Ok(nodes
            .patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await
            .map(drop)?)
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
    fn of(node: &Node, now: Timestamp) -> Self {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        let mut report = Report::of(node).unwrap_or_else(|| Report {
            version: info.map(|info| info.kubelet_version.clone()).unwrap_or_default(),
            components: [
                ("kubelet".to_owned(), Health::Healthy),
                (units::AGENT.to_owned(), Health::Unknown),
            ]
            .into(),
            ..Report::default()
        });
        let mut conditions = node
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        let is_silent =
            conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown");
        let is_expired = report.valid_until.take().is_some_and(|end| end.0 < now);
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

    fn probed(&mut self, component: &str, healthy: bool) {
        self.report.components.insert(
            component.to_owned(),
            if healthy {
                Health::Healthy
            } else {
                Health::Unhealthy
            },
        );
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

/// Nodes by name.
pub type Status = BTreeMap<String, NodeStatus>;

/// Reads every node's report and the leaders.
pub async fn gather(client: &Client) -> anyhow::Result<Status> {
    let nodes = Api::<Node>::all(client.clone())
        .list(&ListParams::default())
        .await?;
    let mut status: Status = nodes
        .iter()
        .map(|node| (node.name_any(), NodeStatus::of(node, Timestamp::now())))
        .collect();
    for (lease, component) in LEASES {
        let lease = Api::<Lease>::namespaced(client.clone(), "kube-system")
            .get_opt(lease)
            .await?;
        let holder = lease
            .and_then(|lease| lease.spec?.holder_identity)
            .unwrap_or_default()
            .to_lowercase();
        if let Some(node) = status
            .values_mut()
            .find(|node| holder.starts_with(&format!("{}_", node.report.hostname)))
        {
            node.leads.push(component);
        }
    }
    Ok(status)
}

/// Replaces the reported health of API servers and store members with direct probes.
pub async fn probe_control_plane(
    client: &Client,
    settings: &Settings,
    status: &mut Status,
) -> anyhow::Result<()> {
    let nodes = cluster::control_nodes(client).await?;
    let members = if settings.has_store() && !nodes.is_empty() {
        Store::on(settings, nodes.values()).health()?
    } else {
        Vec::new()
    };
    for (name, address) in nodes {
        let node = status.entry(name).or_default();
        let ready = tokio::time::timeout(
            PROBE_TIMEOUT,
            api::get(&api::admin_at(settings, address).await?, "/readyz"),
        )
        .await;
        node.probed("kube-apiserver", matches!(ready, Ok(Ok(_))));
        if let Some(member) = members
            .iter()
            .find(|member| member.endpoint.starts_with(&store::client_url(address.ip())))
        {
            node.probed("kube-store", member.healthy && !member.is_learner);
            node.leads.extend(member.is_leader.then_some("kube-store"));
        }
    }
    Ok(())
}

/// A table of nodes and a table of components.
pub fn render(status: &Status, now: Timestamp) -> String {
    let mut nodes =
        vec![["NODE", "READY", "VERSION", "CERTIFICATES EXPIRE", "LAST BACKUP"].map(str::to_owned)];
    let mut components = vec![["NODE", "COMPONENT", "HEALTH", "LEADER"].map(str::to_owned)];
    let until = |time: &Option<String>| Some(time.as_ref()?.parse::<Timestamp>().ok()?.duration_since(now));
    let mut problems = String::new();
    for (name, NodeStatus { ready, leads, report }) in status {
        problems.extend(
            report
                .problems
                .iter()
                .map(|(unit, why)| format!("\n{name}: {unit}: {why:?}\n")),
        );
        let expiry = until(&report.certificates_expire).map(short_duration);
        let backup = until(&report.last_backup).map(|age| format!("{} ago", short_duration(-age)));
        let [expiry, backup] = [expiry, backup].map(|text| text.unwrap_or_else(|| "-".to_owned()));
        nodes.push([
            name.clone(),
            ready.to_string(),
            report.version.clone(),
            expiry,
            backup,
        ]);
        for (component, health) in &report.components {
            let leader = if leads.contains(&component.as_str()) {
                "yes"
            } else {
                ""
            };
            components.push([
                name.clone(),
                component.clone(),
                format!("{health:?}"),
                leader.to_owned(),
            ]);
        }
    }
    format!("{}\n{}{problems}", table(&nodes), table(&components))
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
            NodeStatus::of(&serde_json::from_value(node).unwrap(), Timestamp::UNIX_EPOCH)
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
                NodeStatus::of(&node, now.parse().unwrap())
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
        let after = |minutes| start + SignedDuration::from_mins(minutes);
        assert!(!Report::default().supersedes(published.clone(), after(4)));
        assert!(Report::default().supersedes(published.clone(), after(6)));
        assert!(changed.supersedes(published, start));
    }
}
