//! Unmounts a pod's volumes before its directory is deleted.
//!
//! Files in a former mount point were meant for the volume. They are never deleted, and make the teardown fail.

use super::csi::names;
use super::mount;
use keelson_base::untrusted;
use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The plugins whose files end with the pod. Upstream's kubelet may have left directories of any plugin.
const DISPOSABLE: [&str; 6] = [
    "kubernetes.io~configmap",
    "kubernetes.io~downward-api",
    "kubernetes.io~empty-dir",
    "kubernetes.io~git-repo",
    "kubernetes.io~projected",
    "kubernetes.io~secret",
];

/// Unmounts all that no CSI driver has to unpublish. A failure does not keep the other mounts.
pub(super) fn unmount_except_csi(dir: &Path) -> io::Result<()> {
    let volumes = dir.join("volumes");
    let mut parts = [directories(dir)?, directories(&volumes)?].concat();
    parts.retain(|part| *part != volumes && !part.ends_with(names::DIRECTORY));
    let results = Vec::from_iter(parts.iter().map(|part| mount::unmount_below(part)));
    results.into_iter().collect()
}

/// Unmounts the pod's subPaths. Returns the names of the CSI volumes that one of them may still show, with the error.
pub(super) fn unmount_sub_paths(dir: &Path) -> io::Result<HashMap<OsString, String>> {
    if mount::unmount_below(&dir.join("volume-subpaths")).is_ok() {
        return Ok(HashMap::new());
    }
    let mut owners = HashSet::new();
    for plugin in directories(&dir.join("volumes"))? {
        owners.extend(file_names(&plugin));
    }
    let mut blocked = HashMap::new();
    for parts in directories(&dir.join("volume-subpaths"))? {
        if let Err(error) = mount::unmount_below(&parts) {
            // Early releases named these directories after the pod's volume, so an unknown name may be any claim's.
            let names = match parts.file_name().filter(|name| owners.contains(*name)) {
                Some(name) => vec![name.to_owned()],
                None => file_names(&dir.join("volumes").join(names::DIRECTORY)),
            };
            blocked.extend(names.into_iter().map(|name| (name, error.to_string())));
        }
    }
    Ok(blocked)
}

/// Lists without inspecting the entries, which may be hung mounts.
fn file_names(dir: &Path) -> Vec<OsString> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name()).collect()
}

/// Removes a pod's mounts and mount points, which also drops their copies in other mount namespaces.
pub(super) fn unmount_pod(dir: &Path) -> io::Result<()> {
    mount::unmount_below(dir)?;
    for plugin in directories(&dir.join("volumes"))? {
        if plugin.ends_with(names::DIRECTORY) {
            // Without a readable `vol_data.json`, no driver has unpublished the volume.
            for volume in directories(&plugin)? {
                mount::remove_empty(&volume.join("mount"))?;
            }
        } else if !DISPOSABLE.iter().any(|name| plugin.ends_with(name)) {
            for point in directories(&plugin)? {
                remove_if_without_files(&point)?;
            }
            mount::remove_mount_points(&plugin)?;
        }
    }
    let sub_paths = dir.join("volume-subpaths");
    for volume in directories(&sub_paths)? {
        for container in directories(&volume)? {
            directories(&container)?.iter().try_for_each(fs::remove_dir)?;
        }
    }
    untrusted::remove(&sub_paths)
}

/// Empty directories are no data, and must not keep the pod Terminating. Nothing in a mount is removed.
fn remove_if_without_files(point: &Path) -> io::Result<()> {
    if fs::remove_dir(point).is_ok() || mount::is_mount_point(point) {
        return Ok(());
    }
    let mut has_files = false;
    untrusted::walk(point, |entry| {
        has_files |= !entry.is_directory();
        Ok(!has_files)
    })?;
    if has_files {
        Ok(())
    } else {
        untrusted::remove(point)
    }
}

/// The directories in `parent`, without links. A missing `parent` has none.
fn directories(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(parent) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_files_in_any_former_mount_point() {
        for point in [
            "volumes/kubernetes.io~csi/pv/mount",
            "volumes/kubernetes.io~nfs/pv",
            "volumes/kubernetes.io~fc/pv",
            "volume-subpaths/pv/app/0",
        ] {
            let pod = tempfile::tempdir().unwrap();
            let data = pod.path().join(point).join("data");
            fs::create_dir_all(pod.path().join(point)).unwrap();
            fs::write(&data, "").unwrap();
            assert!(unmount_pod(pod.path()).is_err(), "{point}");
            fs::remove_file(&data).unwrap();
            unmount_pod(pod.path()).unwrap();
        }
    }

    #[test]
    fn directories_block_only_with_a_file_in_them() {
        let pod = tempfile::tempdir().unwrap();
        let nested = pod.path().join("volumes/kubernetes.io~nfs/pv/a/b");
        fs::create_dir_all(&nested).unwrap();
        fs::write(nested.join("data"), "").unwrap();
        assert!(unmount_pod(pod.path()).is_err());
        fs::remove_file(nested.join("data")).unwrap();
        unmount_pod(pod.path()).unwrap();
    }

    #[test]
    fn empty_dirs_and_file_sub_paths_do_not_block() {
        let pod = tempfile::tempdir().unwrap();
        for directory in [
            "volumes/kubernetes.io~empty-dir/cache",
            "volume-subpaths/config/app",
        ] {
            let directory = pod.path().join(directory);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("0"), "").unwrap();
        }
        unmount_pod(pod.path()).unwrap();
    }

    #[test]
    fn busy_sub_path_blocks_only_its_own_volume() {
        for (busy, expected) in [("a", &["a"][..]), ("unknown", &["a", "b"])] {
            let pod = tempfile::tempdir().unwrap();
            let bind = |volume: &str, name: &str| {
                let source = pod.path().join("volumes/kubernetes.io~csi").join(volume);
                let target = pod.path().join("volume-subpaths").join(name).join("app/0");
                fs::create_dir_all(&source).unwrap();
                mount::ensure_bound(&source, &target, false).unwrap();
                target
            };
            let user = fs::File::open(bind("a", busy)).unwrap();
            bind("b", "b");
            let mut blocked = Vec::from_iter(unmount_sub_paths(pod.path()).unwrap().into_keys());
            drop(user);
            blocked.sort();
            assert_eq!(blocked, expected);
            assert!(unmount_sub_paths(pod.path()).unwrap().is_empty());
        }
    }
}
