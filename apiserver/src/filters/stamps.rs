//! Detects changes of watched files.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Inode and change time of each file. Unlike the modification time, tools cannot preserve them across an edit.
pub(super) type Stamps = Vec<Option<(u64, i64, i64)>>;

pub(super) fn stamps(files: &[PathBuf]) -> Stamps {
    let stamp = |path| {
        std::fs::metadata(path)
            .ok()
            .map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
    };
    files.iter().map(stamp).collect()
}
