//! Has each of Keelson's components check the flags and files that it would get, without starting.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use keelson_base::settings::CHECK_VARIABLE;
use serde_json::Value;

use super::findings::Findings;
use super::installation::parse_flags;
use crate::io::{files, process};
use crate::model::configuration::{Arg, with_extra_args};
use crate::model::settings::Settings;
use crate::model::{encryption, layout};
use crate::phases::services::files_of;
use crate::render::units::{self, Unit};

const CHECK_LIMIT: Duration = Duration::from_secs(60);

/// `kubelet_flags` are those that its unit takes from the environment.
pub(super) fn check(
    settings: &Settings,
    kubelet_flags: &[Arg],
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let scratch = tempfile::tempdir().context("create a temporary directory")?;
    for unit in units::of(settings)?
        .iter()
        .filter(|unit| unit.name.starts_with("kube"))
    {
        let mut flags = flags_on_host(settings, unit, scratch.path())?;
        if unit.name == "kubelet" {
            flags.extend_from_slice(kubelet_flags);
        }
        let output = process::limited(&layout::bin_dir()?.join(unit.name), CHECK_LIMIT)
            .args(with_extra_args(Vec::new(), &flags))
            .arg(if unit.name == "kube-store" {
                "--log-format=json"
            } else {
                "--logging-format=json"
            })
            .envs(
                unit.environment
                    .iter()
                    .map(|variable| (&variable.name, &variable.value)),
            )
            .envs([(CHECK_VARIABLE, "1"), ("RUST_LOG", "warn")])
            .output()
            .with_context(|| format!("run {}", unit.name))?;
        let (warnings, error) = parse_log(&String::from_utf8_lossy(&output.stderr));
        for warning in warnings {
            findings.change(format!("{}: {warning}", unit.name));
        }
        if !output.status.success() {
            findings.block(
                "ComponentSettings",
                format!(
                    "{}: {}",
                    unit.name,
                    error.unwrap_or_else(|| output.status.to_string())
                ),
            );
        }
    }
    Ok(())
}

/// A unit's flags, with its files where they are now and without those that it would write.
fn flags_on_host(settings: &Settings, unit: &Unit, scratch: &Path) -> anyhow::Result<Vec<Arg>> {
    let mut flags = parse_flags(unit.command.iter().skip(1));
    let is_managed = encryption::is_managed(&settings.cluster);
    flags.retain(|arg| {
        arg.name != "log-outputs" && !(is_managed && arg.name.starts_with("encryption-provider-config"))
    });
    let own_files = files_of(settings, unit)?;
    for arg in &mut flags {
        let path = Path::new(&arg.value);
        let volumes = unit.sandbox.iter().flat_map(|sandbox| &sandbox.volumes);
        let mounted = volumes
            .filter(|volume| path.starts_with(&volume.mount_path))
            .max_by_key(|volume| volume.mount_path.len());
        if arg.name == "audit-log-path" {
            arg.value = scratch.join("audit.log").display().to_string();
        } else if let Some((_, text)) = own_files.iter().find(|(file, _)| file == path) {
            files::write_secret(&scratch.join(unit.name), text)?;
            arg.value = scratch.join(unit.name).display().to_string();
        } else if let Some(volume) = mounted {
            arg.value = arg.value.replacen(
                volume.mount_path.trim_end_matches('/'),
                volume.host_path.trim_end_matches('/'),
                1,
            );
        }
    }
    Ok(flags)
}

/// The warnings and the first error. An invalid command line is reported as plain text.
fn parse_log(log: &str) -> (Vec<String>, Option<String>) {
    let (mut warnings, mut error) = (Vec::new(), None);
    for line in log.lines() {
        let record: Value = serde_json::from_str(line).unwrap_or_default();
        let mut text = record["fields"]["message"].as_str().unwrap_or(line).to_owned();
        for (key, value) in record["fields"].as_object().into_iter().flatten() {
            if key != "message" && key != "component" {
                text += &format!(" {key}={value}");
            }
        }
        if record["level"] == "WARN" {
            warnings.push(text);
        } else {
            error.get_or_insert(text);
        }
    }
    (warnings, error)
}
