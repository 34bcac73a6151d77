//! Compares the directories that a node's settings name with each other, and with the file systems that hold them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::preflight::Failure;
use super::store_log;
use crate::io::files;
use crate::io::output::warn;
use crate::model::addons::optional::{LOCAL_STORAGE, LOGS, Optional};
use crate::model::configuration::{Arg, Volume, flag_value, parse_flags, path_on_host};
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::{objects, units};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Store,
    StoreLog,
    Kubelet,
    LogState,
    Backups,
    Volumes,
    PodLogs,
    AuditLog,
    Configuration,
    Certificates,
    Programs,
}

impl Role {
    fn title(self) -> &'static str {
        match self {
            Self::Store => "the store's data directory",
            Self::StoreLog => "the store's log directory",
            Self::Kubelet => "the kubelet's root directory",
            Self::LogState => "the log collector's state directory",
            Self::Backups => "the backup directory",
            Self::Volumes => "the directory of local volumes",
            Self::PodLogs => "the directory of pods' logs",
            Self::AuditLog => "the audit log",
            Self::Configuration => "the configuration directory",
            Self::Certificates => "the certificate directory",
            Self::Programs => "the directory of Keelson's programs",
        }
    }

    /// Whether a directory can hold another. Sandboxes hide the first three, and the fourth is given to its user.
    fn admits(self, inner: Self) -> bool {
        match self {
            Self::Store => matches!(inner, Self::Store | Self::StoreLog | Self::Backups),
            Self::Kubelet => matches!(inner, Self::Kubelet | Self::Backups),
            Self::Backups => !matches!(inner, Self::Volumes | Self::LogState | Self::PodLogs),
            Self::LogState => inner == Self::LogState,
            // The kubelet removes what belongs to no pod.
            Self::PodLogs => matches!(inner, Self::PodLogs | Self::AuditLog),
            _ => true,
        }
    }
}

pub(crate) fn check(settings: &Settings) -> Vec<Failure> {
    let failure = |why: String| Failure::new("Directories", why);
    problems(settings).into_iter().map(failure).collect()
}

/// Refuses the problems that a change brings. Those that the node already has must not keep it from being upgraded.
pub(crate) fn check_change(old: &Settings, new: &Settings) -> anyhow::Result<()> {
    store_log::refuse_move(old, new)?;
    let (known, mut found) = (problems(old), problems(new));
    found.retain(|problem| !known.contains(problem));
    anyhow::ensure!(found.is_empty(), "{}", found.join("\n"));
    let known = volatile(&directories(old));
    let added = volatile(&directories(new)).into_iter();
    added.filter(|line| !known.contains(line)).for_each(warn);
    Ok(())
}

/// Describes each directory whose contents must outlast a reboot, but would not.
fn volatile(all: &[(Role, PathBuf)]) -> Vec<String> {
    let is_emptied = |path: &Path| {
        let existing = path.ancestors().find_map(|part| statfs(part).ok());
        resolve(path).starts_with("/tmp")
            || existing.is_some_and(|found| found.filesystem_type() == TMPFS_MAGIC)
    };
    all.iter()
        .filter(|(role, path)| matches!(role, Role::Backups | Role::Volumes | Role::AuditLog) && is_emptied(path))
        .map(|(role, path)| {
            format!(
                "{}, {}, is in memory or below /tmp, so a reboot deletes its contents: choose a directory on a disk",
                role.title(),
                path.display()
            )
        })
        .collect()
}

fn problems(settings: &Settings) -> Vec<String> {
    // Such a node has no sandboxes, and its programs run in place.
    if settings.layout.is_local() {
        return Vec::new();
    }
    let named = directories(settings);
    let real = Vec::from_iter(named.iter().map(|(role, path)| (*role, resolve(path))));
    let mut found = overlaps(&real);
    found.extend(read_only_audit_log(settings));
    found.extend(named.iter().filter_map(|(role, path)| {
        let why = unusable(*role, path)?;
        Some(format!("{}, {}, {why}", role.title(), path.display()))
    }));
    found
}

