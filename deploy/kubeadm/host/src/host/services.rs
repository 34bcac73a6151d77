//! Installing, starting and stopping units through systemd or the supervisor.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use keelson_base::fatal::{Cause, Code};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::unit_holds;
use crate::io::output::warn;
use crate::io::{files, process};
use crate::model::addons::optional;
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::units::{self, Unit};

/// How long to wait for services to stop.
const END_LIMIT: Duration = Duration::from_secs(120);

/// How long a process without supervisor may take to end.
const ORPHAN_LIMIT: Duration = Duration::from_secs(10);

/// A unit that has not failed again for this long is waiting for something else.
const CAUSE_LIFETIME: Duration = Duration::from_secs(120);

pub fn unit_file(layout: &Layout, name: &str) -> PathBuf {
    layout.units().join(format!("{name}.service"))
}

/// Creates the users and directories that the units' sandboxes name, and lets the users read their files.
pub fn prepare(manager: ServiceManager, units: &[Unit]) -> anyhow::Result<()> {
    let mut users = std::collections::BTreeSet::new();
    for sandbox in units.iter().filter_map(|unit| unit.sandbox.as_ref()) {
        users.extend(sandbox.user);
        let volumes = |kind| {
            sandbox
                .volumes
                .iter()
                .filter(move |volume| volume.path_type.as_deref().unwrap_or("DirectoryOrCreate") == kind)
                .map(|volume| &volume.host_path)
        };
        for dir in sandbox
            .writes
            .iter()
            .chain(volumes("DirectoryOrCreate"))
            .map(PathBuf::from)
            .filter(|dir| !dir.exists())
        {
            files::create_private_dir(&dir)?;
        }
        for file in volumes("FileOrCreate")
            .map(PathBuf::from)
            .filter(|file| !file.exists())
        {
            files::write_secret(&file, "")?;
        }
    }
    if manager != ServiceManager::Systemd {
        return Ok(());
    }
    if !users.is_empty() {
        create_users(users)?;
    }
    // Each start does this too, unless the unit still runs the programs of a release before 0.4.
    if let Err(error) = super::access::refresh(units) {
        warn(crate::io::text::describe(&error.into()));
    }
    Ok(())
}

pub(super) fn create_users<'a>(names: impl IntoIterator<Item = &'a str>) -> anyhow::Result<()> {
    let lines = names.into_iter().map(|user| format!("u {user} - Keelson"));
    process::output(Command::new("systemd-sysusers").arg("--inline").args(lines))?;
    files::sync_entry("/etc/passwd".as_ref())
}

/// Enables units and starts them from their current files, without waiting for readiness. Held units stay off.
pub fn start(manager: ServiceManager, layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    match manager {
        _ if names.is_empty() => Ok(()),
        ServiceManager::None => Ok(()),
        ServiceManager::Systemd => {
            enable(layout, names)?;
            let (off, wanted): (Vec<&str>, Vec<&str>) = names
                .iter()
                .copied()
                .partition(|name| unit_holds::stays_off(manager, layout, name));
            for name in off {
                warn(format!(
                    "{name} is not started: {}",
                    unit_holds::explain(layout, name)
                ));
            }
            if wanted.is_empty() {
                return Ok(());
            }
            systemctl(&[&["restart", "--no-block"], wanted.as_slice()].concat())
        }
        ServiceManager::Supervisor => supervise(layout),
    }
}

/// As [`start`], but returns only once a store member or API server that ran before has ended. systemd stops them
/// last, and until then the old process would pass for the new one.
pub fn start_replacing_servers(
    manager: ServiceManager,
    layout: &Layout,
    names: &[&str],
) -> anyhow::Result<()> {
    let is_replaced = |name: &&str| names.contains(name) && !unit_holds::stays_off(manager, layout, name);
    let servers = Vec::from_iter(["kube-store", "kube-apiserver"].into_iter().filter(is_replaced));
    if manager != ServiceManager::Systemd || servers.is_empty() {
        return start(manager, layout, names);
    }
    let old = running_among(manager, layout, &servers)?;
    start(manager, layout, names)?;
    let mut pids = old.into_values().filter(|pid| *pid != 0);
    pids.try_for_each(|pid| wait_for_exit(Pid::from_raw(pid.cast_signed())))
}

