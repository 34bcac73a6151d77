//! Detects a data directory that has lost acknowledged data, without changing it.
//!
//! No crash leads to these states: an entry is durable in the log before it is applied, and a snapshot is durable before
//! the log is cut for it.

use std::path::{Path, PathBuf};

use keelson_store_disk::wal::Report;
use keelson_store_disk::{Disk, DiskError, snapshot};

use super::Genesis;
use super::open::{Layout, OpenError};
use super::progress::Progress;

/// The file that exists while `kube-store recover` is replacing the member's directories.
pub(crate) fn recovery_plan(data_dir: &Path) -> PathBuf {
    data_dir.join("recovering/plan")
}

/// Whether a member has left files besides its log.
pub(crate) fn has_remains(disk: &dyn Disk, layout: &Layout) -> bool {
    let has_files = |dir: &Path| disk.list(dir).is_ok_and(|names| !names.is_empty());
    has_files(&layout.snap) || has_files(&layout.state) || disk.open(&Progress::path(layout), false).is_ok()
}

/// Fails if the log is gone although a member has run here.
pub(crate) fn check_log_exists(disk: &dyn Disk, layout: &Layout) -> Result<(), OpenError> {
    if layout.has_member(disk) || !has_remains(disk, layout) {
        return Ok(());
    }
    let what =
        "the log is missing, but the member's other files exist (if the log is elsewhere, pass --wal-dir)";
    Err(DiskError::corrupt(&layout.wal, 0, what).into())
}

/// Decodes the bootstrap record of a log.
pub(crate) fn genesis_of(layout: &Layout, log: &Report) -> Result<Genesis, OpenError> {
    prost::Message::decode(log.genesis.clone()).map_err(|error: prost::DecodeError| OpenError::Genesis {
        path: layout.wal.clone(),
        what: error.to_string(),
    })
}

/// Fails unless snapshots and log hold every entry that is known to have been applied. `applied` is the index of the
/// applied state, or 0 if that is unreadable. Returns the last entry that they hold.
pub(crate) fn check(disk: &dyn Disk, layout: &Layout, log: &Report, applied: u64) -> Result<u64, OpenError> {
    let genesis = genesis_of(layout, log)?;
    let snapshots = snapshot::list(disk, &layout.snap)?;
    let is_complete = !genesis.restored && log.first_index == genesis.base().index + 1;
    if !is_complete && snapshots.iter().all(|file| file.index + 1 < log.first_index) {
        return Err(OpenError::Gap {
            path: layout.wal.clone(),
            first: log.first_index,
        });
    }
    let progress = Progress::read(disk, &Progress::path(layout))?;
    let own = (genesis.cluster_id, genesis.member_id);
    if progress.is_some_and(|progress| (progress.cluster_id, progress.member_id) != own) {
        let what = "the log belongs to another member than the rest of the data directory";
        return Err(DiskError::corrupt(&layout.wal, 0, what).into());
    }
    let mut last = log.last_index;
    // A snapshot ahead of the log came from the leader just before a crash.
    for file in snapshots.iter().filter(|file| file.index > log.last_index) {
        match snapshot::check_own(disk, &file.path) {
            Ok(()) => last = last.max(file.index),
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The record is not synced, so it does not contradict a torn write of the one entry that it names last.
    let torn = u64::from(log.torn_bytes > 0);
    let applied = applied.max(progress.map_or(0, |progress| progress.applied.saturating_sub(torn)));
    if applied > last {
        let what = format!(
            "the log ends at entry {last}, but entry {applied} was applied: acknowledged writes are missing \
             from the log"
        );
        return Err(DiskError::corrupt(&layout.wal, 0, what).into());
    }
    Ok(last)
}
