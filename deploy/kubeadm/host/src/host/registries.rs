//! Applies the cluster's registry setting to this node's runtime. A change that the runtime does not survive is undone.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::task::spawn_blocking;

use super::{cri, services};
use crate::io::{files, process};
use crate::model::layout::Layout;
use crate::model::registries::{KEY, Registries};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::registries::{self as render, Containerd, Files};

/// The runtime has not accepted the setting, and runs without the change. Trying again would only restart it again.
#[derive(Debug, thiserror::Error)]
#[error("the change was undone, because the runtime did not accept it")]
pub struct Undone;

/// The runtime uses the setting, except for the logins of these hosts.
#[derive(Debug, thiserror::Error)]
#[error("this containerd ignores the logins for {0}: use imagePullSecrets; the rest of the setting applies")]
pub struct LoginsIgnored(String);

fn runtime_unit(cri_socket: &str) -> &'static str {
    if cri_socket.contains("crio") {
        "crio"
    } else {
        "containerd"
    }
}

/// Exists from the first write until the runtime has restarted, so that an interrupted change is completed.
fn pending_file(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("keelson-registries.pending")
}

/// Makes the runtime use a setting, or none. Running containers are not affected by its restart.
pub async fn apply(settings: &Settings, setting: Option<Registries>) -> anyhow::Result<()> {
    let own = settings.clone();
    let has_logins = setting
        .iter()
        .flat_map(|setting| setting.registries.values())
        .any(|entry| entry.login().is_some());
    let (before, wanted) = spawn_blocking(move || {
        let wanted = setting.map(|setting| plan(&own, &setting)).transpose()?;
        anyhow::Ok((installed(&own.layout), wanted.unwrap_or_default()))
    })
    .await??;
    let Err(error) = change(settings, &before, &wanted).await else {
        // Also without a change, because containerd may have been upgraded.
        if has_logins && runtime_unit(&settings.node.cri_socket) == "containerd" {
            let own = settings.clone();
            spawn_blocking(move || require_logins(&own)).await??;
        }
        return Ok(());
    };
    change(settings, &installed(&settings.layout), &before)
        .await
        .with_context(|| format!("{error:#}; and undoing the change failed"))?;
    Err(error.context(Undone))
}

async fn change(settings: &Settings, before: &Files, wanted: &Files) -> anyhow::Result<()> {
    let (layout, socket) = (&settings.layout, &settings.node.cri_socket);
    let (pending, hosts) = (pending_file(layout), layout.registries().join(render::HOSTS));
    let mut changed = before
        .keys()
        .chain(wanted.keys())
        .filter(|path| before.get(*path) != wanted.get(*path));
    // containerd reads the hosts' files for each pull.
    if changed.any(|path| {
        !(path.starts_with(&hosts) || path.ends_with(KEY) || path.ends_with(render::REFRESH_DROP_IN))
    }) {
        files::write_public(&pending, "")?;
    }
    write(layout, before, wanted)?;
    let (own, restarts) = (settings.clone(), pending.exists());
    if restarts || before != wanted {
        spawn_blocking(move || {
            reload(
                own.manager,
                &own.layout,
                restarts.then(|| runtime_unit(&own.node.cri_socket)),
            )
        })
        .await??;
    }
    if !restarts {
        return Ok(());
    }
    cri::wait_for(socket).await?;
    // Only containerd 1 reports this.
    if let Some(used) = cri::configuration(socket).await?["registry"]["configPath"].as_str() {
        ensure!(
            wanted.is_empty() || used.contains(&*hosts.to_string_lossy()),
            "containerd does not use {}; see {}",
            layout.registries().join(render::CONTAINERD_CONFIG).display(),
            settings.log_of("containerd")
        );
    } else if wanted.contains_key(&layout.registries().join(render::CONTAINERD_CONFIG)) {
        let own = settings.clone();
        spawn_blocking(move || require_in_use(&own)).await??;
    }
    files::remove_file(&pending)
}

/// Checks that containerd is started with our configuration, and understands it.
fn require_in_use(settings: &Settings) -> anyhow::Result<()> {
    let path = settings.layout.registries().join(render::CONTAINERD_CONFIG);
    let name = path.to_string_lossy();
    if settings.manager == ServiceManager::Systemd {
        let show = ["show", "--property=ExecStart", "containerd.service"];
        ensure!(
            process::output(Command::new("systemctl").args(show))?.contains(&*name),
            "a later drop-in starts containerd without {name}; see 'systemctl cat containerd'"
        );
    }
    let dump = dump(&inspect_containerd(settings)?.command[0], Some(&name))?;
    render::require_understood(&files::read(&path)?, &dump)
}

