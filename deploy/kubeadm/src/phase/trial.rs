//! Has the components judge new settings before anything is stopped.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_base::settings::CHECK_VARIABLE;

use super::services::files_of;
use crate::host::{access, orders, services, trial};
use crate::io::text::describe;
use crate::io::{files, process};
use crate::model::configuration::{Arg, Configuration, Volume, parse_flags, with_extra_args};
use crate::model::settings::Settings;
use crate::model::{addons, encryption, hardening, layout};
use crate::render::objects;
use crate::render::units::{self, Unit};

const RUN_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
#[error("{unit} would not start: {cause}")]
struct WouldNotStart {
    unit: &'static str,
    cause: String,
}

/// Tries each unit whose settings differ, with this kubeadm's programs, beside the running one.
pub(crate) fn require_start(old: &Settings, new: &Settings) -> anyhow::Result<()> {
    // The files of such a node appear only during its upgrade.
    if old.cluster.agentless {
        return Ok(());
    }
    refuse_other_runtime(old, new)?;
    require_known_endpoint(old, new)?;
    let (bin_dir, is_new_release) = (layout::bin_dir()?, old.bin_dir != new.bin_dir);
    let [old, new] = [old, new].map(|settings| Settings {
        bin_dir: bin_dir.clone(),
        ..settings.clone()
    });
    let changed = changed_units(&old, &new)?;
    if is_new_release {
        require_kept_settings(&new, &changed)?;
    }
    for unit in changed {
        let outcome = try_unit(&new, &unit)?;
        if let Some(cause) = outcome.failure {
            return Err(WouldNotStart {
                unit: unit.name,
                cause,
            }
            .into());
        }
        refuse_evictions(&old, crossed_signals(&outcome.log))?;
    }
    Ok(())
}

/// New programs may refuse settings that do not change. The upgrade has yet to grant access and to write new
/// files, so they run outside their sandboxes, and check only their flags if a file is missing.
fn require_kept_settings(settings: &Settings, changed: &[Unit]) -> anyhow::Result<()> {
    for unit in units::of(settings)? {
        if !unit.name.starts_with("kube") || changed.iter().any(|other| other.name == unit.name) {
            continue;
        }
        let scratch = tempfile::tempdir().context("create a temporary directory")?;
        let checker = checker(
            settings,
            &unit,
            &flags_from_environment(settings, &unit),
            scratch.path(),
        )?;
        let refused = if names_missing_file(&checker.command, scratch.path()) {
            refusal_of_flags(&checker.command)
        } else {
            refusal(&checker.command, &checker.environment)
        };
        if let Some(cause) = refused {
            return Err(WouldNotStart {
                unit: unit.name,
                cause,
            }
            .into());
        }
    }
    Ok(())
}

fn names_missing_file(command: &[String], scratch: &Path) -> bool {
    let values = command
        .iter()
        .filter_map(|word| Some(Path::new(word.split_once('=')?.1)));
    values
        .filter(|path| path.is_absolute() && !path.starts_with(scratch))
        .any(|path| !path.exists())
}

/// A rollback would bring back neither the evicted pods nor the images that the kubelet has removed.
fn refuse_evictions(old: &Settings, mut crossed: BTreeSet<String>) -> anyhow::Result<()> {
    if crossed.is_empty() {
        return Ok(());
    }
    // Under pressure, or with a kubelet that does not start, the change may be the repair.
    let before = unit_named(old, "kubelet").and_then(|unit| try_unit(old, &unit).ok());
    let Some(before) = before.filter(|before| before.failure.is_none()) else {
        return Ok(());
    };
    let known = crossed_signals(&before.log);
    crossed.retain(|signal| !known.contains(signal));
    ensure!(
        crossed.is_empty(),
        "the kubelet would evict this node's pods, because {} is already below the new threshold, which is the \
         amount that must stay free",
        Vec::from_iter(crossed).join(", ")
    );
    Ok(())
}

fn unit_named(settings: &Settings, name: &str) -> Option<Unit> {
    units::of(settings)
        .ok()?
        .into_iter()
        .find(|unit| unit.name == name)
}

/// Only the health gate tries the API there, and a preview or a single phase has none.
fn require_known_endpoint(old: &Settings, new: &Settings) -> anyhow::Result<()> {
    let endpoint = new.endpoint();
    if new.node.control_plane && endpoint != old.endpoint() {
        let resolved = keelson_base::dial::lookup_blocking(&endpoint);
        resolved
            .with_context(|| format!("controlPlaneEndpoint is {endpoint}, which this node cannot resolve"))?;
    }
    Ok(())
}

/// The eviction signals that the kubelet's check has logged as being below their thresholds.
fn crossed_signals(log: &str) -> BTreeSet<String> {
    let signal = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).ok()?;
        record["fields"]["crossed_signal"].as_str().map(str::to_owned)
    };
    log.lines().filter_map(signal).collect()
}

