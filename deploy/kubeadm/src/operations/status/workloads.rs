//! What pods say about their node. The status and the health gate share these rules.
//!
//! A pod that crashes, or that cannot start, may be at fault itself. Only a trial pod can blame the node for that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, Node, Pod};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use tokio::time::timeout;

use super::PROBLEM_BYTES_MAX;
use super::verdict::{Observations, Verdict};
use crate::io::text::{printable, word};

const ROW: &str = "workloads";
pub(crate) const TRIAL_ROW: &str = "trial-pod";
/// The Node's annotation that says why its last trial pod failed. The next one that passes removes it.
pub(crate) const TRIAL_FAILURE: &str = "keelson.io/trial-failure";
/// A pod that is younger than this has not shown that it can run.
pub(crate) const STARTED_AFTER: SignedDuration = SignedDuration::from_secs(20);
/// How long an ended pod counts. Its object may stay for weeks.
const ENDED_WITHIN: SignedDuration = SignedDuration::from_mins(1);
/// How many objects each list returns.
const LISTED_MAX: u32 = 500;
const LIST_LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Workloads {
    /// Failed pods that were meant to keep running.
    failed: Vec<Pod>,
    /// The nodes on which the runtime refuses to create a pod's sandbox.
    pub without_sandbox: BTreeSet<String>,
    /// Why a trial pod was impossible, by node.
    pub untried: BTreeMap<String, String>,
}

impl Workloads {
    /// Reads the pods of one node, or of all. What the client may not list, or not in time, is left out.
    pub(super) async fn observe(client: &Client, node: Option<&str>) -> Self {
        let bound = node.map_or("spec.nodeName!=".to_owned(), |name| {
            format!("spec.nodeName={name}")
        });
        let failed = format!("{bound},status.phase=Failed,spec.restartPolicy=Always");
        let stuck = async {
            if node.is_some() {
                return BTreeSet::new();
            }
            let events = list(Api::<Event>::all(client.clone()), "reason=FailedCreatePodSandBox").await;
            if events.is_empty() {
                return BTreeSet::new();
            }
            let pending = format!("{bound},status.phase=Pending");
            let pods = list(Api::<Pod>::all(client.clone()), &pending).await;
            without_sandbox(&pods, &events, Timestamp::now())
        };
        let (failed, stuck) = tokio::join!(list(Api::<Pod>::all(client.clone()), &failed), stuck);
        Self {
            failed,
            without_sandbox: stuck,
            untried: BTreeMap::new(),
        }
    }
}

async fn list<K>(api: Api<K>, fields: &str) -> Vec<K>
where
    K: Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    let params = ListParams::default().fields(fields).limit(LISTED_MAX);
    let listed = timeout(LIST_LIMIT, api.list(&params)).await;
    let listed = listed.ok().and_then(Result::ok);
    listed.map(|list| list.items).unwrap_or_default()
}

/// The nodes of the pods that still lack the sandbox about which an event complains.
fn without_sandbox(pending: &[Pod], events: &[Event], now: Timestamp) -> BTreeSet<String> {
    let named: BTreeSet<&str> = events
        .iter()
        .filter_map(|event| event.involved_object.uid.as_deref())
        .collect();
    let is_stuck = |pod: &&Pod| {
        pod.metadata.uid.as_deref().is_some_and(|uid| named.contains(uid))
            && !has_condition(pod, "PodReadyToStartContainers")
            && pod.metadata.deletion_timestamp.is_none()
            && started(pod).is_some_and(|time| now.duration_since(time) >= STARTED_AFTER)
    };
    pending.iter().filter(is_stuck).filter_map(node_of).collect()
}

/// How the kubelet has ended a pod, unless the pod's own limits or a shutdown were the cause.
pub(crate) fn ending(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let message = status.message.as_deref().unwrap_or_default();
    let is_expected = match status.reason.as_deref() {
        Some("Terminated" | "NodeShutdown" | "DeadlineExceeded") => true,
        // Only the text tells a pod that exceeds its own storage limit from a node that is low on a resource.
        Some("Evicted") => message.contains("exceed") && !message.contains("The node"),
        _ => false,
    };
    let has_ended = status.phase.as_deref() == Some("Failed") && pod.metadata.deletion_timestamp.is_none();
    (has_ended && !is_expected).then(|| {
        let message = printable(message, PROBLEM_BYTES_MAX / 2);
        format!("the kubelet has ended the pod {}: {message}", full_name(pod))
    })
}

/// Whether a pod had been running, and has only just ended. One that was rejected on arrival may have asked too much.
fn has_just_ended(pod: &Pod, now: Timestamp) -> bool {
    let conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let changed = conditions.filter_map(|one| Some(one.last_transition_time.as_ref()?.0));
    let written = pod
        .managed_fields()
        .iter()
        .filter(|entry| entry.subresource.as_deref() == Some("status"))
        .filter_map(|entry| Some(entry.time.as_ref()?.0));
    let times = started(pod).zip(changed.chain(written).max());
    times.is_some_and(|(start, end)| {
        end.duration_since(start) >= STARTED_AFTER && now.duration_since(end).abs() < ENDED_WITHIN
    })
}

