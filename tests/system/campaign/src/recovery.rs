//! After the faults: runs the repairs that the product prints, finishes the operation, and waits for health.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use crate::advice;
use crate::api::Api;
use crate::clients::ledger;
use crate::cluster::Cluster;
use crate::node::Node;
use crate::operations::{Progress, Running};
use crate::probe;
use crate::status::{Report, Status};

/// From the end of the faults, of the last repair or of the operation until the cluster must be healthy.
const LIMIT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_secs(2);
const STATUS_PAUSE: Duration = Duration::from_secs(10);
/// How long a running operation is awaited before the status is read again.
const OPERATION_PAUSE: Duration = Duration::from_secs(8);
/// A repair that is printed again after so many successful runs does not help.
const REPEATS_MAX: usize = 2;

/// Retries a condition for as long as the cluster may take to recover.
pub async fn eventually(condition: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let end = Instant::now() + LIMIT;
    loop {
        let is_last = Instant::now() >= end;
        match condition().await {
            Err(_) if !is_last => tokio::time::sleep(PAUSE / 2).await,
            outcome => return outcome,
        }
    }
}

/// Returns once `kubeadm status` on `observer` and the probe both find the cluster healthy, and every server was audited.
pub async fn recover(api: &Api, observer: Node, mut operation: Option<Running>) -> anyhow::Result<()> {
    let cluster = &*api.cluster;
    let (mut end, mut repairs, mut has_resumed) = (Instant::now() + LIMIT, BTreeMap::new(), false);
    let mut next_status = Instant::now() + PAUSE;
    loop {
        let progress = match &mut operation {
            Some(running) => running.progress(OPERATION_PAUSE).await?,
            None => Progress::Done,
        };
        // An interrupted operation has its own timeouts. Attempts after that count against the limit unless one succeeds.
        if operation.is_some() && (!has_resumed || progress == Progress::Done) {
            end = Instant::now() + LIMIT;
        }
        operation.take_if(|_| progress == Progress::Done);
        let moving = operation.as_ref().and_then(|running| running.moving);
        let observer = if moving == Some(observer) {
            observer.other_control()
        } else {
            observer
        };
        let is_last = Instant::now() >= end && progress != Progress::Running;
        // The status is costly. It is read for the verdict, and now and then for its advice.
        let is_due = Instant::now() >= next_status;
        let needs_status = match progress {
            Progress::Running => is_due && probe::components(api).await.values().any(|works| !works),
            Progress::Failed => true,
            Progress::Done => is_due || is_last || probe::healthy(api).await.is_ok(),
        };
        if !needs_status {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        let status = Status::on(cluster, observer).await?;
        next_status = Instant::now() + STATUS_PAUSE;
        let problem = match operation {
            Some(_) => anyhow!("the operation has not succeeded; {}", status.summary()),
            None => match healthy(api, &status).await {
                Ok(()) => return Ok(()),
                Err(problem) => problem,
            },
        };
        cluster.note(format_args!("not healthy: {problem:#}"));
        if run_repairs(cluster, (observer, &status), moving, &mut repairs).await? {
            end = Instant::now() + LIMIT;
        } else {
            ensure!(
                !is_last,
                "not healthy {} s after the faults and repairs: {problem:#}",
                LIMIT.as_secs()
            );
            tokio::time::sleep(PAUSE).await;
        }
        if let Some(running) = operation.as_mut().filter(|_| progress == Progress::Failed) {
            has_resumed = true;
            running.resume();
        }
    }
}

async fn healthy(api: &Api, status: &Status) -> anyhow::Result<()> {
    ensure!(
        status.exited_with_zero,
        "kubeadm status fails: {}",
        status.summary()
    );
    probe::healthy(api).await?;
    for server in Node::CONTROL {
        ledger::audit(api, server).await?;
    }
    Ok(())
}

/// Follows the messages about each node, and those on each node that has a problem. Returns whether a repair succeeded.
async fn run_repairs(
    cluster: &Cluster,
    (observer, status): (Node, &Status),
    moving: Option<Node>,
    successes: &mut BTreeMap<(Node, String), usize>,
) -> anyhow::Result<bool> {
    let mut has_repaired = false;
    for node in Node::ALL.into_iter().filter(|node| Some(*node) != moving) {
        let Some(report) = status
            .nodes
            .get(node.name())
            .filter(|report| !report.problems.is_empty())
        else {
            continue;
        };
        let mut commands = printed_commands(cluster, node, report).await?;
        if commands.is_empty() && node != observer && is_unexplained(report) {
            let own = Status::on(cluster, node)
                .await?
                .nodes
                .remove(node.name())
                .unwrap_or_default();
            commands = printed_commands(cluster, node, &own).await?;
        }
        for command in commands {
            let count = successes.entry((node, command.clone())).or_default();
            if *count >= REPEATS_MAX {
                continue;
            }
            let words: Vec<&str> = ["on", node.name()]
                .into_iter()
                .chain(command.split(' '))
                .collect();
            match cluster.call(&words).await {
                Ok(_) => {
                    cluster.say(format_args!("repair on {node}: {command}"));
                    *count += 1;
                    has_repaired = true;
                }
                Err(error) => cluster.say(format_args!("repair: {error:#}")),
            }
        }
    }
    Ok(has_repaired)
}

/// The runbook's first step for a node that is not ready is `kubeadm status` on that node.
fn is_unexplained(report: &Report) -> bool {
    report.problems.contains_key("kubelet") || report.problems.contains_key("kube-store")
}

/// The commands in a node's rows, and in the recent part of the logs that they refer to.
async fn printed_commands(
    cluster: &Cluster,
    node: Node,
    report: &Report,
) -> anyhow::Result<BTreeSet<String>> {
    let mut commands: BTreeSet<String> = report
        .problems
        .values()
        .flat_map(|text| advice::commands(text))
        .collect();
    let units: BTreeSet<&str> = report
        .problems
        .values()
        .filter_map(|text| advice::log(text))
        .collect();
    for unit in units {
        commands.extend(advice::commands(
            &cluster.attempt(&["recent_log", node.name(), unit]).await?.stdout,
        ));
    }
    commands.remove("kubeadm status");
    Ok(commands)
}
