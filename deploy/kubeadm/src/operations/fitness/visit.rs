//! Has a trial pod's node act as its application. Only a process on that node can enter the pod.
//!
//! For another node, the request and the answer are annotations of its Node, and its agent does the work.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::application::{self, Findings, Subject};
use super::trial_pod::NAMESPACE;
use super::{RECHECK, ROUND_LIMIT, delegated};
use crate::model::settings::Settings;
use crate::operations::status::Published;

pub(crate) const REQUEST: &str = "keelson.io/trial-visit";
const ANSWER: &str = "keelson.io/trial-findings";
/// How long an agent of another release may take to begin. Those up to 0.5 never do.
const OTHER_RELEASE_LIMIT: Duration = Duration::from_secs(3);
/// How long the whole visit may take.
pub(super) const LIMIT: Duration = Duration::from_secs(application::LIMIT.as_secs() + 20);

#[derive(Deserialize, Serialize)]
struct Answer {
    /// The pod's UID.
    uid: String,
    /// `None` while the agent is at work.
    findings: Option<Findings>,
}

/// The container runtime's socket, if `node` is the one that this process runs on.
pub(super) fn local_runtime(own: &Settings, node: &str) -> Option<String> {
    (own.node.name == node).then(|| own.node.cri_socket.clone())
}

/// Nothing is found if the node's agent does not answer.
pub(super) async fn run(client: &Client, node: &str, runtime: Option<&str>, subject: &Subject) -> Findings {
    if let Some(socket) = runtime {
        return Box::pin(application::run(socket, subject)).await;
    }
    let findings = timeout(LIMIT, Box::pin(ask(client, node, subject))).await;
    _ = delegated::patch(
        client,
        node,
        json!({"annotations": {REQUEST: null, ANSWER: null}}),
    )
    .await;
    findings.ok().and_then(Result::ok).unwrap_or_default()
}

/// Drops the failures if a NetworkPolicy may have caused them, as one that denies all traffic in every namespace does.
pub(super) async fn excuse_policies(client: &Client, mut findings: Findings) -> Findings {
    if findings.failure(|_| true).is_some() {
        let (policies, first) = (
            Api::<NetworkPolicy>::namespaced(client.clone(), NAMESPACE),
            ListParams::default().limit(1),
        );
        if matches!(timeout(ROUND_LIMIT, policies.list(&first)).await, Ok(Ok(found)) if !found.items.is_empty())
        {
            findings.drop_failures();
        }
    }
    findings
}

async fn ask(client: &Client, name: &str, subject: &Subject) -> anyhow::Result<Findings> {
    let request = json!({"annotations": {REQUEST: serde_json::to_string(subject)?, ANSWER: null}});
    delegated::patch(client, name, request).await?;
    let (nodes, began) = (Api::<Node>::all(client.clone()), Instant::now());
    loop {
        tokio::time::sleep(RECHECK).await;
        if let Some(findings) = outcome(&nodes.get(name).await?, &subject.uid, began.elapsed()) {
            return Ok(findings);
        }
    }
}

/// `None` while an answer may still come.
fn outcome(node: &Node, uid: &str, waited: Duration) -> Option<Findings> {
    let text = node.annotations().get(ANSWER);
    let answer = text.and_then(|text| serde_json::from_str::<Answer>(text).ok());
    if let Some(answer) = answer.filter(|answer| answer.uid == uid) {
        return answer.findings;
    }
    let version = Published::of(node).unwrap_or_default().report.version;
    let limit = match version == keelson_base::version::FULL {
        true => ROUND_LIMIT,
        false => OTHER_RELEASE_LIMIT,
    };
    (waited >= limit).then(Findings::default)
}

/// The agent's side. An invalid request is ignored.
pub(crate) async fn answer(client: &Client, own: &Settings, request: &str) -> anyhow::Result<()> {
    let Ok(subject) = serde_json::from_str::<Subject>(request) else {
        return Ok(());
    };
    write_answer(client, own, &subject, None).await?;
    let findings = Box::pin(application::run(&own.node.cri_socket, &subject)).await;
    write_answer(client, own, &subject, Some(findings)).await
}

async fn write_answer(
    client: &Client,
    own: &Settings,
    subject: &Subject,
    findings: Option<Findings>,
) -> anyhow::Result<()> {
    let uid = subject.uid.clone();
    let text = serde_json::to_string(&Answer { uid, findings })?;
    delegated::patch(client, &own.node.name, json!({"annotations": {ANSWER: text}})).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_an_agent_that_has_begun_but_not_for_an_old_one() {
        let after = |answer: &str, waited| {
            let node = json!({"metadata": {"annotations": {ANSWER: answer}}});
            outcome(&serde_json::from_value(node).unwrap(), "b", waited)
        };
        assert_eq!(after(r#"{"uid": "b"}"#, ROUND_LIMIT), None);
        let of_another_pod = r#"{"uid": "a", "findings": {"api": "rejected"}}"#;
        assert_eq!(after(of_another_pod, Duration::ZERO), None);
        assert_eq!(
            after(of_another_pod, OTHER_RELEASE_LIMIT),
            Some(Findings::default())
        );
        let own = after(r#"{"uid": "b", "findings": {"api": "rejected"}}"#, Duration::ZERO);
        assert_eq!(own.unwrap().failure(|_| true).as_deref(), Some("rejected"));
    }
}
