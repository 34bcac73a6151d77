//! Judges settings before anything restarts, each by the class that `risks/classes.toml` gives it.
//!
//! The classes apply to the resulting flags and files, so that every spelling gets the same verdict.

mod comparisons;
mod resulting;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::model::settings::Settings;
use resulting::{Difference, KUBEADM, Resulting};
use table::{Class, Row};

const USUAL_WAY_BACK: &str = "restore the former value with the same command";

/// What settings are compared with on a machine. The default is an unknown machine, which fits everything.
#[derive(Debug, Default)]
pub struct HostFacts {
    pub addresses: Vec<IpAddr>,
    /// The pods for which the kubelet has a directory, including finished ones.
    pub pods: usize,
}

/// What speaks against a change, as sentences for the operator.
#[derive(Debug, Default, PartialEq)]
pub struct Verdict {
    /// Changes of settings that are fixed for the cluster's life.
    pub fixed: Vec<String>,
    /// Pairs of settings that cannot work together.
    pub conflicts: Vec<String>,
    /// Doubtful pairs, and harm that cannot be seen beforehand.
    pub warnings: Vec<String>,
}

/// Judges a change of a running node. A mismatch that the old settings have too is left out.
pub fn of_change(old: &Settings, new: &Settings, host: &HostFacts) -> Verdict {
    let (before, after) = (Resulting::of(old), Resulting::of(new));
    let mut differences = before.differences(&after);
    let mut verdict = Verdict::default();
    if old.cluster.agentless {
        // The record of such a node lacks flags that its units have, and the upgrade carries those over.
        differences.retain(|found| found.program == KUBEADM);
    } else {
        let known = comparisons::within(&before, host);
        let mut found = comparisons::within(&after, host);
        found.retain(|mismatch| !known.contains(mismatch));
        for mismatch in found
            .into_iter()
            .chain(comparisons::across(&before, &after, host))
        {
            if mismatch.is_certain {
                verdict.conflicts.push(mismatch.text);
            } else {
                verdict.warnings.push(mismatch.text);
            }
        }
    }
    let fixed = differences
        .iter()
        .filter(|found| found.entry.row.class == Class::Fixed);
    verdict.fixed.extend(fixed.map(refusal));
    verdict.warnings.extend(announcements(&differences));
    verdict
}

/// The mismatches in the settings of a node that is not running yet.
pub fn of_new_node(settings: &Settings, host: &HostFacts) -> Vec<String> {
    let found = comparisons::within(&Resulting::of(settings), host);
    found.into_iter().map(|mismatch| mismatch.text).collect()
}

/// Whether this node's settings differ in one that decides how stored data is read or who is trusted.
pub fn needs_trial(old: &Settings, new: &Settings) -> bool {
    if !new.node.control_plane || old.cluster.agentless {
        return false;
    }
    let differences = Resulting::of(old).differences(&Resulting::of(new));
    differences
        .iter()
        .any(|found| found.entry.row.class == Class::Tried)
}

fn refusal(found: &Difference) -> String {
    let shown = |values: &[String]| match values {
        [] => "(unset)".to_owned(),
        _ => values.join(","),
    };
    format!(
        "{} cannot change from {} to {}, because {}",
        found.title(),
        shown(&found.old),
        shown(&found.new),
        found.entry.row.why.as_deref().unwrap_or_default()
    )
}

/// One warning for each risk. Values are left to the list of changes, which hides the secret ones.
fn announcements(differences: &[Difference]) -> Vec<String> {
    let mut by_risk: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    let is_risky = |Difference { entry, old, new, .. }: &&Difference| {
        !entry.is_safe(new) || (entry.row.both_ways && !entry.is_safe(old))
    };
    for found in differences.iter().filter(is_risky) {
        let row: &Row = found.entry.row;
        if let Some(risk) = row.risk.as_deref() {
            let back = row.back.as_deref().unwrap_or(USUAL_WAY_BACK);
            by_risk.entry((risk, back)).or_default().push(found.title());
        }
    }
    by_risk
        .into_iter()
        .map(|((risk, back), titles)| format!("{}: {risk}. To go back, {back}.", titles.join(", ")))
        .collect()
}
