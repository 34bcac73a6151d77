//! Tries the units that the node will have after `finish`, as their users and in their sandboxes.

use std::path::Path;

use anyhow::Context;
use keelson_base::settings::CHECK_VARIABLE;
use serde_json::Value;

use super::findings::Findings;
use crate::host::trial;
use crate::io::files;
use crate::model::configuration::{Arg, parse_flags, with_extra_args};
use crate::model::settings::Settings;
use crate::model::{encryption, layout};
use crate::phases::services::files_of;
use crate::render::units::{self, Unit};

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

/// A variant of a unit that checks its settings and exits. What it writes, and its configuration, are in `scratch`.
fn checker(settings: &Settings, unit: &Unit, extra: &[Arg], scratch: &Path) -> anyhow::Result<Unit> {
    let text = |path: &Path| path.display().to_string();
    let mut flags = parse_flags(unit.command.iter().skip(1));
    let is_unwritten =
        encryption::is_managed(&settings.cluster) && !settings.layout.pki_file(encryption::FILE).exists();
    flags.retain(|arg| {
        arg.name != "log-outputs" && !(is_unwritten && arg.name.starts_with("encryption-provider-config"))
    });
    let own_files = files_of(settings, unit)?;
    for arg in &mut flags {
        if arg.name == "audit-log-path" {
            arg.value = text(&scratch.join("audit.log"));
        } else if let Some((_, content)) = own_files.iter().find(|(file, _)| file == Path::new(&arg.value)) {
            files::write_secret(&scratch.join(unit.name), content)?;
            arg.value = text(&scratch.join(unit.name));
        }
    }
    flags.extend_from_slice(extra);
    let mut checker = unit.clone();
    checker.command = with_extra_args(vec![text(&layout::bin_dir()?.join(unit.name))], &flags);
    let format = if unit.name == "kube-store" {
        "log-format"
    } else {
        "logging-format"
    };
    checker.command.push(format!("--{format}=json"));
    for (name, value) in [(CHECK_VARIABLE, "1"), ("RUST_LOG", "warn")] {
        checker.environment.push(Arg {
            name: name.to_owned(),
            value: value.to_owned(),
        });
    }
    if let Some(sandbox) = &mut checker.sandbox {
        sandbox.owns.push(text(scratch));
        sandbox.writes.push(text(scratch));
    }
    Ok(checker)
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
