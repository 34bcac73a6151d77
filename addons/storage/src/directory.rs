//! Creates, expands and deletes the directories of volumes, and nothing outside the data directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::quota::{self, QuotaError};
use crate::volume::Task;

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("the path is not this volume's directory in {0} (--data-dir)")]
    ForeignPath(PathBuf),
    #[error("cannot set its quota: {0}")]
    Quota(QuotaError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Whether `path` is the directory of `volume` in `data_dir`.
pub fn is_of(data_dir: &Path, volume: &str, path: &Path) -> bool {
    let owner = path.file_name().and_then(|name| name.to_str()?.split('_').next());
    path.parent() == Some(data_dir) && owner == Some(volume)
}

/// Idempotent, and durable when it returns.
pub fn execute(
    task: Task,
    data_dir: &Path,
    volume: &str,
    path: &Path,
    capacity_bytes: Option<u64>,
) -> Result<(), DirectoryError> {
    if !is_of(data_dir, volume, path) {
        return Err(DirectoryError::ForeignPath(data_dir.to_owned()));
    }
    // Without a trailing slash, which would make the calls below follow a symbolic link.
    let path = path.components().as_path();
    // Volumes are writable for any user ID, so their parent keeps the host's users out.
    fs::create_dir_all(data_dir)?;
    fs::set_permissions(data_dir, Permissions::from_mode(0o700))?;
    match task {
        Task::Create => create(data_dir, volume, path, capacity_bytes)?,
        Task::Expand(bytes) => expand(data_dir, path, bytes)?,
        Task::Delete => keelson_base::untrusted::remove(path)?,
    }
    Ok(File::open(data_dir)?.sync_all()?)
}

/// The directory appears with its final mode and quota. An existing one keeps the mode that a pod gave it.
fn create(
    data_dir: &Path,
    volume: &str,
    path: &Path,
    capacity_bytes: Option<u64>,
) -> Result<(), DirectoryError> {
    if path.is_dir() {
        return Ok(());
    }
    let staged = data_dir.join(format!(".{volume}"));
    fs::create_dir_all(&staged)?;
    fs::set_permissions(&staged, Permissions::from_mode(0o777))?;
    match capacity_bytes.map(|bytes| quota::limit(data_dir, &staged, bytes)) {
        None | Some(Ok(())) => {}
        Some(Err(error @ (QuotaError::Exhausted | QuotaError::Io(_)))) => {
            return Err(DirectoryError::Quota(error));
        }
        Some(Err(reason)) => tracing::info!(volume, "the size is measured but not limited: {reason}"),
    }
    Ok(keelson_base::durable::rename(staged, path)?)
}

/// Fails if the directory is missing: its disk may be unmounted, and return with the old quota.
fn expand(data_dir: &Path, path: &Path, bytes: u64) -> Result<(), DirectoryError> {
    fs::metadata(path)?;
    match quota::raise(data_dir, path, bytes) {
        Ok(()) | Err(QuotaError::Unsupported) => Ok(()),
        Err(error) => Err(DirectoryError::Quota(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_creation_keeps_the_mode() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("pvc-1_ns_db");
        for expected in [0o777, 0o750] {
            execute(Task::Create, root.path(), "pvc-1", &path, Some(1 << 20)).unwrap();
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, expected);
            fs::set_permissions(&path, Permissions::from_mode(0o750)).unwrap();
        }
    }

    #[test]
    fn deletion_stays_inside_the_volume() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let (own, other) = (data.join("pvc-1_ns_db"), data.join("pvc-10_ns_db"));
        fs::create_dir_all(&own).unwrap();
        fs::create_dir_all(other.join("kept")).unwrap();
        std::os::unix::fs::symlink(&other, own.join("link")).unwrap();
        for path in [&data, &other, &own.join(".."), &root.path().join("pvc-1_ns_db")] {
            let outcome = execute(Task::Delete, &data, "pvc-1", path, None);
            assert!(matches!(outcome, Err(DirectoryError::ForeignPath(_))), "{path:?}");
        }
        for _ in 0..2 {
            execute(Task::Delete, &data, "pvc-1", &own, None).unwrap();
        }
        assert!(!own.exists() && other.join("kept").exists());
    }

    #[test]
    fn expansion_needs_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("pvc-1_ns_db");
        let run = |task| execute(task, root.path(), "pvc-1", &path, Some(1 << 20));
        assert!(run(Task::Expand(2 << 20)).is_err() && !path.exists());
        run(Task::Create).unwrap();
        run(Task::Expand(2 << 20)).unwrap();
    }
}
