//! The health gate's trial pod, run for the status.
//!
//! A trial takes seconds, so the status runs one only where it has a doubt, or when it is asked to wait. A failure
//! stays on the Node, where every reader of the status finds it.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::{Client, ResourceExt};
use serde_json::json;

use super::application::{self, Findings};
use super::{MESSAGE_BYTES_MAX, delegated, trial_pod};
use crate::io::text::{describe, printable};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::status::Health;
use crate::operations::status::verdict::{Observations, Verdict};
use crate::operations::status::workloads::{TRIAL_FAILURE, TRIAL_ROW, has_failed_trial};

/// How many nodes one look at the status tries. They are tried at once.
const NODES_MAX: usize = 20;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Extent {
    /// The nodes whose last trial failed, or on which a pod gets no sandbox.
    Doubtful,
    All,
}

enum Outcome {
    Passed,
    Failed(String),
    /// For a cause that is not the node's.
    Impossible(String),
}

/// Tries a pod on the chosen nodes, and adds the outcomes to what was seen.
pub(crate) async fn run(own: &Settings, seen: &mut Observations, extent: Extent, limit: Duration) {
    // A worker cannot tell why a trial fails, so it only asks whether a failure is over.
    let is_control = own.node.control_plane;
    let chosen = choose(seen, if is_control { extent } else { Extent::Doubtful });
    if chosen.is_empty() {
        return;
    }
    let connected = match is_control {
        true => api::any_admin(own).await,
        false => api::kubelet(own).await,
    };
    let Ok(client) = connected else { return };
    let trials = chosen.iter().map(|node| try_node(&client, own, node, limit));
    let outcomes = futures::future::join_all(trials).await;
    for (node, outcome) in chosen.iter().zip(outcomes) {
        if let Some(outcome) = outcome {
            apply(seen, &node.name_any(), outcome);
        }
    }
}

/// Doubtful nodes come first, then this one. Where another row explains a failure, nothing is tried.
fn choose(seen: &Observations, extent: Extent) -> Vec<Node> {
    let verdict = Verdict::of(seen);
    let is_control_plane_healthy = verdict
        .nodes
        .values()
        .map(|node| &node.report.components)
        .filter(|components| components.contains_key("kube-apiserver"))
        .all(|components| components.values().all(|health| *health == Health::Healthy));
    if !is_control_plane_healthy {
        return Vec::new();
    }
    let is_doubtful =
        |node: &Node| has_failed_trial(node) || seen.workloads.without_sandbox.contains(&node.name_any());
    let is_other = |node: &Node| seen.own.as_ref().is_none_or(|(own, _)| *own != node.name_any());
    let is_otherwise_healthy = |node: &Node| {
        let status = verdict.nodes.get(&node.name_any());
        status.is_some_and(|status| status.ready && status.report.problems.keys().all(|row| row == TRIAL_ROW))
    };
    let mut chosen: Vec<&Node> = seen
        .nodes
        .iter()
        .filter(|node| (extent == Extent::All || is_doubtful(node)) && is_otherwise_healthy(node))
        .collect();
    chosen.sort_by_key(|node| (!is_doubtful(node), is_other(node)));
    chosen.into_iter().take(NODES_MAX).cloned().collect()
}

/// None if nothing new is known.
async fn try_node(client: &Client, own: &Settings, node: &Node, limit: Duration) -> Option<Outcome> {
    let name = node.name_any();
    let outcome = if own.node.control_plane {
        let image = trial_pod::image_for(node, own).await;
        match Box::pin(trial_pod::try_once(client, own, &name, &image, limit)).await {
            Ok(findings) => judge(own, &findings),
            Err(error) => match Box::pin(trial_pod::why_impossible(client, &name, &image, &error)).await {
                Some(why) => Outcome::Impossible(why),
                None => Outcome::Failed(format!("a new pod does not work: {}", describe(&error))),
            },
        }
    } else {
        judge(own, &Box::pin(delegated::try_once(client, &name)).await.ok()?)
    };
    match &outcome {
        Outcome::Failed(cause) => record(client, &name, Some(cause.as_str())).await,
        _ if has_failed_trial(node) => record(client, &name, None).await,
        _ => {}
    }
    Some(outcome)
}

