//! The final statuses of pods whose containers were removed before the API server had them.
//!
//! Without this record a restarted kubelet would find no trace of such a pod, and would run it again. A record is not in
//! the pod's directory, which is deleted with its volumes. It stays until the pod is gone. All functions block.

use crate::system::checkpoint;
use k8s_openapi::api::core::v1::PodStatus;
use std::path::{Path, PathBuf};
use std::{fs, io};

const DIRECTORY: &str = "final_statuses";

pub(crate) fn path(root: &Path, uid: &str) -> PathBuf {
    root.join(DIRECTORY).join(format!("{uid}.json"))
}

pub(crate) fn exists(root: &Path, uid: &str) -> bool {
    path(root, uid).exists()
}

pub(crate) fn read(root: &Path, uid: &str) -> io::Result<PodStatus> {
    checkpoint::read(&path(root, uid))
}

pub(crate) fn write(root: &Path, uid: &str, status: &PodStatus) -> io::Result<()> {
    checkpoint::write(&path(root, uid), status)
}

/// All records, and what failed writes have left, by pod uid.
pub(crate) fn list(root: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(root.join(DIRECTORY)).into_iter().flatten().flatten();
    let of_pod = |path: PathBuf| Some((path.file_stem()?.to_str()?.to_owned(), path));
    entries.filter_map(|entry| of_pod(entry.path())).collect()
}

/// Removes records, given as by [`list`]. A missing one is no error.
pub(crate) fn remove(records: impl IntoIterator<Item = (String, PathBuf)>) {
    for (uid, path) in records {
        if let Err(error) = fs::remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(uid, %error, "failed to remove a pod's final status");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_a_status_until_it_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let status = PodStatus {
            phase: Some("Succeeded".into()),
            ..PodStatus::default()
        };
        assert!(!exists(root.path(), "a.b"));
        write(root.path(), "a.b", &status).unwrap();
        assert!(exists(root.path(), "a.b") && !exists(root.path(), "a"));
        assert_eq!(read(root.path(), "a.b").unwrap(), status);
        remove(list(root.path()).into_iter().filter(|(uid, _)| uid == "a.b"));
        assert!(!exists(root.path(), "a.b"));
    }
}