/// Checks the names and forms of a file's flags, which needs no node. A program that is not installed is left out.
pub(crate) fn require_known_flags(file: &Configuration) -> anyhow::Result<()> {
    let (cluster, keelson) = (&file.cluster, file.keelson.clone().unwrap_or_default());
    let bin_dir = layout::bin_dir()?;
    for (unit, flags) in [
        ("kube-store", &cluster.etcd.local.extra_args),
        ("kube-apiserver", &cluster.api_server.extra_args),
        ("kube-controller-manager", &cluster.controller_manager.extra_args),
        ("kube-scheduler", &cluster.scheduler.extra_args),
        ("kubelet", &file.init.node_registration.kubelet_extra_args),
        ("kubelet", &file.join.node_registration.kubelet_extra_args),
        (addons::PROXY.unit, &keelson.proxy.extra_args),
        (addons::DNS.unit, &keelson.dns.extra_args),
        (addons::NETWORK.unit, &keelson.network.extra_args),
    ] {
        let command = with_extra_args(vec![bin_dir.join(unit).display().to_string()], flags);
        if !flags.is_empty()
            && let Some(cause) = refusal_of_flags(&command)
        {
            return Err(WouldNotStart { unit, cause }.into());
        }
    }
    Ok(())
}

/// The kubelet's flag would override the field without a word.
fn refuse_other_runtime(old: &Settings, new: &Settings) -> anyhow::Result<()> {
    let endpoint = |settings: &Settings| {
        let config = objects::node_kubelet_configuration(settings).ok()?;
        Some(config["containerRuntimeEndpoint"].as_str()?.to_owned())
    };
    let (wanted, socket) = (endpoint(new).unwrap_or_default(), &new.node.cri_socket);
    ensure!(
        wanted.is_empty() || wanted == *socket || Some(&wanted) == endpoint(old).as_ref(),
        "containerRuntimeEndpoint would have no effect: this node keeps {socket}, with which it was set up"
    );
    Ok(())
}

fn changed_units(old: &Settings, new: &Settings) -> anyhow::Result<Vec<Unit>> {
    let all = |settings: &Settings| {
        let mut all = units::of(settings)?;
        let installed = access::installed_units(settings)?.into_iter();
        all.extend(installed.filter(|unit| units::optional::is_unit(unit.name)));
        anyhow::Ok(all)
    };
    // The change may be the cure for old settings that no longer render.
    let (earlier, mut changed) = (all(old).unwrap_or_default(), Vec::new());
    for unit in all(new)? {
        let same = earlier.iter().find(|other| other.name == unit.name);
        if same.and_then(|same| files_of(old, same).ok()) != Some(files_of(new, &unit)?) {
            changed.push(unit);
        }
    }
    changed.retain(|unit| !["containerd", units::AGENT, units::BALANCER].contains(&unit.name));
    Ok(changed)
}

/// Only the six components can check their files. The add-ons check their flags.
fn try_unit(settings: &Settings, unit: &Unit) -> anyhow::Result<trial::Outcome> {
    let without_log = |failure| trial::Outcome {
        failure,
        log: String::new(),
    };
    if !unit.name.starts_with("kube") {
        return Ok(without_log(refusal_of_flags(&unit.command)));
    }
    if !orders::are_supported(settings) {
        let scratch = tempfile::tempdir().context("create a temporary directory")?;
        let checker = checker(settings, unit, &[], scratch.path())?;
        return Ok(without_log(refusal(&checker.command, &checker.environment)));
    }
    let mut unit = unit.clone();
    if let Some(sandbox) = &mut unit.sandbox {
        sandbox.volumes.retain(|volume| !is_yet_to_be_created(volume));
    }
    let scratch = tempfile::tempdir_in("/run").context("create a temporary directory")?;
    let checker = checker(
        settings,
        &unit,
        &flags_from_environment(settings, &unit),
        scratch.path(),
    )?;
    trial::run(&unit, Some(&checker))
}

fn is_yet_to_be_created(volume: &Volume) -> bool {
    let is_created = volume
        .path_type
        .as_deref()
        .is_none_or(|kind| kind.ends_with("OrCreate"));
    is_created && !Path::new(&volume.host_path).exists()
}

/// The further flags of the unit's next start. A rollback would not undo a mistake in their file. If no file sets
/// them, a drop-in may have given some to the running process.
fn flags_from_environment(settings: &Settings, unit: &Unit) -> Vec<Arg> {
    let read = || {
        let (_, variable) = unit.extra_args_from?;
        let texts = units::KUBELET_FLAG_FILES.map(|file| files::read(Path::new(file)).unwrap_or_default());
        if let Some(flags) = super::paths::flags_in_flag_file(&texts.join("\n")) {
            return Some(flags);
        }
        let running = services::running_among(settings.manager, &settings.layout, &[unit.name]).ok()?;
        let all = files::read(format!("/proc/{}/environ", running.get(unit.name)?).as_ref()).ok()?;
        let value = all
            .split('\0')
            .find_map(|entry| entry.strip_prefix(variable)?.strip_prefix('='))?;
        Some(parse_flags(value.split_whitespace()))
    };
    read().unwrap_or_default()
}

