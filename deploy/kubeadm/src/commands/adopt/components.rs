//! Tries the units that the node will have after `finish`, as their users and in their sandboxes.

use anyhow::Context;
use serde_json::Value;

use super::findings::Findings;
use crate::host::trial;
use crate::model::configuration::Arg;
use crate::model::settings::Settings;
use crate::phase::trial::checker;
use crate::render::units;

#[derive(Debug, thiserror::Error)]
#[error("the final units would not start, so etcd stays in use: {0}")]
struct WouldNotStart(String);

/// Fails unless the units that `finish` starts pass.
pub(super) fn require(settings: &Settings) -> anyhow::Result<()> {
    let mut findings = Findings::default();
    check(settings, &units::CONTROL_PLANE, &[], &mut findings)?;
    match findings.blockers.into_values().next() {
        Some((reasons, _)) => Err(WouldNotStart(reasons.join("; ")).into()),
        None => Ok(()),
    }
}

/// `kubelet_flags` are those that its unit takes from the environment.
pub(super) fn check(
    settings: &Settings,
    names: &[&str],
    kubelet_flags: &[Arg],
    findings: &mut Findings,
) -> anyhow::Result<()> {
    for unit in units::of(settings)?
        .into_iter()
        .filter(|unit| names.contains(&unit.name))
    {
        let scratch = tempfile::tempdir_in("/run").context("create a temporary directory")?;
        let extra = if unit.name == "kubelet" {
            kubelet_flags
        } else {
            &[]
        };
        let checker = unit
            .name
            .starts_with("kube")
            .then(|| checker(settings, &unit, extra, scratch.path()));
        let outcome = trial::run(&unit, checker.transpose()?.as_ref())?;
        for warning in outcome.log.lines().filter_map(warning) {
            findings.change(format!("{}: {warning}", unit.name));
        }
        if let Some(error) = outcome.failure {
            findings.block("ComponentSettings", format!("{}: {error}", unit.name));
        }
    }
    Ok(())
}

/// The text of a log record, if that is a warning. It is shown to the operator and decides nothing.
fn warning(line: &str) -> Option<String> {
    let record: Value = serde_json::from_str(line).ok()?;
    let mut text = record["fields"]["message"].as_str()?.to_owned();
    for (key, value) in record["fields"].as_object()? {
        if key != "message" && key != "component" {
            text += &format!(" {key}={value}");
        }
    }
    (record["level"] == "WARN").then_some(text)
}
