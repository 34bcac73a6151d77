//! Runs `kubeadm status`, and samples it for the comparison with the probe.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use crate::api::Api;
use crate::check::agreement;
use crate::cluster::Cluster;
use crate::history::{Comparison, Health, SECOND, Sample};
use crate::node::Node;
use crate::probe;

const PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Report {
    components: BTreeMap<String, String>,
    /// Cause and next step, by component.
    pub problems: BTreeMap<String, String>,
}

pub struct Status {
    pub exited_with_zero: bool,
    /// Empty if the command printed no report.
    pub nodes: BTreeMap<String, Report>,
}

impl Status {
    pub async fn on(cluster: &Cluster, node: Node) -> anyhow::Result<Self> {
        let output = cluster
            .attempt(&["on", node.name(), "kubeadm", "status", "-o", "json"])
            .await?;
        Ok(Self {
            exited_with_zero: output.succeeded,
            nodes: serde_json::from_str(&output.stdout).unwrap_or_default(),
        })
    }

    fn health(&self) -> Health {
        let rows = self.nodes.iter().flat_map(|(node, report)| {
            report
                .components
                .iter()
                .map(move |(component, health)| (format!("{node}/{component}"), health == "Healthy"))
        });
        rows.collect()
    }

    /// The first problem of each node.
    pub fn summary(&self) -> String {
        let first = self.nodes.iter().filter_map(|(node, report)| {
            let (component, problem) = report.problems.first_key_value()?;
            Some(format!("{node}/{component}: {problem}"))
        });
        first.collect::<Vec<_>>().join(" | ")
    }
}

/// Samples until status and probe agree, or have disagreed for too long. A `moving` node may be outside the cluster.
pub async fn compare(api: &Api, observer: Node, same_view: bool, moving: Option<Node>) -> anyhow::Result<()> {
    let cluster = &api.cluster;
    let probe = async || {
        let mut health = probe::components(api).await;
        health.retain(|component, _| moving.is_none_or(|node| !component.starts_with(node.name())));
        health
    };
    let mut comparison = Comparison {
        observer,
        same_view,
        samples: Vec::new(),
    };
    loop {
        let (before, at) = (probe().await, cluster.now());
        let status = Status::on(cluster, observer).await?;
        let (exited_with_zero, status) = (status.exited_with_zero, status.health());
        // Only a disagreement needs the second probe, which waits for every failed component.
        let mut sample = Sample {
            at,
            after: before.clone(),
            before,
            status,
            exited_with_zero,
        };
        comparison.samples.push(sample.clone());
        if agreement::lasting(&comparison).is_some() {
            sample.after = probe().await;
            comparison.samples.pop();
            comparison.samples.push(sample);
        }
        match agreement::lasting(&comparison) {
            Some((what, time)) if time < agreement::TOLERANCE => {
                cluster.note(format_args!("for {} s: {what}", time / SECOND))
            }
            _ => break,
        }
        tokio::time::sleep(PAUSE).await;
    }
    cluster.history.lock().comparisons.push(comparison);
    Ok(())
}
