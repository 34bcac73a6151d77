//! The agent's heartbeat: an annotation on its node's Lease that extends the life of the report in the Node.
//!
//! A node may write only this one Lease, and no node watches Leases. The kubelet owns the rest of it.
//!
//! Releases before 0.5.0 need the report itself to be renewed: their kubelet removes the annotation, and their `kubeadm
//! status` does not read it. Both show as a Lease without the annotation, on this node or on a control node.
//!
//! Their controller manager takes any change of the Lease for the kubelet's heartbeat. So the agent leaves the Lease
//! alone while the kubelet is late.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::json;

use super::{REPORT_LIFETIME, written};
use crate::io::text::describe;
use crate::model::servers::Servers;
use crate::model::settings::Settings;

/// Its value is the time until which the report is valid, by the agent's clock.
pub(super) const ANNOTATION: &str = "keelson.io/status-valid-until";
/// Keeps the API server's time stamps of the heartbeat and the report apart from those of other writes.
pub(super) const MANAGER: &str = "keelson-agent";
const INTERVAL: Duration = Duration::from_secs(REPORT_LIFETIME.as_secs().unsigned_abs() / 2);
const TIMEOUT: Duration = Duration::from_secs(5);
/// How much longer than its period a kubelet may take to renew its Lease.
const RENEWAL_SLACK_S: i64 = 5;

pub(super) fn leases(client: &Client) -> Api<Lease> {
    Api::namespaced(client.clone(), "kube-node-lease")
}

/// When the heartbeat in a Lease ends. The API server's time stamp covers an agent whose clock is wrong.
pub(super) fn end(lease: &Lease) -> Option<Timestamp> {
    let claimed: Timestamp = lease.annotations().get(ANNOTATION)?.parse().ok()?;
    let stamped = written(lease.managed_fields(), ANNOTATION);
    Some(
        stamped
            .and_then(|time| time.checked_add(REPORT_LIFETIME).ok())
            .unwrap_or(claimed),
    )
}

/// Shows the other nodes that this agent has stopped, since an earlier release may take its place.
pub(crate) async fn withdraw(client: &Client, node: &str) -> kube::Result<()> {
    write(&leases(client), node, None).await
}

/// Never creates the Lease, which would pass for a sign of life of the kubelet.
async fn write(leases: &Api<Lease>, node: &str, until: Option<Timestamp>) -> kube::Result<()> {
    let value = until.map(|time| time.to_string());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: value}}}));
    leases
        .patch(node, &PatchParams::apply(MANAGER), &patch)
        .await
        .map(drop)
}

/// The writer of one node's heartbeat.
pub(crate) struct Heartbeat {
    leases: Api<Lease>,
    last: Option<Instant>,
    suffices: bool,
}

impl Heartbeat {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            leases: leases(client),
            last: None,
            suffices: false,
        }
    }

    /// Whether an unchanged report needs no renewal.
    pub(crate) fn suffices(&self) -> bool {
        self.suffices
    }

    /// Call this only while the Node has the current report. After a failure, the report is renewed instead.
    pub(crate) async fn renew_if_due(&mut self, settings: &Settings) {
        if self.last.is_some_and(|last| last.elapsed() < INTERVAL) {
            return;
        }
        let is_first = self.last.replace(Instant::now()).is_none();
        let control_nodes = Vec::from_iter(Servers::recorded_control_nodes(settings).into_keys());
        let renewal = tokio::time::timeout(TIMEOUT, renew(&self.leases, &settings.node.name, &control_nodes));
        let outcome = renewal.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let suffices = matches!(outcome, Ok(true));
        if is_first || suffices != self.suffices {
            let place = if suffices { "Lease" } else { "Node" };
            let error = outcome.err().map(|error| describe(&error));
            tracing::info!(error, "renewing the status report in the {place}");
        }
        self.suffices = suffices;
    }
}

/// Returns whether the heartbeat suffices.
async fn renew(leases: &Api<Lease>, node: &str, control_nodes: &[String]) -> anyhow::Result<bool> {
    let own = leases.get(node).await?;
    if !is_renewed(&own, Timestamp::now()) {
        return Ok(false);
    }
    write(leases, node, Some(Timestamp::now() + REPORT_LIFETIME)).await?;
    let mut readers = Vec::new();
    for name in control_nodes {
        readers.push(leases.get_opt(name).await?);
    }
    Ok(is_kept_and_read(&own, &readers))
}

/// Whether the kubelet, which shares this clock, renews its Lease on time: every quarter of its duration.
fn is_renewed(lease: &Lease, now: Timestamp) -> bool {
    lease.spec.as_ref().is_some_and(|spec| {
        let period_s = i64::from(spec.lease_duration_seconds.unwrap_or_default()) / 4;
        // A time in the future is from before the clock was set back.
        let age_s = spec
            .renew_time
            .as_ref()
            .map(|time| now.duration_since(time.0).as_secs().abs());
        age_s.is_some_and(|age_s| age_s <= period_s + RENEWAL_SLACK_S)
    })
}

