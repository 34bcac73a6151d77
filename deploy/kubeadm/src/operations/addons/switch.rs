//! Enabling and disabling optional add-ons for the whole cluster, and their progress on the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use kube::Client;

use super::manifest;
use crate::io::output::warn;
use crate::model::addons::optional::Optional;
use crate::model::addons::placement::Placement;
use crate::model::settings::Settings;
use crate::operations::addons::selection;
use crate::operations::api;
use crate::operations::status::{self, Health, NodeStatus, Status};
use crate::render::units;

/// An add-on's state on one node.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub enum State {
    Running,
    NotRunning,
    NotInstalled,
    /// The node is unreachable or has no agent.
    Unknown,
}

/// The state on each node that the add-on is meant for.
pub fn states<'a>(addon: &Optional, status: &'a Status) -> BTreeMap<&'a str, State> {
    let state = |node: &NodeStatus| {
        let components = &node.report.components;
        let healths = addon.unit_names().filter_map(|unit| components.get(unit));
        match healths.max_by_key(|health| **health != Health::Healthy) {
            _ if components.get(units::AGENT) == Some(&Health::Unknown) => State::Unknown,
            Some(Health::Healthy) => State::Running,
            Some(_) => State::NotRunning,
            None => State::NotInstalled,
        }
    };
    status
        .iter()
        .filter(|(_, node)| addon.on_workers || node.report.components.contains_key("kube-apiserver"))
        .map(|(name, node)| (name.as_str(), state(node)))
        .collect()
}

/// As [`states`], without the workers that a node selector excludes.
pub(crate) fn chosen_states<'a>(
    addon: &Optional,
    status: &'a Status,
    placement: &Placement,
) -> BTreeMap<&'a str, State> {
    let mut states = states(addon, status);
    states.retain(|node, _| {
        placement.admits(addon.unit, node) || status[*node].report.components.contains_key("kube-apiserver")
    });
    states
}

/// Creates the add-ons' API objects, then has the agents start them.
pub async fn enable(client: &Client, settings: &Settings, addons: &[Optional]) -> anyhow::Result<()> {
    for addon in addons {
        addon.require_program(settings)?;
        manifest::check(client, addon).await?;
    }
    futures::future::try_join_all(
        addons
            .iter()
            .map(|addon| manifest::apply(client, settings, addon)),
    )
    .await?;
    selection::record(client, addons, true).await
}

/// Has the agents stop the add-ons, then deletes their API objects, even if a node takes longer than `limit`.
pub async fn disable(client: &Client, addons: &[Optional], limit: Duration) -> anyhow::Result<()> {
    for addon in addons {
        // An API without a server would fail discovery and hold up the deletion of namespaces.
        manifest::delete(client, addon, |object| object["kind"] == "APIService").await?;
    }
    selection::record(client, addons, false).await?;
    let stopped = wait(client, addons, State::NotInstalled, limit).await;
    for addon in addons {
        manifest::delete(client, addon, |_| true).await?;
    }
    stopped
}

/// Waits until every reachable node reports the state. A zero limit does not wait.
pub async fn wait(
    client: &Client,
    addons: &[Optional],
    wanted: State,
    limit: Duration,
) -> anyhow::Result<()> {
    if limit.is_zero() {
        return Ok(());
    }
    let reached = async || {
        let (status, placement) = (
            status::gather(client).await?,
            super::placement::fetch(client).await?,
        );
        let mut absent = std::collections::BTreeSet::new();
        for addon in addons {
            for (node, state) in chosen_states(addon, &status, &placement) {
                let problem = addon
                    .unit_names()
                    .find_map(|unit| status[node].report.problems.get(unit));
                ensure!(
                    state == wanted || state == State::Unknown,
                    "{} is {state:?} on {node}: {}",
                    addon.unit,
                    problem.map_or("see its log and that of keelson-agent there", String::as_str)
                );
                absent.extend((state == State::Unknown).then(|| node.to_owned()));
            }
        }
        Ok(absent)
    };
    for node in api::retry(limit, reached).await? {
        warn(format!(
            "{node} does not report its state; it will follow once its agent is connected"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::addons::optional;

    #[test]
    fn states_cover_the_nodes_that_an_addon_is_meant_for() {
        let mut status = Status::new();
        for (node, unit, health) in [
            ("control", "kube-apiserver", Health::Healthy),
            ("lost", units::AGENT, Health::Unknown),
            ("worker", "keelson-ingress", Health::Down),
        ] {
            status
                .entry(node.into())
                .or_default()
                .report
                .components
                .insert(unit.into(), health);
        }
        assert_eq!(
            states(&optional::METRICS, &status),
            [("control", State::NotInstalled)].into()
        );
        assert_eq!(
            Vec::from_iter(states(&optional::INGRESS, &status).into_values()),
            [State::NotInstalled, State::Unknown, State::NotRunning]
        );
    }
}
