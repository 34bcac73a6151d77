//! Requires that health lasts: on the first node of a change, no node of the cluster may have stopped being ready.

use std::time::Duration;

use anyhow::Context;

use super::{Gate, connect};
use crate::io::output::say;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::fitness::readiness::{self, Readiness};
use crate::operations::status::observe;
use crate::render::units;

/// Two heartbeats of a kubelet, and one look of the controller manager at them.
const HEARTBEATS_WATCH: Duration = Duration::from_secs(25);

pub(super) struct Watch {
    nodes: Readiness,
    /// How long to go on watching once everything works.
    extra: Duration,
}

impl Gate<'_> {
    /// Call this before anything changes.
    pub(crate) async fn watching_nodes_after(self, old: &Settings) -> Self {
        let measured = async {
            let client = connect(old).await.ok()?;
            let seen = Box::pin(observe::through_api(&client)).await.ok()?;
            Some(Readiness::of_steady_nodes(&seen))
        };
        let extra = match node_flags(old) == node_flags(self.settings) {
            true => Duration::ZERO,
            false => HEARTBEATS_WATCH,
        };
        let watch = measured.await.map(|nodes| Watch { nodes, extra });
        Self { watch, ..self }
    }

    pub(super) async fn confirm_nodes(&self) -> anyhow::Result<()> {
        let Some(Watch { nodes, extra }) = &self.watch else {
            return Ok(());
        };
        let client = connect(self.settings).await?;
        let list = async || {
            let listed = api::retry(self.limit, async || readiness::list_nodes(&client).await).await;
            listed.context("list the nodes")
        };
        let (mut before, now) = (nodes.clone(), list().await?);
        // This node's own restarts may have caused a gap.
        let name = Some(&self.settings.node.name);
        if let Some(own) = now.iter().find(|node| node.metadata.name.as_ref() == name) {
            before.restart(own);
        }
        before.compare(&now)?;
        if !extra.is_zero() {
            let seconds = extra.as_secs();
            say(
                self.phase,
                format!("Checking for {seconds} s that the nodes stay ready"),
            );
            tokio::time::sleep(*extra).await;
            before.compare(&list().await?)?;
        }
        Ok(())
    }
}

/// The controller manager's flags that decide when a node counts as lost. Their harm takes a few heartbeats to show.
fn node_flags(settings: &Settings) -> Vec<String> {
    let all = units::of(settings).unwrap_or_default().into_iter();
    let manager = all.filter(|unit| unit.name == "kube-controller-manager");
    let words = manager.flat_map(|unit| unit.command);
    words.filter(|word| word.starts_with("--node-monitor-")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::Arg;

    #[test]
    fn only_the_monitoring_of_nodes_calls_for_a_longer_watch() {
        let (_dir, old) = crate::testing::control_node();
        for (flag, value, differs) in [("v", "2", false), ("node-monitor-grace-period", "10s", true)] {
            let mut new = old.clone();
            new.cluster
                .config
                .controller_manager
                .extra_args
                .push(Arg::new(flag, value));
            assert_eq!(node_flags(&old) != node_flags(&new), differs, "{flag}");
        }
    }
}
