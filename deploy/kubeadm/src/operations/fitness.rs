//! Whether a node is as able to take and run pods as it was before a change.
//!
//! The rules are those of the status. Only what worked before counts, since the change may be the cure for the rest.

mod application;
pub(crate) mod delegated;
pub(crate) mod readiness;
mod status_rows;
pub(crate) mod status_trials;
mod trial_pod;
pub(crate) mod visit;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Node, Pod};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use self::application::Findings;
pub(crate) use self::status_rows::ClusterRows;
use self::status_rows::Rows;
pub(crate) use self::trial_pod::PAUSE_IMAGE;
use self::trial_pod::TrialPod;
use crate::io::output::{say, warn};
use crate::io::text::{describe, printable};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::status::workloads::{self, STARTED_AFTER, full_name};
use crate::operations::status::{Problems, conditions};

/// How long one look at a node may take.
const ROUND_LIMIT: Duration = Duration::from_secs(15);
/// How long the trial pod may take before the change.
const FIRST_POD_LIMIT: Duration = Duration::from_secs(20);
const RECHECK: Duration = Duration::from_millis(250);
/// After this time, the operator is told what the gate waits for.
const PATIENCE: Duration = Duration::from_secs(15);
/// A container that has restarted more recently may be crashing. This is twice the longest back-off.
const STABLE_AFTER: SignedDuration = SignedDuration::from_mins(10);
const MESSAGE_BYTES_MAX: usize = 300;

#[derive(Debug, PartialEq, thiserror::Error)]
enum Regression {
    #[error("the node is no longer ready: {0}")]
    NotReady(String),
    #[error("the node now reports {0}: {1}")]
    Problem(String, String),
    #[error("{0}")]
    PodEnded(String),
    #[error("the pod {0} was ready before, but is not now")]
    PodNotReady(String),
}