fn boot_links(layout: &Layout) -> PathBuf {
    layout.units().join("multi-user.target.wants")
}

/// Whether systemd starts a unit at boot.
pub fn is_enabled(layout: &Layout, name: &str) -> bool {
    boot_links(layout).join(format!("{name}.service")).is_symlink()
}

/// Whether a unit's file is missing or damaged. A link to `/dev/null` is how an operator masks a unit.
pub fn is_lost(layout: &Layout, name: &str) -> bool {
    let file = unit_file(layout, name);
    !file.is_symlink() && !files::read(&file).is_ok_and(|text| text.contains("WantedBy="))
}

/// Has systemd reload the unit files, and start these units at boot unless they are held.
pub fn enable(layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    let mut wanted = names.to_vec();
    wanted.retain(|name| !unit_holds::facts(layout, name).is_held());
    if wanted.is_empty() {
        systemctl(&["daemon-reload"])?;
    } else {
        systemctl(&[&["enable"], wanted.as_slice()].concat())?;
    }
    sync_boot_links(layout)?;
    unit_holds::settle(layout, names)
}

/// systemd does not sync them.
fn sync_boot_links(layout: &Layout) -> anyhow::Result<()> {
    let dirs = [boot_links(layout), layout.units()];
    dirs.iter()
        .filter(|dir| dir.exists())
        .try_for_each(|dir| files::sync(dir))
}

/// Like [`start`], but also replaces processes whose unit file is unchanged.
pub fn restart(manager: ServiceManager, layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    if manager != ServiceManager::Supervisor {
        return start(manager, layout, names);
    }
    let before = running(manager, layout)?;
    start(manager, layout, names)?;
    for (name, pid) in names.iter().filter_map(|name| before.get_key_value(*name)) {
        let hands_over =
            files::read(&unit_file(layout, name)).is_ok_and(|text| text.contains(units::RESTART_SIGNAL));
        let signal = if hands_over {
            Signal::SIGHUP
        } else {
            Signal::SIGTERM
        };
        // The supervisor may have ended it already.
        _ = kill(Pid::from_raw(pid.cast_signed()), signal);
    }
    Ok(())
}

/// The process ID of each unit that is running and, under systemd, has reported readiness.
pub fn running(
    manager: ServiceManager,
    layout: &Layout,
) -> anyhow::Result<std::collections::BTreeMap<String, u32>> {
    running_among(manager, layout, units::ALL)
}

/// As [`running`]. systemd computes every property of each unit that it is asked about, which is costly in a loop.
pub fn running_among(
    manager: ServiceManager,
    layout: &Layout,
    names: &[&str],
) -> anyhow::Result<std::collections::BTreeMap<String, u32>> {
    if manager != ServiceManager::Systemd {
        let alive = |name: &&str| {
            let pid: u32 = files::read(&layout.run().join(format!("{name}.pid")))
                .ok()?
                .trim()
                .parse()
                .ok()?;
            std::fs::read_link(format!("/proc/{pid}/exe"))
                .ok()
                .map(|_| ((*name).to_owned(), pid))
        };
        return Ok(names.iter().filter_map(alive).collect());
    }
    let shown = process::output(
        Command::new("systemctl")
            .args(["show", "--property=Id,ActiveState,MainPID,Job"])
            .args(names),
    )?;
    Ok(settled_processes(&shown))
}

/// The main processes of the active units in the output of `systemctl show`. A unit with a queued job is left out,
/// because its process may be the one that a restart is about to end.
fn settled_processes(shown: &str) -> std::collections::BTreeMap<String, u32> {
    let active = |block: &str| {
        let value = |key| block.lines().find_map(|line| line.strip_prefix(key));
        value("ActiveState=").filter(|state| *state == "active")?;
        value("Job=").is_none_or(str::is_empty).then_some(())?;
        Some((
            value("Id=")?.strip_suffix(".service")?.to_owned(),
            value("MainPID=")?.parse().ok()?,
        ))
    };
    shown.split("\n\n").filter_map(active).collect()
}