fn directories(settings: &Settings) -> Vec<(Role, PathBuf)> {
    let (layout, cluster) = (&settings.layout, &settings.cluster);
    // An add-on can be enabled at any time.
    let of_addon = |addon: &Optional, name: &str| {
        let own = cluster.keelson.addons.get(addon.name);
        own.and_then(|own| flag(&own.extra_args, name))
            .unwrap_or_else(|| layout.addon_data(addon.name))
    };
    let mut all = vec![
        (Role::Kubelet, layout.kubelet()),
        (Role::Volumes, of_addon(&LOCAL_STORAGE, "data-dir")),
        (Role::LogState, of_addon(&LOGS, "state-dir")),
        (Role::Configuration, layout.conf_dir()),
        (Role::Certificates, layout.pki()),
        (Role::Programs, settings.bin_dir.clone()),
        // The add-ons' sandboxes hide these on workers too.
        (Role::Backups, layout.backups()),
        (Role::Store, settings.store_dir()),
    ];
    all.extend(store_log::separate_directory(settings).map(|dir| (Role::StoreLog, dir)));
    let roots = other_kubelet_roots(layout, Some(settings));
    all.extend(roots.into_iter().map(|root| (Role::Kubelet, root)));
    let kubelet = objects::node_kubelet_configuration(settings).unwrap_or_default();
    all.extend(
        kubelet["podLogsDir"]
            .as_str()
            .map(|dir| (Role::PodLogs, PathBuf::from(dir))),
    );
    if settings.node.control_plane {
        all.extend(
            cluster
                .keelson
                .backup
                .directory
                .clone()
                .map(|dir| (Role::Backups, dir)),
        );
    }
    all.extend(audit_log(settings).map(|(path, _)| (Role::AuditLog, path)));
    all
}

/// The audit log's path on the host, and the extra volume through which the API server reaches it.
fn audit_log(settings: &Settings) -> Option<(PathBuf, Option<&Volume>)> {
    let server = &settings.cluster.config.api_server;
    let seen = flag(&server.extra_args, "audit-log-path")
        .filter(|path| settings.node.control_plane && path.is_absolute())?;
    // The supervisor mounts no volumes.
    let is_mounted = settings.manager != ServiceManager::Supervisor;
    match path_on_host(&server.extra_volumes, &seen).filter(|_| is_mounted) {
        Some((path, volume)) => Some((path, Some(volume))),
        None => Some((seen, None)),
    }
}

/// The trial of new settings cannot see this, because it writes its audit log elsewhere.
fn read_only_audit_log(settings: &Settings) -> Option<String> {
    let (path, volume) = audit_log(settings)?;
    let name = &volume.filter(|volume| volume.read_only)?.name;
    Some(format!(
        "the audit log, {}, is in the read-only volume {name}: give it a writable one",
        path.display()
    ))
}

fn flag(flags: &[Arg], name: &str) -> Option<PathBuf> {
    flag_value(flags, name).map(PathBuf::from)
}