/// Every containerd 1 knows the logins.
fn require_logins(settings: &Settings) -> anyhow::Result<()> {
    let found = inspect_containerd(settings)?;
    if found.version.is_some_and(|[major, ..]| major < 2) {
        return Ok(());
    }
    let path = settings.layout.registries().join(render::CONTAINERD_CONFIG);
    let dump = dump(&found.command[0], Some(&*path.to_string_lossy()))?;
    let hosts = render::ignored_logins(&files::read(&path)?, &dump)?;
    if !hosts.is_empty() {
        bail!(LoginsIgnored(hosts.join(", ")));
    }
    Ok(())
}

fn dump(program: &str, config: Option<&str>) -> anyhow::Result<String> {
    let mut command = Command::new(unquote(program));
    command.args(config.iter().flat_map(|file| ["--config", unquote(file)]));
    process::output(command.args(["config", "dump"]))
}

fn plan(settings: &Settings, setting: &Registries) -> anyhow::Result<Files> {
    let socket = &settings.node.cri_socket;
    ensure!(
        !socket.contains("cri-dockerd"),
        "the registry setting supports only containerd and CRI-O"
    );
    let mut wanted = match runtime_unit(socket) {
        "crio" => render::for_crio(settings, setting)?,
        _ => render::for_containerd(settings, setting, &inspect_containerd(settings)?)?,
    };
    wanted.insert(settings.layout.registries().join(KEY), setting.render());
    Ok(wanted)
}

/// Copies containerd's configuration again. Its unit runs this before each start, so that edits of the original count.
pub fn refresh(settings: &Settings) -> anyhow::Result<()> {
    let dir = settings.layout.registries();
    let setting = Registries::parse(files::read(&dir.join(KEY))?.as_bytes(), None)?;
    let path = dir.join(render::CONTAINERD_CONFIG);
    let text = plan(settings, &setting)?
        .remove(&path)
        .context("the runtime is not containerd")?;
    if files::read(&path).is_ok_and(|old| old == text) {
        Ok(())
    } else {
        files::write_secret(&path, &text)
    }
}

fn inspect_containerd(settings: &Settings) -> anyhow::Result<Containerd> {
    let unit = match settings.manager {
        ServiceManager::Systemd => {
            let show = [
                "show",
                "--value",
                "--property=FragmentPath,DropInPaths",
                "containerd.service",
            ];
            own_unit(&process::output(Command::new("systemctl").args(show))?)
        }
        _ if services::supervises_runtime(&settings.layout) => {
            files::read(&services::unit_file(&settings.layout, "containerd"))?
        }
        _ => bail!("containerd does not run as a unit, so it cannot be configured"),
    };
    let (command, config) = own_command(&unit).context("containerd's unit has no ExecStart")?;
    let version = process::output(Command::new(unquote(&command[0])).arg("--version"))?;
    Ok(Containerd {
        dump: dump(&command[0], config.as_deref())?,
        version: super::system::version_in(&version),
        command,
    })
}

fn unquote(word: &str) -> &str {
    word.trim_matches(['"', '\''])
}

/// The text of a unit and its drop-ins other than ours. systemd may still list a file that has been deleted.
fn own_unit(paths: &str) -> String {
    let mut paths = Vec::from_iter(paths.split_whitespace().map(Path::new));
    paths.retain(|path| !path.ends_with(render::DROP_IN));
    paths.sort_by_key(|path| path.extension().is_some_and(|end| end == "conf"));
    let texts = paths.into_iter().filter_map(|path| files::read(path).ok());
    Vec::from_iter(texts).join("\n")
}

/// The last `ExecStart` of a unit, split into the configuration file and the rest.
fn own_command(unit: &str) -> Option<(Vec<String>, Option<String>)> {
    let text = unit.replace("\\\n", " ");
    let line = text.lines().rev().find_map(|line| {
        line.trim()
            .strip_prefix("ExecStart")?
            .trim_start()
            .strip_prefix('=')
    })?;
    let mut is_quoted = false;
    let mut words = line
        .split(|c: char| {
            is_quoted ^= c == '"';
            c.is_whitespace() && !is_quoted
        })
        .filter(|word| !word.is_empty());
    let (mut command, mut config) = (Vec::new(), None);
    while let Some(word) = words.next() {
        let (flag, value) = word
            .split_once('=')
            .map_or((word, None), |(flag, value)| (flag, Some(value)));
        if ["-c", "--c", "-config", "--config"].contains(&flag) {
            config = value.or_else(|| words.next()).map(str::to_owned);
        } else {
            command.push(word.to_owned());
        }
    }
    (!command.is_empty()).then_some((command, config))
}