impl Regression {
    /// Whether waiting would only cost more pods.
    fn is_final(&self) -> bool {
        match self {
            Self::Problem(row, _) => row != "NetworkUnavailable",
            Self::PodEnded(..) => true,
            Self::NotReady(_) | Self::PodNotReady(_) => false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a new pod worked before, but not now")]
struct TrialFailed;

/// How a trial pod has started and was reached.
#[derive(Deserialize, Serialize)]
enum Trial {
    Own { image: String },
    Delegated,
}

/// What worked on a node before a change.
#[derive(Deserialize, Serialize)]
pub(crate) struct Baseline {
    name: String,
    was_ready: bool,
    problems: Problems,
    /// The UIDs of the pods that served steadily.
    steady: BTreeSet<String>,
    trial: Option<Trial>,
    /// What the trial pod could do as an application.
    #[serde(default)]
    findings: Findings,
    /// The container runtime's socket, if the baseline is of the node that has measured it.
    #[serde(default)]
    runtime: Option<String>,
    status: Option<Rows>,
}

impl Baseline {
    /// None if the API does not answer. Unless `is_admin`, the client is the node's kubelet's.
    pub(crate) async fn measure(client: &Client, own: &Settings, name: &str, is_admin: bool) -> Option<Self> {
        let (node, pods) = match read(client, name).await {
            Ok(seen) => seen,
            Err(error) => {
                warn(format!(
                    "the health gate cannot see the pods of {name}: {}",
                    describe(&error)
                ));
                return None;
            }
        };
        let mut baseline = Self::of(&node, &pods, Timestamp::now());
        if baseline.was_ready {
            baseline.status = Rows::measure(client, own, name).await;
            baseline.runtime = visit::local_runtime(own, name);
            let tried = if is_admin {
                let image = trial_pod::image_for(&node, own).await;
                let tried = Box::pin(trial_pod::try_once(client, own, name, &image, FIRST_POD_LIMIT)).await;
                tried.map(|findings| (Trial::Own { image }, findings))
            } else {
                let tried = Box::pin(delegated::try_once(client, name)).await;
                tried.map(|findings| (Trial::Delegated, findings))
            };
            match tried {
                Ok((trial, findings)) => {
                    if let Some(failure) = findings.failure(|_| true) {
                        warn(format!(
                            "the health gate ignores what fails on {name} already: {failure}"
                        ));
                    } else if findings == Findings::default() {
                        warn(format!(
                            "the health gate cannot try the pod on {name} as an application"
                        ));
                    }
                    (baseline.trial, baseline.findings) = (Some(trial), findings);
                }
                Err(error) => warn(format!(
                    "the health gate does without a trial pod on {name}, where it fails already: {}",
                    describe(&error)
                )),
            }
        }
        Some(baseline)
    }

    fn of(node: &Node, pods: &[Pod], now: Timestamp) -> Self {
        let steady = pods.iter().filter(|pod| is_steady(pod, now));
        Self {
            name: node.name_any(),
            was_ready: api::is_ready(node),
            problems: conditions::problems(node),
            steady: steady.filter_map(ResourceExt::uid).collect(),
            trial: None,
            findings: Findings::default(),
            runtime: None,
            status: None,
        }
    }

    pub(crate) fn has_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Waits until the node, its pods and, if `tries_pod`, a new pod work as before.
    pub(crate) async fn confirm(
        &self,
        client: &Client,
        limit: Duration,
        tries_pod: bool,
    ) -> anyhow::Result<()> {
        let (mut pod, mut request) = match self.trial.as_ref().filter(|_| tries_pod) {
            Some(Trial::Own { image }) => (
                Some(TrialPod::new(client, &self.name, image, self.runtime.clone())),
                None,
            ),
            Some(Trial::Delegated) => (None, Some(delegated::Request::default())),
            None => (None, None),
        };
        let (began, mut has_told) = (Instant::now(), false);
        let outcome = loop {
            let Err(error) = self.round(client, pod.as_mut(), request.as_mut()).await else {
                break Ok(());
            };
            if error
                .downcast_ref::<Regression>()
                .is_some_and(Regression::is_final)
                || began.elapsed() >= limit
            {
                break Err(self.with_pending_request(client, error).await);
            }
            if !has_told && began.elapsed() >= PATIENCE {
                has_told = true;
                let cause = describe(&self.with_pending_request(client, error).await);
                say("gate", format!("Waiting for {}: {cause}", self.name));
            }
            tokio::time::sleep(RECHECK.max(began.elapsed() / 20)).await;
        };
        if let Some(pod) = &mut pod {
            pod.remove().await;
        }
        if request.is_some() {
            delegated::Request::withdraw(client, &self.name).await;
        }
        let failure = outcome.as_ref().err().filter(|error| error.is::<TrialFailed>());
        let has_passed = outcome.is_ok() && (pod.is_some() || request.is_some());
        if failure.is_some() || has_passed {
            let cause = failure.map(describe);
            status_trials::record(client, &self.name, cause.as_deref()).await;
        }
        outcome
    }

    /// Waits until the status shows no problem of the node that it did not show before.
    pub(crate) async fn confirm_status(
        &self,
        client: &Client,
        own: &Settings,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let Some(rows) = &self.status else {
            return Ok(());
        };
        api::retry(limit, async || rows.confirm(client, own, &self.name).await).await
    }

    async fn round(
        &self,
        client: &Client,
        pod: Option<&mut TrialPod>,
        request: Option<&mut delegated::Request>,
    ) -> anyhow::Result<()> {
        let (node, pods) = read(client, &self.name).await?;
        self.compare(&node, &pods)?;
        let tried = match (pod, request) {
            (Some(pod), _) => match pod.advance().await {
                Ok(()) => pod
                    .visit()
                    .await
                    .map_or(Ok(()), |now| now.require_as_good_as(&self.findings)),
                Err(error) => Err(error),
            },
            (None, Some(request)) => request.advance(client, &node, &self.findings).await.map(drop),
            (None, None) => Ok(()),
        };
        tried.context(TrialFailed)
    }

    async fn with_pending_request(&self, client: &Client, error: anyhow::Error) -> anyhow::Error {
        if !error.is::<conditions::Unreached>() {
            return error;
        }
        let listed = timeout(ROUND_LIMIT, conditions::pending_requests(client)).await;
        match listed.ok().and_then(|all| all.ok()?.remove(&self.name)) {
            Some(advice) => error.context(advice),
            None => error,
        }
    }

    /// The gravest difference comes first. A pod that someone has deleted meanwhile says nothing about the node.
    fn compare(&self, node: &Node, pods: &[Pod]) -> Result<(), Regression> {
        // Nothing current was known about such a node, and the change may be its repair.
        if !self.was_ready {
            return Ok(());
        }
        let mut problems = conditions::problems(node).into_iter();
        if let Some((row, text)) = problems.find(|(row, _)| !self.problems.contains_key(row)) {
            return Err(Regression::Problem(row, text));
        }
        let was_steady = |pod: &&Pod| pod.uid().is_some_and(|uid| self.steady.contains(&uid));
        let kept = || {
            pods.iter()
                .filter(was_steady)
                .filter(|pod| pod.metadata.deletion_timestamp.is_none())
        };
        if let Some(ending) = kept().find_map(workloads::ending) {
            return Err(Regression::PodEnded(ending));
        }
        if !api::is_ready(node) {
            let (_, message) = conditions::condition(node, "Ready").unwrap_or_default();
            return Err(Regression::NotReady(printable(message, MESSAGE_BYTES_MAX)));
        }
        match kept().find(|pod| phase(pod) != "Failed" && !is_ready(pod)) {
            Some(pod) => Err(Regression::PodNotReady(full_name(pod))),
            None => Ok(()),
        }
    }
}

/// A kubelet may read these too.
async fn read(client: &Client, name: &str) -> anyhow::Result<(Node, Vec<Pod>)> {
    let both = async {
        let node = Api::<Node>::all(client.clone()).get(name).await?;
        let on_node = ListParams::default().fields(&format!("spec.nodeName={name}"));
        let pods = Api::<Pod>::all(client.clone()).list(&on_node).await?;
        anyhow::Ok((node, pods.items))
    };
    timeout(ROUND_LIMIT, both)
        .await
        .context("the API does not respond")?
}

/// Whether a pod is meant to keep running, and does. Mirror pods also stand for the units that a change restarts.
fn is_steady(pod: &Pod, now: Timestamp) -> bool {
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    let has_just_started = |container: &ContainerStatus| {
        let running = container.state.as_ref().and_then(|state| state.running.as_ref());
        let since = running.and_then(|running| running.started_at.as_ref());
        let age_min = if container.restart_count > 0 {
            STABLE_AFTER
        } else {
            STARTED_AFTER
        };
        since.is_some_and(|time| now.duration_since(time.0) < age_min)
    };
    let mut containers = pod.status.iter().flat_map(|status| {
        let init = status.init_container_statuses.iter().flatten();
        status.container_statuses.iter().flatten().chain(init)
    });
    is_ready(pod)
        && policy.is_none_or(|policy| policy == "Always")
        && !pod.annotations().contains_key("kubernetes.io/config.mirror")
        && !containers.any(has_just_started)
}

fn is_ready(pod: &Pod) -> bool {
    workloads::has_condition(pod, "Ready")
}

fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(pressure: &str) -> Node {
        let conditions =
            json!([{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": pressure}]);
        serde_json::from_value(json!({"metadata": {"name": "one"}, "status": {"conditions": conditions}}))
            .unwrap()
    }

    fn pod(status: &Value) -> Pod {
        let metadata = json!({"name": "web", "namespace": "default", "uid": "1"});
        serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
    }

    fn ready(restarts: i32) -> Pod {
        let container = json!({
            "name": "web", "image": "web", "imageID": "", "ready": true, "restartCount": restarts,
            "state": {"running": {"startedAt": "1970-01-01T00:00:00Z"}},
        });
        pod(&json!({"conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [container]}))
    }

    #[test]
    fn only_a_new_pressure_fails_and_does_so_at_once() {
        let compare = |before, after| {
            Baseline::of(&node(before), &[], Timestamp::UNIX_EPOCH).compare(&node(after), &[])
        };
        assert!(compare("False", "True").unwrap_err().is_final());
        assert_eq!(compare("True", "True"), Ok(()));
    }

    #[test]
    fn steady_pod_must_stay_ready_unless_it_is_deleted() {
        let before = Baseline::of(&node("False"), &[ready(0)], Timestamp::UNIX_EPOCH + STARTED_AFTER);
        let compare = |pods: &[Pod]| {
            before
                .compare(&node("False"), pods)
                .map_err(|found| found.is_final())
        };
        assert_eq!(compare(&[ready(0)]), Ok(()));
        assert_eq!(compare(&[]), Ok(()));
        assert_eq!(compare(&[pod(&json!({"phase": "Running"}))]), Err(false));
        assert_eq!(
            compare(&[pod(&json!({"phase": "Failed", "reason": "Evicted"}))]),
            Err(true)
        );
        assert_eq!(
            compare(&[pod(&json!({"phase": "Failed", "reason": "Terminated"}))]),
            Ok(())
        );
    }

    #[test]
    fn crashing_pod_does_not_count_even_if_it_was_briefly_ready() {
        let down = [pod(&json!({"phase": "Running"}))];
        for before in [ready(3), ready(0), down[0].clone()] {
            let baseline = Baseline::of(&node("False"), &[before], Timestamp::UNIX_EPOCH);
            assert_eq!(baseline.compare(&node("False"), &down), Ok(()));
        }
        assert!(is_steady(&ready(3), Timestamp::UNIX_EPOCH + STABLE_AFTER));
    }
}