/// A program parses the flags before `--help`, and then exits.
fn refusal_of_flags(command: &[String]) -> Option<String> {
    let mut command = command.to_vec();
    command.push("--help".to_owned());
    refusal(&command, &[])
}

fn refusal(command: &[String], environment: &[Arg]) -> Option<String> {
    let (program, arguments) = command.split_first()?;
    let program = Some(Path::new(program)).filter(|program| program.exists())?;
    let mut run = process::limited(program, RUN_LIMIT);
    run.args(arguments);
    run.envs(
        environment
            .iter()
            .map(|variable| (&variable.name, &variable.value)),
    );
    let text = describe(&process::output_of("its check", &mut run).err()?);
    let cause = text.split("Usage:").next().unwrap_or_default();
    Some(Vec::from_iter(cause.split_whitespace()).join(" "))
}

/// A variant of a unit that checks its settings and exits. What it writes, and its configuration, are in `scratch`.
pub(crate) fn checker(
    settings: &Settings,
    unit: &Unit,
    extra: &[Arg],
    scratch: &Path,
) -> anyhow::Result<Unit> {
    let text = |path: &Path| path.display().to_string();
    let mut flags = parse_flags(unit.command.iter().skip(1));
    let is_unwritten =
        encryption::is_managed(&settings.cluster) && !settings.layout.pki_file(encryption::FILE).exists();
    flags.retain(|arg| {
        arg.name != "log-outputs" && !(is_unwritten && arg.name.starts_with("encryption-provider-config"))
    });
    let mut own_files = files_of(settings, unit)?;
    if hardening::is_enabled(settings) {
        // The installation writes those that are missing.
        let missing = hardening::files(&settings.layout)
            .into_iter()
            .filter(|(_, path, _)| !path.exists());
        own_files.extend(missing.map(|(_, path, content)| (path, content.to_owned())));
    }
    for arg in &mut flags {
        if arg.name == "audit-log-path" {
            arg.value = text(&scratch.join("audit.log"));
        } else if let Some((_, content)) = own_files.iter().find(|(file, _)| file == Path::new(&arg.value)) {
            let copy = scratch.join(&arg.name);
            files::write_secret(&copy, content)?;
            arg.value = text(&copy);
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
        checker.environment.push(Arg::new(name, value));
    }
    if let Some(sandbox) = &mut checker.sandbox {
        sandbox.owns.push(text(scratch));
        sandbox.writes.push(text(scratch));
    }
    Ok(checker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tries_only_the_units_whose_settings_change() {
        let (_dir, old) = crate::testing::control_node();
        let mut new = old.clone();
        assert!(changed_units(&old, &new).unwrap().is_empty());
        new.cluster
            .config
            .api_server
            .extra_args
            .push(Arg::new("event-tll", "4h"));
        let changed = changed_units(&old, &new).unwrap();
        assert_eq!(
            Vec::from_iter(changed.iter().map(|unit| unit.name)),
            ["kube-apiserver"]
        );
    }

    #[test]
    fn notices_a_file_that_the_upgrade_has_yet_to_write() {
        let is_missing =
            |flag: &str| names_missing_file(&[flag.to_owned()], Path::new("/nonexistent/scratch"));
        assert!(is_missing("--kubeconfig=/nonexistent/agent.conf"));
        assert!(
            !["--root=/", "--v=2", "--log=/nonexistent/scratch/log"]
                .into_iter()
                .any(is_missing)
        );
    }

    #[test]
    fn reads_crossed_signals_from_the_kubelets_log() {
        let log = [
            "not a record",
            r#"{"level": "WARN", "fields": {"message": "a flag has no effect"}}"#,
            r#"{"level": "WARN", "fields": {"crossed_signal": "nodefs.available"}}"#,
        ];
        assert_eq!(
            Vec::from_iter(crossed_signals(&log.join("\n"))),
            ["nodefs.available"]
        );
    }

    #[test]
    fn tries_the_hardened_profile_before_its_files_exist() {
        let (_dir, mut settings) = crate::testing::control_node();
        hardening::enable(&mut settings).unwrap();
        let (scratch, all) = (tempfile::tempdir().unwrap(), units::of(&settings).unwrap());
        let server = all.iter().find(|unit| unit.name == "kube-apiserver").unwrap();
        let command = checker(&settings, server, &[], scratch.path()).unwrap().command;
        for (flag, _, content) in hardening::files(&settings.layout) {
            let prefix = format!("--{flag}=");
            let path = command
                .iter()
                .find_map(|word| word.strip_prefix(&prefix))
                .unwrap();
            assert_eq!(files::read(Path::new(path)).unwrap(), content);
        }
    }

    #[test]
    fn quotes_a_refusal_without_the_usage() {
        let run = |script: &str| refusal(&["/bin/sh", "-c", script].map(str::to_owned), &[]);
        assert_eq!(run("true"), None);
        let cause = run("echo unknown flag >&2; echo Usage: x >&2; exit 2").unwrap();
        assert!(cause.ends_with("unknown flag"), "{cause}");
    }
}
