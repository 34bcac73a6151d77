//! The directories and marker files of a pod that upstream's kubelet keeps, with its modes.

use super::pod_dir;
use k8s_openapi::api::core::v1::Volume;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Creates a directory and its missing parents, closed to other users.
pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(directory)
}

pub(crate) fn create_pod_directories(root: &Path, pod_uid: &str) -> io::Result<()> {
    let directory = pod_dir(root, pod_uid);
    ["volumes", "plugins"]
        .iter()
        .try_for_each(|name| create_private(&directory.join(name)))
}

/// Marks a volume's directory as prepared. Without the mark, upstream's kubelet prepares it again when it takes over.
pub(super) fn mark_ready(root: &Path, pod_uid: &str, volume: &Volume) -> io::Result<()> {
    let directory = marker_dir(root, pod_uid, volume);
    create_private(&directory)?;
    File::create(directory.join("ready")).map(drop)
}

pub(super) fn is_ready(root: &Path, pod_uid: &str, volume: &Volume) -> bool {
    marker_dir(root, pod_uid, volume).join("ready").exists()
}

fn marker_dir(root: &Path, pod_uid: &str, volume: &Volume) -> PathBuf {
    let prefix = if super::container_mounts::is_projection(volume) {
        "wrapped_"
    } else {
        ""
    };
    pod_dir(root, pod_uid).join(format!("plugins/kubernetes.io~empty-dir/{prefix}{}", volume.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn pod_directory_has_upstreams_modes_and_marks() {
        let root = tempfile::tempdir().unwrap();
        create_pod_directories(root.path(), "u").unwrap();
        for volume in [
            json!({"name": "a", "emptyDir": {}}),
            json!({"name": "b", "secret": {}}),
        ] {
            mark_ready(root.path(), "u", &from_value(volume).unwrap()).unwrap();
        }
        let pod = root.path().join("pods/u");
        assert_eq!(pod.join("volumes").metadata().unwrap().mode() & 0o027, 0);
        for name in ["a", "wrapped_b"] {
            assert!(
                pod.join(format!("plugins/kubernetes.io~empty-dir/{name}/ready"))
                    .is_file()
            );
        }
    }
}