pub(crate) fn has_condition(pod: &Pod, kind: &str) -> bool {
    let mut all = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    all.any(|condition| condition.type_ == kind && condition.status == "True")
}

pub(crate) fn full_name(pod: &Pod) -> String {
    word(&format!(
        "{}/{}",
        pod.namespace().unwrap_or_default(),
        pod.name_any()
    ))
}

pub(crate) fn has_failed_trial(node: &Node) -> bool {
    node.annotations().contains_key(TRIAL_FAILURE)
}

fn started(pod: &Pod) -> Option<Timestamp> {
    Some(pod.status.as_ref()?.start_time.as_ref()?.0)
}

fn node_of(pod: &Pod) -> Option<String> {
    pod.spec.as_ref()?.node_name.clone()
}

impl Verdict {
    /// Adds ended pods and failed trials. A node that is not ready has a row that explains both.
    pub(super) fn apply_workloads(&mut self, seen: &Observations) {
        let failed = seen.workloads.failed.iter();
        let ended = failed
            .filter(|pod| has_just_ended(pod, seen.now))
            .filter_map(|pod| Some((node_of(pod)?, ROW, ending(pod)?, "see 'kubectl describe node'")));
        let trials = seen.nodes.iter().filter_map(|node| {
            let cause = printable(node.annotations().get(TRIAL_FAILURE)?, PROBLEM_BYTES_MAX);
            let step = "once that is mended, the status on a control node tries again";
            Some((node.name_any(), TRIAL_ROW, cause, step))
        });
        for (name, row, cause, step) in ended.chain(trials) {
            if let Some(node) = self.nodes.get_mut(&name).filter(|node| node.ready) {
                let problem = format!("{cause}; {step}");
                node.report.problems.entry(row.to_owned()).or_insert(problem);
            }
        }
        for (name, why) in &seen.workloads.untried {
            let notices = &mut self.details.entry(name.clone()).or_default().facts.notices;
            let notice = format!("no trial pod is possible: {}", printable(why, PROBLEM_BYTES_MAX));
            notices.entry("kubelet".to_owned()).or_insert(notice);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// It reached its node at second 0.
    fn pod(mut status: Value) -> Pod {
        status["startTime"] = json!(at(0).to_string());
        let metadata = json!({"name": "web", "namespace": "default", "uid": "1"});
        let spec = json!({"nodeName": "one", "containers": []});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
    }

    /// The problems of a ready node at second 1000.
    fn problems(annotations: &Value, failed: Vec<Pod>) -> BTreeMap<String, String> {
        let node = json!({
            "metadata": {"name": "one", "annotations": annotations},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let mut seen = Observations::at(at(1000));
        seen.nodes.push(serde_json::from_value(node).unwrap());
        seen.workloads.failed = failed;
        Verdict::of(&seen).nodes.remove("one").unwrap().report.problems
    }

    fn ended(reason: &str, message: &str, second: i64) -> Pod {
        let unready =
            json!({"type": "Ready", "status": "False", "lastTransitionTime": at(second).to_string()});
        pod(json!({"phase": "Failed", "reason": reason, "message": message, "conditions": [unready]}))
    }

    #[test]
    fn only_a_pod_that_the_node_has_just_ended_counts() {
        for (reason, message, second, counts) in [
            ("Evicted", "The node was low on resource: memory.", 990, true),
            ("OutOfpods", "Pod was rejected", 990, true),
            ("OutOfpods", "Pod was rejected", 900, false),
            (
                "Evicted",
                "Usage of EmptyDir volume exceeds the limit",
                990,
                false,
            ),
            ("DeadlineExceeded", "", 990, false),
            ("Terminated", "", 990, false),
        ] {
            let found = problems(&json!({}), vec![ended(reason, message, second)]);
            assert_eq!(found.contains_key(ROW), counts, "{reason}: {message}");
        }
    }

    #[test]
    fn pod_that_is_rejected_on_arrival_does_not_count() {
        assert!(!has_just_ended(&ended("OutOfcpu", "", 1), at(2)));
    }

    #[test]
    fn failed_trial_is_a_problem_with_its_own_words() {
        let found = problems(
            &json!({TRIAL_FAILURE: "the pod does not start\u{1b}"}),
            Vec::new(),
        );
        assert!(found[TRIAL_ROW].starts_with("the pod does not start"));
        assert!(!found[TRIAL_ROW].contains('\u{1b}'));
    }

    #[test]
    fn only_a_lasting_failure_to_create_a_sandbox_raises_doubt() {
        let event = json!({"metadata": {}, "involvedObject": {"uid": "1"}});
        let events: [Event; 1] = [serde_json::from_value(event).unwrap()];
        let waiting = [pod(json!({"phase": "Pending"}))];
        let created = json!({"type": "PodReadyToStartContainers", "status": "True"});
        let pulling = [pod(json!({"phase": "Pending", "conditions": [created]}))];
        assert!(without_sandbox(&waiting, &events, at(60)).contains("one"));
        assert!(without_sandbox(&waiting, &events, at(5)).is_empty());
        assert!(without_sandbox(&waiting, &[], at(60)).is_empty());
        assert!(without_sandbox(&pulling, &events, at(60)).is_empty());
    }
}