/// The values of `--root-dir` in the node's settings and in `KUBELET_EXTRA_ARGS`, apart from the standard one.
pub(crate) fn other_kubelet_roots(layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf> {
    let mut roots = Vec::from_iter(settings.and_then(|own| flag(&own.node.kubelet_extra_args, "root-dir")));
    if !layout.is_local() {
        let texts = units::KUBELET_FLAG_FILES.map(|file| files::read(Path::new(file)).unwrap_or_default());
        roots.extend(texts.iter().map(String::as_str).filter_map(root_in_flag_file));
    }
    roots.retain(|root| *root != layout.kubelet());
    roots.dedup();
    roots
}

fn root_in_flag_file(text: &str) -> Option<PathBuf> {
    flag(&flags_in_flag_file(text)?, "root-dir")
}

/// The last value of `KUBELET_EXTRA_ARGS` in an environment file.
pub(super) fn flags_in_flag_file(text: &str) -> Option<Vec<Arg>> {
    let text = text.replace("\\\n", " ").replace(['"', '\'', '\\'], "");
    let mut lines = text.lines().rev();
    let words = lines.find_map(|line| line.trim().strip_prefix("KUBELET_EXTRA_ARGS="))?;
    Some(parse_flags(words.split_whitespace()))
}

/// Follows the links in the part of a path that exists.
fn resolve(path: &Path) -> PathBuf {
    let through = |part: &Path| {
        let (mut real, rest) = (part.canonicalize().ok()?, path.strip_prefix(part).ok()?);
        real.extend(rest);
        Some(real)
    };
    path.ancestors()
        .find_map(through)
        .unwrap_or_else(|| path.to_owned())
}

fn overlaps(all: &[(Role, PathBuf)]) -> Vec<String> {
    let mut found = Vec::new();
    for (outer, dir) in all {
        for (inner, path) in all {
            if path.starts_with(dir) && !outer.admits(*inner) {
                found.push(format!(
                    "{}, {}, is within {}, {}: give each a directory of its own, side by side",
                    inner.title(),
                    path.display(),
                    outer.title(),
                    dir.display()
                ));
            }
        }
    }
    found
}

fn unusable(role: Role, path: &Path) -> Option<String> {
    if !path.is_absolute() {
        return Some("is not an absolute path".to_owned());
    }
    let dir = if role == Role::AuditLog {
        path.parent()?
    } else {
        path
    };
    let existing = dir.ancestors().find(|part| part.exists())?;
    if !existing.is_dir() {
        return Some(format!(
            "cannot be used: {} is not a directory",
            existing.display()
        ));
    }
    let advice = mount_problem(role, statvfs(existing).ok()?.flags());
    advice.map(str::to_owned).or_else(|| {
        let foreign = (role == Role::LogState).then(|| foreign_entry(dir, LOGS.account))??;
        Some(format!(
            "holds {}, which would be given to {}: choose an empty directory",
            foreign.display(),
            LOGS.account
        ))
    })
}

fn mount_problem(role: Role, flags: FsFlags) -> Option<&'static str> {
    match role {
        Role::Programs => flags.contains(FsFlags::ST_NOEXEC).then_some(
            "is on a file system that is mounted noexec: remount it with exec, or mount another one there",
        ),
        _ => flags
            .contains(FsFlags::ST_RDONLY)
            .then_some("is on a read-only file system"),
    }
}