/// Why a unit has just failed, if its program said so.
pub fn fatal_cause(layout: &Layout, unit: &str) -> Option<Cause> {
    fatal_cause_within(layout, unit, CAUSE_LIFETIME)
}

/// Why the store has refused its data since `began`. Restarts do not cure that.
pub fn store_damage(layout: &Layout, began: Instant) -> Option<Cause> {
    fatal_cause_within(layout, "kube-store", began.elapsed())
        .filter(|cause| cause.code == Code::StoreDataUnusable)
}

/// Why a unit has failed, if that was less than `age_max` ago.
pub fn fatal_cause_within(layout: &Layout, unit: &str, age_max: Duration) -> Option<Cause> {
    let file = layout.fatal_file(unit);
    let age = file
        .symlink_metadata()
        .ok()?
        .modified()
        .ok()?
        .elapsed()
        .unwrap_or_default();
    Cause::read(&file).filter(|_| age < age_max)
}

/// The given units that have a unit file. An operator's own unit with an add-on's name does not count.
pub fn present<'a>(layout: &Layout, names: &[&'a str]) -> Vec<&'a str> {
    let exists = |name: &&str| {
        let file = unit_file(layout, name);
        if crate::render::units::optional::is_unit(name) {
            files::read(&file).is_ok_and(|text| text.starts_with(crate::render::units::HEADER))
        } else {
            file.exists()
        }
    };
    names.iter().copied().filter(exists).collect()
}

/// The units that have a unit file, as the settings define them.
pub(crate) fn installed_units(settings: &Settings) -> anyhow::Result<Vec<Unit>> {
    let present = present(&settings.layout, units::ALL);
    let mut all = units::of(settings)?;
    all.retain(|unit| present.contains(&unit.name));
    all.extend(
        optional::ALL
            .iter()
            .flat_map(|addon| units::optional::installed(settings, addon, &present)),
    );
    Ok(all)
}

/// Stops and disables units. The runtime keeps running, as it is needed to remove pods.
pub fn stop(manager: ServiceManager, layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    let present = present(layout, names);
    if present.is_empty() {
        return Ok(());
    }
    match manager {
        ServiceManager::None => Ok(()),
        ServiceManager::Systemd => {
            for name in &present {
                unit_holds::before_disabling(layout, name)?;
            }
            let mut arguments = vec!["disable", "--now"];
            arguments.extend(&present);
            systemctl(&arguments)?;
            // systemd keeps the directory of a unit that is stopped between two restarts.
            for name in present.iter().filter(|_| !layout.is_local()) {
                _ = layout
                    .fatal_file(name)
                    .parent()
                    .map(keelson_base::untrusted::remove);
            }
            sync_boot_links(layout)
        }
        ServiceManager::Supervisor => {
            if !supervisor_runs(layout) {
                end_orphans(layout)?;
            }
            remove_files(layout, &present)?;
            // Only the runtime's unit is left; this starts it if necessary.
            supervise(layout)?;
            wait_for_ends(layout, &present)
        }
    }
}

/// Whether this node has a container runtime of its own, which the supervisor runs.
pub fn supervises_runtime(layout: &Layout) -> bool {
    layout.is_local() && unit_file(layout, "containerd").exists()
}

/// Stops processes left by a supervisor that was killed.
fn end_orphans(layout: &Layout) -> anyhow::Result<()> {
    let Ok(entries) = std::fs::read_dir(layout.run()) else {
        return Ok(());
    };
    for file in entries.flatten().map(|entry| entry.path()) {
        let Some(name) = file
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".pid"))
        else {
            continue;
        };
        let text = std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        if let Ok(pid) = text.trim().parse() {
            end_orphan(name, pid)?;
        }
        std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
    }
    Ok(())
}