/// As with the checks, an add-on that the operator has replaced may be absent, or may refuse the pod on purpose.
fn judge(own: &Settings, findings: &Findings) -> Outcome {
    let cluster = &own.cluster;
    let has_own_path = !cluster.config.proxy.disabled && !cluster.keelson.network.disabled;
    let counts = |what: &str| has_own_path && !(what == application::NAMES && cluster.config.dns.disabled);
    match (findings.failure(counts), findings.failure(|_| true)) {
        (Some(cause), _) => Outcome::Failed(format!("a new pod does not work: {cause}")),
        (None, Some(cause)) => Outcome::Impossible(cause),
        (None, None) => Outcome::Passed,
    }
}

fn apply(seen: &mut Observations, name: &str, outcome: Outcome) {
    let Some(node) = seen.nodes.iter_mut().find(|node| node.name_any() == name) else {
        return;
    };
    node.annotations_mut().remove(TRIAL_FAILURE);
    match outcome {
        Outcome::Passed => {}
        Outcome::Failed(cause) => drop(node.annotations_mut().insert(TRIAL_FAILURE.to_owned(), cause)),
        Outcome::Impossible(why) => drop(seen.workloads.untried.insert(name.to_owned(), why)),
    }
}

/// Notes on the Node that its trial has failed, or no longer fails. The caller reports the outcome in any case.
pub(super) async fn record(client: &Client, name: &str, failure: Option<&str>) {
    let failure = failure.map(|cause| printable(cause, 2 * MESSAGE_BYTES_MAX));
    _ = delegated::patch(client, name, json!({"annotations": {TRIAL_FAILURE: failure}})).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::status::ANNOTATION;

    fn cluster(size: usize) -> Observations {
        let report = json!({"components": {"kubelet": "Healthy", "keelson-agent": "Healthy"}}).to_string();
        let node = |index: usize| {
            let node = json!({
                "metadata": {"name": format!("n{index}"), "annotations": {ANNOTATION: report}},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            });
            serde_json::from_value::<Node>(node).unwrap()
        };
        Observations {
            nodes: (0..size).map(node).collect(),
            ..Observations::default()
        }
    }

    fn chosen(seen: &Observations, extent: Extent) -> Vec<String> {
        choose(seen, extent).iter().map(ResourceExt::name_any).collect()
    }

    #[test]
    fn tries_only_doubtful_nodes_unless_asked_and_those_first() {
        let mut seen = cluster(NODES_MAX + 5);
        assert!(chosen(&seen, Extent::Doubtful).is_empty());
        seen.workloads.without_sandbox.insert("n23".to_owned());
        assert_eq!(chosen(&seen, Extent::Doubtful), ["n23"]);
        let all = chosen(&seen, Extent::All);
        assert_eq!((all.len(), all[0].as_str()), (NODES_MAX, "n23"));
    }

    #[test]
    fn failure_lasts_until_a_trial_passes_or_is_impossible() {
        for outcome in [Outcome::Passed, Outcome::Impossible("a policy".to_owned())] {
            let mut seen = cluster(2);
            apply(&mut seen, "n1", Outcome::Failed("no runc".to_owned()));
            assert!(!Verdict::of(&seen).is_healthy());
            assert_eq!(chosen(&seen, Extent::Doubtful), ["n1"]);
            apply(&mut seen, "n1", outcome);
            assert!(Verdict::of(&seen).is_healthy());
        }
    }

    #[test]
    fn pod_that_resolves_no_name_fails_unless_cluster_dns_is_replaced() {
        let (mut own, mut findings) = (crate::testing::sample(), Findings::default());
        assert!(matches!(judge(&own, &findings), Outcome::Passed));
        findings.note(application::NAMES, Err(anyhow::anyhow!("no answer")));
        assert!(matches!(judge(&own, &findings), Outcome::Failed(_)));
        own.cluster.config.dns.disabled = true;
        assert!(matches!(judge(&own, &findings), Outcome::Impossible(_)));
    }

    #[test]
    fn spares_a_node_whose_fault_is_known() {
        let mut seen = cluster(2);
        seen.unreached_by_api
            .insert("n0".to_owned(), "refused".to_owned());
        assert_eq!(chosen(&seen, Extent::All), ["n1"]);
    }
}
