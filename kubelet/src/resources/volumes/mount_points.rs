//! Creates the mount points of nested mounts inside read-only volumes, where runc cannot create them.

use super::container_mounts::{is_projection, termination_log_target};
use super::{beneath, claims, payload};
use crate::rules::pod;
use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use keelson_proto::cri::v1::Mount;
use std::collections::{BTreeSet, HashMap};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// A mount that lies directly inside another. Both are given by their index.
pub(super) struct Nested {
    pub outer: usize,
    inner: usize,
    /// Relative to the outer mount.
    path: PathBuf,
}

impl Nested {
    /// Creates the mount point. The kubelet must own the outer mount's volume.
    pub(super) fn create(&self, mounts: &[Mount]) -> io::Result<()> {
        let is_file = fs::metadata(&mounts[self.inner].host_path).is_ok_and(|source| !source.is_dir());
        create_one(Path::new(&mounts[self.outer].host_path), &self.path, is_file)
    }
}

/// Finds the nested ones among a container's mount paths. Of several mounts on one path, the last is visible.
pub(super) fn nested<'a>(paths: impl Iterator<Item = &'a str>) -> Vec<Nested> {
    // Paths are ordered by their components, so the mounts inside one follow it directly.
    let mut sorted = Vec::from_iter(paths.map(normalize).zip(0usize..));
    sorted.sort();
    let (mut found, mut around) = (Vec::new(), Vec::<&(PathBuf, usize)>::new());
    for entry in &sorted {
        let (path, inner) = entry;
        while let Some((base, outer)) = around.last().copied() {
            if let Some(rest) = path.strip_prefix(base).ok().filter(|_| path != base) {
                found.push(Nested {
                    outer: *outer,
                    inner: *inner,
                    path: rest.into(),
                });
                break;
            }
            around.pop();
        }
        around.push(entry);
    }
    found
}

/// The mount points in one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Points {
    /// Those that are known to be directories before any container is configured.
    pub directories: BTreeSet<PathBuf>,
    /// What all of them count in the pod's budget: each as much as an empty file.
    pub bytes: usize,
}

/// The mount points in the volumes that the kubelet fills, by the outer volume's name.
pub(super) fn of_pod(pod: &Pod) -> HashMap<String, Points> {
    let volumes = pod::volumes_by_name(pod);
    let source = |mount: &VolumeMount| volumes.get(mount.name.as_str()).copied();
    let is_directory = |mount: &VolumeMount| {
        let sub_paths = [&mount.sub_path, &mount.sub_path_expr];
        sub_paths.into_iter().flatten().all(String::is_empty)
            && source(mount)
                .is_some_and(|source| source.host_path.is_none() && claims::name(pod, source).is_none())
    };
    let mut found = HashMap::<String, Points>::new();
    for member in pod::members(pod) {
        let mounts = member.container.volume_mounts.as_deref().unwrap_or_default();
        let paths = mounts.iter().map(|mount| mount.mount_path.as_str());
        for one in nested(paths.chain(termination_log_target(&member.container))) {
            let outer = mounts.get(one.outer);
            let Some(outer) = outer.filter(|outer| source(outer).is_some_and(is_projection)) else {
                continue;
            };
            let points = found.entry(outer.name.clone()).or_default();
            points.bytes += payload::cost(&one.path.to_string_lossy(), 0);
            if is_directory(outer) && mounts.get(one.inner).is_some_and(is_directory) {
                points.directories.insert(one.path);
            }
        }
    }
    found
}

/// Fails if the mount points alone exceed the pod's budget. An ephemeral container adds some after the volumes were set up.
pub(super) fn check(pod: &Pod) -> io::Result<()> {
    let bytes = of_pod(pod).values().map(|points| points.bytes).sum();
    payload::budget().charge(bytes).map_err(io::Error::other)
}

/// Creates one mount point in a volume's directory.
pub(super) fn create_one(volume: &Path, path: &Path, is_file: bool) -> io::Result<()> {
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
            let all = nested(mounts.iter().map(|mount| mount.container_path.as_str()));
            for one in all.iter().filter(|one| one.outer == 0) {
                one.create(&mounts).unwrap();
            }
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
        let points = Points {
            directories: BTreeSet::from(["keys".into()]),
            bytes: 3 * 4096,
        };
        assert_eq!(
            of_pod(&pod.unwrap()),
            HashMap::from([("config".to_owned(), points)])
        );
    }
}
