//! A worker's trial pod, which a control node's agent runs, because a worker may not create pods.
//!
//! The worker labels its own Node. The agent that removes the label runs the trial, and answers in an annotation.
//! So a worker gains only a short-lived pause pod on itself, whose token has no rights, and a node port that
//! only its own node serves.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::runtime::{reflector, watcher};
use kube::{Api, Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::application::Findings;
use super::{FIRST_POD_LIMIT, MESSAGE_BYTES_MAX, RECHECK, ROUND_LIMIT, trial_pod, visit};
use crate::io::text::{describe, printable};
use crate::model::settings::Settings;
use crate::operations::status::conditions::Unreached;

/// The label that asks, and the annotation that answers.
const KEY: &str = "keelson.io/trial";
/// How long a request may lie untaken. The agents of earlier releases take none.
const TAKE_LIMIT: Duration = Duration::from_secs(15);
/// How long the answer may take. Its agent may have stopped.
const ANSWER_LIMIT: Duration = Duration::from_secs(50 + visit::LIMIT.as_secs());
/// An agent runs at most this many trials at once, and one for each node. It is the largest `--batch-size`.
const TRIALS_MAX: usize = 100;
/// It limits the rate at which a node can have pods created.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Deserialize, Serialize)]
struct Answer {
    id: String,
    failure: Option<String>,
    /// The agents of 0.5 send none.
    #[serde(default)]
    findings: Findings,
}

#[derive(Debug, PartialEq)]
enum Progress {
    Waiting,
    Passed(Findings),
    Failed(String),
}

/// The worker's side.
#[derive(Default)]
pub(super) struct Request {
    /// The ID and time of the open request.
    open: Option<(String, Instant)>,
    last_failure: Option<String>,
}

impl Request {
    /// Asks if no request is open. Succeeds once `node` shows a trial that went as well as the one `before`.
    pub(super) async fn advance(
        &mut self,
        client: &Client,
        node: &Node,
        before: &Findings,
    ) -> anyhow::Result<Findings> {
        match self.open.clone() {
            Some((id, since)) => match progress(node, &id, since.elapsed()) {
                // An agent of 0.5 and a forced pull yield no findings.
                Progress::Passed(findings) if findings == Findings::default() => return Ok(findings),
                Progress::Passed(findings) => match findings.require_as_good_as(before) {
                    Ok(()) => return Ok(findings),
                    Err(error) => (self.open, self.last_failure) = (None, Some(describe(&error))),
                },
                Progress::Failed(cause) => (self.open, self.last_failure) = (None, Some(cause)),
                Progress::Waiting => {}
            },
            None => {
                let id = format!("{:016x}", rand::random::<u64>());
                patch(client, &node.name_any(), json!({"labels": {KEY: id}})).await?;
                self.open = Some((id, Instant::now()));
            }
        }
        let cause = self.last_failure.as_deref();
        bail!("{}", cause.unwrap_or("a control node has yet to try it"))
    }

    pub(super) async fn withdraw(client: &Client, name: &str) {
        _ = patch(
            client,
            name,
            json!({"labels": {KEY: null}, "annotations": {KEY: null}}),
        )
        .await;
    }
}

/// Asks for one trial, and waits for its outcome.
pub(super) async fn try_once(client: &Client, name: &str) -> anyhow::Result<Findings> {
    let (nodes, mut request) = (Api::<Node>::all(client.clone()), Request::default());
    let work = async {
        loop {
            let node = nodes.get(name).await?;
            let outcome = request.advance(client, &node, &Findings::default()).await;
            if outcome.is_ok() || request.open.is_none() {
                return outcome;
            }
            tokio::time::sleep(RECHECK).await;
        }
    };
    let outcome = timeout(ANSWER_LIMIT + ROUND_LIMIT, work).await;
    Request::withdraw(client, name).await;
    outcome.context("the API does not respond")?
}

fn progress(node: &Node, id: &str, waited: Duration) -> Progress {
    let text = node.annotations().get(KEY);
    let answer = text.and_then(|text| serde_json::from_str::<Answer>(text).ok());
    if let Some(answer) = answer.filter(|answer| answer.id == id) {
        return answer
            .failure
            .map_or(Progress::Passed(answer.findings), Progress::Failed);
    }
    let is_untaken = node.labels().contains_key(KEY);
    if waited < if is_untaken { TAKE_LIMIT } else { ANSWER_LIMIT } {
        return Progress::Waiting;
    }
    Progress::Failed("no control node's keelson-agent has answered the request for a trial pod".to_owned())
}

/// The control node's side. It returns only if the API fails.
pub(crate) async fn serve(client: &Client, own: &Settings, slow_pass: Duration) -> anyhow::Result<()> {
    let (asking, mut writer) = reflector::store::<Node>();
    let labelled = watcher::Config::default().labels(KEY);
    let mut events = keelson_client::watch(Api::<Node>::all(client.clone()), labelled).boxed_local();
    let mut trials = FuturesUnordered::<LocalBoxFuture<'_, String>>::new();
    let mut busy = BTreeSet::<String>::new();
    loop {
        tokio::select! {
            event = events.try_next() => writer.apply_watcher_event(&event?.context("the watch has ended")?),
            Some(name) = trials.next() => drop(busy.take(&name)),
            () = tokio::time::sleep(slow_pass) => {}
        }
        for node in asking.state() {
            if busy.len() < TRIALS_MAX && busy.insert(node.name_any()) {
                trials.push(Box::pin(async move {
                    // Another agent may have taken the request. After other errors, the worker asks again.
                    _ = answer(client, own, &node).await;
                    tokio::time::sleep(PAUSE).await;
                    node.name_any()
                }));
            }
        }
    }
}

async fn answer(client: &Client, own: &Settings, node: &Node) -> anyhow::Result<()> {
    let (name, id) = (
        node.name_any(),
        node.labels().get(KEY).cloned().unwrap_or_default(),
    );
    let take = json!({"resourceVersion": node.resource_version(), "labels": {KEY: null}});
    patch(client, &name, take).await?;
    let image = trial_pod::image_for(node, own).await;
    let outcome = Box::pin(trial_pod::try_once(client, own, &name, &image, FIRST_POD_LIMIT)).await;
    let findings = outcome.as_ref().ok().cloned().unwrap_or_default();
    let failure = outcome.err().map(|error| {
        tracing::warn!(
            node = name,
            error = describe(&error),
            "a worker's trial pod has failed"
        );
        failure_for_the_worker(error)
    });
    let text = serde_json::to_string(&Answer {
        id,
        failure,
        findings,
    })?;
    patch(client, &name, json!({"annotations": {KEY: text}})).await
}

fn failure_for_the_worker(mut error: anyhow::Error) -> String {
    // The worker chooses its address, so the answer from there may be that of any host that a control node reaches.
    if let Some(answer) = error.downcast_mut::<Unreached>() {
        answer.withhold_text();
    }
    printable(&describe(&error), 2 * MESSAGE_BYTES_MAX)
}

pub(super) async fn patch(client: &Client, name: &str, metadata: Value) -> anyhow::Result<()> {
    let (nodes, params) = (Api::<Node>::all(client.clone()), PatchParams::default());
    let patch = Patch::Merge(json!({"metadata": metadata}));
    let written = timeout(ROUND_LIMIT, nodes.patch(name, &params, &patch)).await;
    written
        .context("the API does not respond")?
        .context("update the Node")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::status::conditions::reach_kubelet;

    fn node(metadata: &Value) -> Node {
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    #[test]
    fn takes_only_the_answer_to_its_own_request() {
        let answered =
            |text: &str| progress(&node(&json!({"annotations": {KEY: text}})), "b", Duration::ZERO);
        assert_eq!(answered(r#"{"id": "b"}"#), Progress::Passed(Findings::default()));
        assert_eq!(answered(r#"{"id": "a"}"#), Progress::Waiting);
        assert_eq!(answered("damaged"), Progress::Waiting);
        assert_eq!(
            answered(r#"{"id": "b", "failure": "full"}"#),
            Progress::Failed("full".to_owned())
        );
    }

    #[tokio::test]
    async fn worker_does_not_learn_what_its_address_answered() {
        let client = crate::testing::answering(|_| (500, "an internal server's page"));
        let reached = reach_kubelet(&client, "/").await;
        let failure = failure_for_the_worker(reached.unwrap_err().context("trial"));
        assert!(failure.contains("500") && !failure.contains("page"), "{failure}");
    }

    #[test]
    fn waits_longer_for_a_request_that_was_taken() {
        let (untaken, taken) = (node(&json!({"labels": {KEY: "a"}})), node(&json!({})));
        assert_ne!(progress(&untaken, "a", TAKE_LIMIT), Progress::Waiting);
        assert_eq!(progress(&taken, "a", TAKE_LIMIT), Progress::Waiting);
        assert_ne!(progress(&taken, "a", ANSWER_LIMIT), Progress::Waiting);
    }
}
