//! Creates the mount points of nested mounts inside read-only volumes, where runc cannot create them.

use super::{beneath, claims};
use crate::rules::pod;
use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use keelson_proto::cri::v1::Mount;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// Creates a mount point in `outer` for each of `all` that is mounted directly inside it. The kubelet must own the volume.
pub(super) fn create(outer: &Mount, all: &[Mount]) -> io::Result<()> {
    let base = normalize(&outer.container_path);
    let inside = |mount: &Mount| {
        Some(
            normalize(&mount.container_path)
                .strip_prefix(&base)
                .ok()?
                .to_owned(),
        )
    };
    let nested: Vec<(PathBuf, &Mount)> = all
        .iter()
        .filter_map(|mount| Some((inside(mount)?, mount)))
        .filter(|(path, _)| path != Path::new(""))
        .collect();
    for (path, mount) in &nested {
        if !nested
            .iter()
            .any(|(other, _)| other != path && path.starts_with(other))
        {
            let is_file = fs::metadata(&mount.host_path).is_ok_and(|source| !source.is_dir());
            create_one(Path::new(&outer.host_path), path, is_file)?;
        }
    }
    Ok(())
}

/// Creates the mount points in a volume that are known to be directories before any container is configured.
pub(super) fn create_directories(pod: &Pod, volume: &str, directory: &Path) -> io::Result<()> {
    let is_directory = |mount: &&VolumeMount| {
        let sub_paths = [&mount.sub_path, &mount.sub_path_expr];
        let source = pod::volume(pod, &mount.name);
        sub_paths.into_iter().flatten().all(String::is_empty)
            && source.is_some_and(|source| source.host_path.is_none() && claims::name(pod, source).is_none())
    };
    let as_mount = |mount: &VolumeMount| Mount {
        container_path: mount.mount_path.clone(),
        host_path: directory.to_string_lossy().into_owned(),
        ..Mount::default()
    };
    for member in pod::members(pod) {
        let whole = member
            .container
            .volume_mounts
            .iter()
            .flatten()
            .filter(is_directory);
        let all = Vec::from_iter(whole.clone().map(as_mount));
        for outer in whole.filter(|mount| mount.name == volume) {
            create(&as_mount(outer), &all)?;
        }
    }
    Ok(())
}

fn create_one(volume: &Path, path: &Path, is_file: bool) -> io::Result<()> {
    if is_file && volume.join(path).is_file() {
        return Ok(());
    }
    // A key's link leads into a directory that the next update deletes, with the mounts in it. The mount hides the key.
    let first = path.iter().next().unwrap_or_default();
    if !first.as_encoded_bytes().starts_with(b"..") && volume.join(first).is_symlink() {
        fs::remove_file(volume.join(first))?;
    }
    // With `fsGroup` the volume's directories are setgid.
    let mode = 0o755 | (fs::metadata(volume)?.mode() & 0o2000);
    match path.parent().zip(path.file_name()).filter(|_| is_file) {
        None => beneath::open_or_make(volume, path, mode).map(drop),
        Some((parent, name)) => {
            let parent = beneath::open_or_make(volume, &Path::new(".").join(parent), mode)?;
            fs::File::create_new(Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name))
                .map(drop)
        }
    }
}

/// Resolves `.` and `..` in a container's path.
fn normalize(path: &str) -> PathBuf {
    let mut normal = PathBuf::from("/");
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => _ = normal.pop(),
            _ => {}
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creates_files_and_directories_for_direct_children_only() {
        let (volume, source) = (
            tempfile::tempdir().unwrap(),
            tempfile::NamedTempFile::new().unwrap(),
        );
        let (dir, file) = (volume.path(), source.path());
        fs::write(dir.join("..key"), "text").unwrap();
        for key in ["covered", "hidden"] {
            std::os::unix::fs::symlink("..key", dir.join(key)).unwrap();
        }
        let mounts = [
            ("/app/", dir),
            ("/app/a/keys", dir),
            ("/app/a/keys/deeper", dir),
            ("/x/../app/b/file", file),
            ("/app/covered", file),
            ("/app/hidden", dir),
            ("/application", dir),
            ("/app/../../up", dir),
        ]
        .map(|(target, source)| Mount {
            container_path: target.into(),
            host_path: source.display().to_string(),
            ..Mount::default()
        });
        // A restart repeats it.
        for _ in 0..2 {
            create(&mounts[0], &mounts).unwrap();
        }
        assert_eq!(fs::read_dir(dir.join("a/keys")).unwrap().count(), 0);
        assert!(dir.join("b/file").is_file() && dir.join("hidden").is_dir());
        assert_eq!(fs::read_to_string(dir.join("covered")).unwrap(), "text");
        assert_eq!(fs::read_dir(dir).unwrap().count(), 5);
    }

    #[test]
    fn creates_only_certain_directories_with_the_volume() {
        let pod = serde_json::from_value(serde_json::json!({"spec": {
            "containers": [{"name": "app", "volumeMounts": [
                {"name": "config", "mountPath": "/app"},
                {"name": "keys", "mountPath": "/app/keys"},
                {"name": "keys", "mountPath": "/app/key", "subPath": "key"},
                {"name": "host", "mountPath": "/app/host"},
            ]}],
            "volumes": [
                {"name": "config", "configMap": {"name": "config"}},
                {"name": "keys", "secret": {}},
                {"name": "host", "hostPath": {"path": "/file"}},
            ],
        }}));
        let volume = tempfile::tempdir().unwrap();
        create_directories(&pod.unwrap(), "config", volume.path()).unwrap();
        let made = fs::read_dir(volume.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        assert_eq!(Vec::from_iter(made), ["keys"]);
    }
}