/// Every file that an earlier call has written.
fn installed(layout: &Layout) -> Files {
    let dir = layout.registries();
    let mut paths = files::entries(&dir);
    paths.extend(
        files::entries(&dir.join(render::HOSTS))
            .iter()
            .flat_map(|host| files::entries(host)),
    );
    let mut dirs = Vec::from(["containerd", "crio"].map(|unit| render::drop_in_dir(layout, unit)));
    paths.push(dirs[0].join(render::REFRESH_DROP_IN));
    if !layout.is_local() {
        dirs.extend([render::CRIO_REGISTRIES, render::CRIO_CONFIG].map(PathBuf::from));
        paths.extend(
            files::entries(Path::new(render::CRIO_CERTS))
                .iter()
                .map(|host| host.join(render::CA_NAME)),
        );
    }
    paths.extend(dirs.iter().map(|dir| dir.join(render::DROP_IN)));
    let read = |path: PathBuf| {
        let text = String::from_utf8_lossy(&std::fs::read(&path).ok()?).into_owned();
        Some((path, text))
    };
    paths.into_iter().filter_map(read).collect()
}

/// The drop-ins name the private files, so they are written last and removed first.
fn write(layout: &Layout, before: &Files, wanted: &Files) -> anyhow::Result<()> {
    let dir = layout.registries();
    let mut changed = Vec::from_iter(
        wanted
            .iter()
            .filter(|(path, text)| before.get(*path) != Some(text)),
    );
    changed.sort_by_key(|(path, _)| !path.starts_with(&dir));
    for (path, text) in changed {
        files::create_private_dir(&dir)?;
        if path.starts_with(&dir) {
            files::write_secret(path, text)
        } else {
            files::write_public(path, text)
        }?;
    }
    let mut unwanted = Vec::from_iter(before.keys().filter(|path| !wanted.contains_key(*path)));
    unwanted.sort_by_key(|path| path.starts_with(&dir));
    for path in unwanted {
        files::remove_file(path)?;
        // This fails unless the directory is empty.
        _ = path.parent().map(std::fs::remove_dir);
    }
    for empty in [dir.join(render::HOSTS), dir] {
        _ = std::fs::remove_dir(empty);
    }
    Ok(())
}

/// Has the service manager read the drop-ins, and restart a unit.
fn reload(manager: ServiceManager, layout: &Layout, restart: Option<&str>) -> anyhow::Result<()> {
    if manager == ServiceManager::Systemd {
        services::systemctl(&["daemon-reload"])?;
        return restart.map_or(Ok(()), |unit| {
            // Failed starts count against a limit, which must not stop the undoing.
            _ = services::systemctl(&["reset-failed", unit]);
            services::systemctl(&["restart", unit])
        });
    }
    let Some(unit) = restart else { return Ok(()) };
    let pid = files::read(&layout.run().join(format!("{unit}.pid")))?;
    let pid = Pid::from_raw(pid.trim().parse()?);
    services::start(manager, layout, &[unit])?;
    // The supervisor restarts it itself only if its unit has changed.
    _ = kill(pid, Signal::SIGTERM);
    services::wait_for_exit(pid)
}

/// Removes the setting from a machine that stops being a node.
pub fn remove(manager: ServiceManager, layout: &Layout, cri_socket: &str) -> anyhow::Result<()> {
    let (before, pending) = (installed(layout), pending_file(layout));
    write(layout, &before, &Files::new())?;
    if manager == ServiceManager::Systemd && (!before.is_empty() || pending.exists()) {
        reload(manager, layout, Some(runtime_unit(cri_socket)))?;
    }
    files::remove_file(&pending)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn administrators_command_is_found_behind_our_drop_in() {
        let dir = tempfile::tempdir().unwrap();
        let mut paths = format!("{}/deleted.conf", dir.path().display());
        for (name, text) in [
            (
                "own.conf",
                "ExecStart=\nExecStart=/opt/containerd -c \"/a b.toml\" \\\n  --log-level=debug\nExecStartPre=x",
            ),
            (
                render::DROP_IN,
                "ExecStart=\nExecStart=/opt/containerd --config /ours",
            ),
            ("containerd.service", "ExecStart=/usr/bin/containerd"),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
            paths += &format!(" {}", dir.path().join(name).display());
        }
        let (command, config) = own_command(&own_unit(&paths)).unwrap();
        assert_eq!(command, ["/opt/containerd", "--log-level=debug"]);
        assert_eq!(config.as_deref().map(unquote), Some("/a b.toml"));
        assert_eq!(
            own_command("ExecStart=c --config=/x").unwrap().1.as_deref(),
            Some("/x")
        );
    }

    #[test]
    fn removal_leaves_only_the_administrators_files() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        let units = render::drop_in_dir(&layout, "containerd");
        files::write_public(&units.join("own.conf"), "").unwrap();
        let secret = layout.registries().join("hosts/a.example/hosts.toml");
        let wanted =
            Files::from([secret.clone(), units.join(render::DROP_IN)].map(|path| (path, "x".to_owned())));
        write(&layout, &Files::new(), &wanted).unwrap();
        assert_eq!(installed(&layout), wanted);
        assert_eq!(secret.metadata().unwrap().mode() & 0o777, 0o600);
        remove(ServiceManager::None, &layout, "").unwrap();
        assert_eq!(files::entries(&units), [units.join("own.conf")]);
        assert!(!layout.registries().exists());
    }
}