/// Stops a process unless its PID has been reused.
fn end_orphan(name: &str, pid: i32) -> anyhow::Result<()> {
    let name = if [crate::render::units::AGENT, crate::render::units::BALANCER].contains(&name) {
        "kubeadm"
    } else if name == optional::INGRESS_CONTROLLER {
        optional::INGRESS.unit
    } else {
        name
    };
    let is_it = || {
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        command
            .split('\0')
            .next()
            .is_some_and(|program| program.ends_with(&format!("/{name}")))
    };
    let began = Instant::now();
    while is_it() {
        let signal = if began.elapsed() > ORPHAN_LIMIT {
            Signal::SIGKILL
        } else {
            Signal::SIGTERM
        };
        match kill(Pid::from_raw(pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => std::thread::sleep(Duration::from_millis(100)),
            Err(error) => return Err(error).with_context(|| format!("stop {name} (process {pid})")),
        }
    }
    Ok(())
}

/// Stops units and deletes their files. Removing all units also ends the supervisor.
pub fn remove(manager: ServiceManager, layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    stop(manager, layout, names)?;
    let present = present(layout, names);
    remove_files(layout, &present)?;
    unit_holds::settle(layout, names)?;
    match manager {
        ServiceManager::Systemd if !present.is_empty() => systemctl(&["daemon-reload"]),
        ServiceManager::Supervisor if names == crate::render::units::ALL => stop_supervisor(layout),
        _ => Ok(()),
    }
}

fn remove_files(layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    names
        .iter()
        .try_for_each(|name| files::remove_file(&unit_file(layout, name)))
}

/// Waits until the supervisor has removed the units' PID files.
fn wait_for_ends(layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let running = |name: &&&str| layout.run().join(format!("{name}.pid")).exists();
        let left: Vec<&str> = names.iter().filter(running).copied().collect();
        if left.is_empty() {
            return Ok(());
        }
        if began.elapsed() > END_LIMIT {
            bail!(
                "{} did not stop within {} s",
                left.join(", "),
                END_LIMIT.as_secs()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until the supervisor has reaped a process.
pub(crate) fn wait_for_exit(pid: Pid) -> anyhow::Result<()> {
    let began = Instant::now();
    while kill(pid, None).is_ok() {
        if began.elapsed() > END_LIMIT {
            bail!("process {pid} did not stop within {} s", END_LIMIT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

pub fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    process::output(Command::new("systemctl").args(arguments)).map(drop)
}

/// The supervisor's own pid file.
fn supervisor_pid(layout: &Layout) -> Option<i32> {
    std::fs::read_to_string(layout.run().join("supervisor.pid"))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Whether this directory's supervisor is running. Checking the command line
/// rules out zombies and reused PIDs.
fn supervisor_runs(layout: &Layout) -> bool {
    let run_dir = layout.run().display().to_string();
    let command = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok();
    supervisor_pid(layout)
        .and_then(command)
        .is_some_and(|command| command.contains("keelson-supervisor") && command.contains(&run_dir))
}

/// Starts the supervisor, or has it reload the unit files.
fn supervise(layout: &Layout) -> anyhow::Result<()> {
    let binary = crate::model::layout::bin_dir()
        .context("locate kubeadm")?
        .join("keelson-supervisor");
    let status = Command::new(&binary)
        .arg("start")
        .arg(format!("--units={}", layout.units().display()))
        .arg(format!("--run-dir={}", layout.run().display()))
        .arg(format!("--log-dir={}", layout.log().display()))
        .status()
        .with_context(|| format!("run {}", binary.display()))?;
    if !status.success() {
        bail!(
            "{} did not start: see {}",
            binary.display(),
            layout.log().join("supervisor.log").display()
        );
    }
    Ok(())
}

fn stop_supervisor(layout: &Layout) -> anyhow::Result<()> {
    if supervisor_pid(layout).is_none() {
        return Ok(());
    }
    let binary = crate::model::layout::bin_dir()
        .context("locate kubeadm")?
        .join("keelson-supervisor");
    let status = Command::new(&binary)
        .arg("stop")
        .arg(format!("--run-dir={}", layout.run().display()))
        .status()
        .with_context(|| format!("run {}", binary.display()))?;
    if !status.success() {
        bail!("{} could not stop the node's services", binary.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_with_a_queued_restart_is_not_running() {
        let shown = "MainPID=7\nId=kubelet.service\nActiveState=active\nJob=\n\n\
                     MainPID=8\nId=kube-scheduler.service\nActiveState=active\nJob=412\n\n\
                     MainPID=9\nId=kube-proxy.service\nActiveState=activating\nJob=\n";
        assert_eq!(settled_processes(shown), [("kubelet".to_owned(), 7)].into());
    }
}
