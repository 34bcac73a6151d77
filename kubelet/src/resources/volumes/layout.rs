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

/// Says that a volume's directory is prepared. Without the mark, upstream's kubelet prepares it again when it takes over.
pub(super) struct ReadyMark {
    directory: PathBuf,
}

impl ReadyMark {
    pub(super) fn of(root: &Path, pod_uid: &str, volume: &Volume) -> Self {
        let prefix = if super::container_mounts::is_projection(volume) {
            "wrapped_"
        } else {
            ""
        };
        let relative = format!("plugins/kubernetes.io~empty-dir/{prefix}{}", volume.name);
        Self {
            directory: pod_dir(root, pod_uid).join(relative),
        }
    }

    pub(super) fn set(&self) -> io::Result<()> {
        create_private(&self.directory)?;
        File::create(self.directory.join("ready")).map(drop)
    }

    pub(super) fn is_set(&self) -> bool {
        self.directory.join("ready").exists()
    }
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
            ReadyMark::of(root.path(), "u", &from_value(volume).unwrap())
                .set()
                .unwrap();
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