/// A file of someone else in a directory that is not yet the account's.
fn foreign_entry(dir: &Path, account: &str) -> Option<PathBuf> {
    let user = nix::unistd::User::from_name(account).ok().flatten();
    let is_own = |path: &Path| {
        let owner = path.metadata().ok().map(|found| found.uid());
        user.as_ref().is_some_and(|user| owner == Some(user.uid.as_raw()))
    };
    if is_own(dir) || dir == Layout::default().addon_data(LOGS.name) {
        return None;
    }
    files::entries(dir)
        .into_iter()
        .find(|entry| !entry.ends_with("lost+found") && !is_own(entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_directories_within_one_that_is_hidden_or_handed_over() {
        for (outer, inner, path, is_refused) in [
            (Role::Store, Role::Volumes, "/mnt/ssd/volumes", true),
            (Role::Store, Role::Volumes, "/mnt/ssd", true),
            (Role::Store, Role::Volumes, "/mnt/ssd2", false),
            (Role::Store, Role::Kubelet, "/mnt/ssd/kubelet", true),
            (Role::Store, Role::Backups, "/mnt/ssd/backups", false),
            (Role::Store, Role::StoreLog, "/mnt/ssd/wal", false),
            (Role::Kubelet, Role::StoreLog, "/mnt/ssd/wal", true),
            (Role::Kubelet, Role::Volumes, "/mnt/ssd/volumes", true),
            (Role::LogState, Role::Backups, "/mnt/ssd/backups", true),
        ] {
            let found = overlaps(&[(outer, "/mnt/ssd".into()), (inner, path.into())]);
            assert_eq!(!found.is_empty(), is_refused, "{inner:?} at {path} in {outer:?}");
        }
    }

    #[test]
    fn names_lasting_data_that_a_reboot_would_delete() {
        for (role, path, count) in [
            (Role::Backups, "/dev/shm/backups/new", 1),
            (Role::Volumes, "/tmp/volumes", 1),
            (Role::Backups, "/proc/backups", 0),
            (Role::PodLogs, "/dev/shm/pods", 0),
        ] {
            assert_eq!(volatile(&[(role, path.into())]).len(), count, "{path}");
        }
    }

    #[test]
    fn standard_directories_do_not_overlap() {
        let mut settings = crate::testing::sample();
        settings.layout = Layout::default();
        assert_eq!(overlaps(&directories(&settings)), Vec::<String>::new());
    }

    #[test]
    fn follows_the_audit_log_into_its_innermost_volume() {
        let volume = |host_path: &str, mount_path: &str, read_only| Volume {
            host_path: host_path.to_owned(),
            mount_path: mount_path.to_owned(),
            read_only,
            ..Volume::default()
        };
        let mut settings = crate::testing::sample();
        let server = &mut settings.cluster.config.api_server;
        server.extra_args = parse_flags(["--audit-log-path=/audit/logs/a.log"]);
        server.extra_volumes = vec![volume("/srv/audit", "/audit", true)];
        assert!(read_only_audit_log(&settings).is_some());
        let volumes = &mut settings.cluster.config.api_server.extra_volumes;
        volumes.insert(0, volume("/mnt/logs", "/audit/logs", false));
        assert_eq!(read_only_audit_log(&settings), None);
        assert_eq!(audit_log(&settings).unwrap().0, Path::new("/mnt/logs/a.log"));
    }

    #[test]
    fn tries_each_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        files::write_public(&file, "").unwrap();
        std::os::unix::fs::symlink(dir.path(), &link).unwrap();
        assert_eq!(resolve(&link.join("new")), resolve(dir.path()).join("new"));
        assert_eq!(unusable(Role::Store, &link.join("new")), None);
        assert!(unusable(Role::Store, &file.join("new")).is_some());
        assert!(unusable(Role::Store, Path::new("data")).is_some());
        assert!(unusable(Role::LogState, dir.path()).is_some());
        assert!(mount_problem(Role::Programs, FsFlags::ST_NOEXEC).is_some());
        assert!(mount_problem(Role::Programs, FsFlags::ST_RDONLY).is_none());
    }

    #[test]
    fn reads_the_flags_that_the_next_start_would_get() {
        let text = "KUBELET_EXTRA_ARGS=--v=2\nKUBELET_EXTRA_ARGS=--eviction-hard=memory.available\\<1Gi\n";
        let expected = parse_flags(["--eviction-hard=memory.available<1Gi"]);
        assert_eq!(flags_in_flag_file(text), Some(expected));
        assert_eq!(flags_in_flag_file("KUBELET_EXTRA_ARGS="), Some(Vec::new()));
        assert_eq!(flags_in_flag_file("#KUBELET_EXTRA_ARGS=--v=2"), None);
    }

    #[test]
    fn reads_the_root_directory_from_a_flag_file() {
        let text = "#KUBELET_EXTRA_ARGS=--root-dir=/a\nKUBELET_EXTRA_ARGS=\"-v=2 \\\n --root-dir /srv/k\"\n";
        assert_eq!(root_in_flag_file(text), Some("/srv/k".into()));
        assert_eq!(root_in_flag_file("KUBELET_EXTRA_ARGS="), None);
    }
}