/// Whether the last heartbeat has stayed in this node's Lease, and every control node has one too. Its age does not
/// matter, because a control node that is off keeps its release.
fn is_kept_and_read(own: &Lease, control_nodes: &[Option<Lease>]) -> bool {
    let has_heartbeat = |lease: &Lease| lease.annotations().contains_key(ANNOTATION);
    has_heartbeat(own)
        && !control_nodes.is_empty()
        && control_nodes
            .iter()
            .all(|lease| lease.as_ref().is_some_and(has_heartbeat))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::Method;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;
    use crate::operations::status::Published;
    use crate::testing::answering;

    /// Renews on a server that has the Leases `new`, with a heartbeat, `old`, without one, and `late`, whose kubelet
    /// has stopped. Also returns the number of writes.
    async fn renew_on_mock(node: &str, control_node: &str) -> (Option<bool>, usize) {
        let writes = Arc::new(Mutex::new(0_usize));
        let counter = writes.clone();
        let client = answering(move |request| {
            if request.method() != Method::GET {
                assert_eq!(request.method(), Method::PATCH);
                assert!(request.uri().query().unwrap().contains(MANAGER));
                *counter.lock().unwrap() += 1;
            }
            let annotated = json!({"annotations": {ANNOTATION: ""}});
            let on_time = json!({"leaseDurationSeconds": 4000, "renewTime": MicroTime(Timestamp::now())});
            let late = json!({"leaseDurationSeconds": 40, "renewTime": "2001-01-01T00:00:00.000000Z"});
            match request.uri().path().rsplit('/').next() {
                Some("new") => (200_u16, json!({"metadata": annotated, "spec": on_time})),
                Some("old") => (200, json!({"metadata": {}, "spec": on_time})),
                Some("late") => (200, json!({"metadata": annotated, "spec": late})),
                _ => (
                    404,
                    json!({"status": "Failure", "reason": "NotFound", "code": 404}),
                ),
            }
        });
        let outcome = renew(&leases(&client), node, &[control_node.to_owned()]).await;
        let count = *writes.lock().unwrap();
        (outcome.ok(), count)
    }

    #[tokio::test]
    async fn renewal_patches_only_an_existing_lease() {
        assert_eq!(renew_on_mock("new", "new").await, (Some(true), 1));
        assert_eq!(renew_on_mock("old", "new").await, (Some(false), 1));
        assert_eq!(renew_on_mock("new", "old").await, (Some(false), 1));
        assert_eq!(renew_on_mock("new", "missing").await, (Some(false), 1));
        assert_eq!(renew_on_mock("missing", "new").await, (None, 0));
    }

    #[tokio::test]
    async fn lease_of_a_stopped_kubelet_is_not_written() {
        assert_eq!(renew_on_mock("late", "new").await, (Some(false), 0));
        assert_eq!(renew_on_mock("new", "late").await, (Some(true), 1));
    }

    #[tokio::test]
    async fn report_is_written_under_the_manager_of_the_heartbeat() {
        let nodes = Api::all(answering(|request| {
            let is_ours = request.uri().query().unwrap_or_default().contains(MANAGER);
            (if is_ours { 200 } else { 400 }, json!({"metadata": {}}))
        }));
        let request = Published::default().publish(&nodes, "a", Timestamp::UNIX_EPOCH);
        request.await.unwrap();
    }

    #[test]
    fn kubelet_is_late_soon_after_a_missed_renewal() {
        let spec = json!({"leaseDurationSeconds": 40, "renewTime": "2001-01-01T00:01:00.000000Z"});
        let lease: Lease = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        for (time, expected) in [("01:15", true), ("01:16", false), ("00:00", false)] {
            let now: Timestamp = format!("2001-01-01T00:{time}Z").parse().unwrap();
            assert_eq!(is_renewed(&lease, now), expected, "{time}");
        }
        assert!(!is_renewed(&Lease::default(), Timestamp::UNIX_EPOCH));
    }

    #[test]
    fn heartbeat_does_not_suffice_beside_an_earlier_release() {
        let (old, mut new) = (Lease::default(), Lease::default());
        new.annotations_mut()
            .insert(ANNOTATION.to_owned(), "2001-01-01T00:00:00Z".to_owned());
        let (earlier, current) = (|| Some(old.clone()), || Some(new.clone()));
        assert!(is_kept_and_read(&new, &[current(), current()]));
        assert!(!is_kept_and_read(&old, &[current()]));
        assert!(!is_kept_and_read(&new, &[current(), earlier()]));
        assert!(!is_kept_and_read(&new, &[current(), None]));
        assert!(!is_kept_and_read(&new, &[]));
    }
}
