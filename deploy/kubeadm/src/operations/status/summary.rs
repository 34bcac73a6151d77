//! The short form of the verdict: what is healthy is counted, and what a silent node cannot report takes one row.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::verdict::{Details, Verdict};
use super::{Health, NodeStatus, expiring, tables};
use crate::model::checks::{self, State};
use crate::model::images;
use crate::render::units;

/// In a larger cluster, healthy workers are only counted.
const NODES_LISTED_MAX: usize = 8;

impl Verdict {
    pub(crate) fn summarize(&self, now: Timestamp) -> String {
        let is_listed = |node: &NodeStatus| {
            self.nodes.len() <= NODES_LISTED_MAX
                || !node.is_healthy()
                || node.report.components.contains_key("kube-apiserver")
        };
        let listed = self.nodes.iter().filter(|(_, node)| is_listed(node));
        let mut text = tables::nodes_and_members(listed, &self.details, self.partial, now);
        let all = self
            .nodes
            .iter()
            .filter_map(|(name, node)| Some(notable_rows(name, node, self.details.get(name)?)));
        let rows = Vec::from_iter(all.flatten());
        if !rows.is_empty() {
            text += &(tables::components(rows) + "\n");
        }
        let components = || {
            self.nodes
                .values()
                .flat_map(|node| node.report.components.values())
        };
        text += &format!(
            "Healthy: {} of {} nodes, {} of {} components (--all lists them)\n",
            self.nodes.values().filter(|node| node.is_healthy()).count(),
            self.nodes.len(),
            components().filter(|health| **health == Health::Healthy).count(),
            components().count()
        );
        text + &self.check_lines() + &advisory_lines(&self.details, now)
    }

    /// How many nodes pass each check, and what was not measured.
    fn check_lines(&self) -> String {
        let (mut counts, mut gaps) = (Vec::new(), BTreeMap::<_, (Vec<_>, BTreeSet<_>)>::new());
        for name in checks::ALL
            .into_iter()
            .filter(|name| *name != checks::PODS || self.nodes.len() > 1 || self.has_peers())
        {
            let all = Vec::from_iter(
                self.details
                    .iter()
                    .filter_map(|(node, details)| Some((node, details.facts.checks.get(name)?))),
            );
            let having = |state| all.iter().filter(move |(_, check)| check.state == state);
            counts.extend(
                (!all.is_empty()).then(|| format!("{name} {}/{}", having(State::Passed).count(), all.len())),
            );
            for (state, label) in [(State::Pending, "Pending"), (State::NotMeasured, "Not measured")] {
                // The first node's reason stands for all, which bounds the output.
                if let Some((_, first)) = having(state).next() {
                    let (names, nodes) = gaps.entry((label, first.detail.as_str())).or_default();
                    names.push(name);
                    nodes.extend(having(state).map(|(node, _)| *node));
                }
            }
        }
        let without = self.nodes.iter().filter(|(name, node)| {
            node.is_healthy()
                && self
                    .details
                    .get(*name)
                    .is_some_and(|details| !details.facts.checks.contains_key(checks::DNS))
        });
        gaps.insert(
            ("Not measured", "the agent is too old"),
            (vec!["the pod network"], without.map(|(name, _)| name).collect()),
        );
        let mut lines =
            Vec::from_iter((!counts.is_empty()).then(|| format!("Checks passed: {}\n", counts.join(", "))));
        for ((label, why), (names, nodes)) in gaps {
            let Some(first) = nodes.first() else { continue };
            let more = (nodes.len() > 1).then(|| format!(" and {} more", nodes.len() - 1));
            lines.push(format!(
                "{label}: {} on {first}{}: {why}\n",
                names.join(", "),
                more.unwrap_or_default()
            ));
        }
        lines.concat()
    }

    /// A worker shows only itself, but is never the only node.
    fn has_peers(&self) -> bool {
        self.nodes
            .values()
            .any(|node| !node.report.components.contains_key("kube-apiserver"))
    }
}

/// Nodes report the same advisories, so they are shown once.
pub(super) fn advisory_lines(details: &BTreeMap<String, Details>, now: Timestamp) -> String {
    let all = || details.values().map(|details| &details.facts.advisories);
    let mut text = expiring::render(all().map(|one| &one.expiring_certificates), now);
    if all().any(|one| one.unsigned_image_offer) {
        text += &format!(
            "Ignored: an unsigned offer of images; run 'kubectl delete configmap -n kube-system {}', \
             and import from an up-to-date control node\n",
            images::CONFIG_MAP
        );
    }
    text.extend(
        details
            .iter()
            .map(|(node, one)| super::holds::lines(node, &one.facts.holds)),
    );
    text
}

/// The rows with a problem or a notice.
fn notable_rows(name: &str, node: &NodeStatus, details: &Details) -> Vec<[String; 5]> {
    let mut rows = tables::component_rows(name, node, details);
    rows.retain(|[.., text]| !text.is_empty());
    let is = |unit: &str, health| node.report.components.get(unit) == Some(&health);
    if !is(units::AGENT, Health::Unknown) {
        return rows;
    }
    let is_dead = !node
        .report
        .components
        .values()
        .any(|health| *health == Health::Healthy)
        && details
            .store
            .as_ref()
            .is_none_or(|member| member.cluster_id.is_none());
    let cause = if is("kubelet", Health::Healthy) {
        units::AGENT
    } else {
        "kubelet"
    };
    let before = rows.len();
    rows.retain(|[_, unit, ..]| {
        unit == cause || !(is(unit, Health::Unknown) || is_dead && is(unit, Health::Unhealthy))
    });
    let folded = before - rows.len();
    if let Some([.., text]) = rows.iter_mut().find(|[_, unit, ..]| unit == cause && folded > 0) {
        *text += &format!(" (also affects {folded} more components)");
    }
    rows
}
