//! `kube-store verify DIR`: checks log, snapshots and applied state without changing the directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use keelson_store_disk::lock::DirLock;
use keelson_store_disk::sled_engine::SledEngine;
use keelson_store_disk::{Disk, DiskError, RealDisk, snapshot, wal};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::ReadError;
use keelson_store_raft::{Entry, EntryType};

use crate::id_file::IdFile;
use crate::member::open::{self, Layout};
use crate::member::{Genesis, data_loss};
use crate::run::{SledEngines, layout};
use crate::{advice, from_etcd};

/// Where the applied state is copied to, below the data directory.
const COPY: &str = "verify";

/// Checks a data directory, whose log may be elsewhere; what it finds is printed, damage is an error.
pub fn verify(dir: &Path, wal_dir: Option<&Path>) -> anyhow::Result<()> {
    let layout = layout(dir, wal_dir);
    let disk = RealDisk;
    from_etcd::refuse(&disk, dir, &layout)?;
    let _lock = DirLock::take(dir)?;
    anyhow::ensure!(
        !data_loss::recovery_plan(dir).exists(),
        "a recovery was interrupted: run `kube-store recover {}` again",
        dir.display()
    );
    if !layout.has_member(&disk) && !data_loss::has_remains(&disk, &layout) {
        anyhow::bail!(
            "there is no log in {}: specify the data directory of a member, and --wal-dir if its log is elsewhere",
            layout.wal.display()
        );
    }
    let applied = check_state(dir, &layout)?;
    check_log_and_snapshots(&layout, applied)
        .map_err(|error| anyhow::anyhow!("{error:#}. {}", advice::replace_or_recover(dir)))?;
    println!("ok");
    Ok(())
}

fn check_log_and_snapshots(layout: &Layout, applied: u64) -> anyhow::Result<()> {
    let disk = RealDisk;
    data_loss::check_log_exists(&disk, layout)?;
    let report = wal::verify(&disk, &layout.wal).context("the log")?;
    println!(
        "log: {} segments, {} frames, entries {} to {}",
        report.segments, report.frames, report.first_index, report.last_index
    );
    for file in snapshot::list(&disk, &layout.snap)? {
        snapshot::check_own(&disk, &file.path)?;
        println!(
            "snapshot: {} covers entries up to {}",
            file.path.display(),
            file.index
        );
    }
    let last = data_loss::check(&disk, layout, &report, applied)?;
    let genesis = data_loss::genesis_of(layout, &report)?;
    IdFile::from_environment().check(genesis.cluster_id, genesis.member_id, last)?;
    if report.torn_bytes == 0 {
        return check_entries(layout);
    }
    println!(
        "log: the last {} bytes are an incomplete write and will be truncated at startup",
        report.torn_bytes
    );
    Ok(())
}

/// Decodes every entry. The log is opened for that, which gives back room it had reserved and changes nothing else, since
/// no write is incomplete.
fn check_entries(layout: &Layout) -> anyhow::Result<()> {
    let wal = wal::recover(Arc::new(RealDisk), &layout.wal)?.wal;
    let genesis: Genesis = prost::Message::decode(wal.genesis().clone()).context("the bootstrap record")?;
    println!(
        "member {:x} of cluster {:x}",
        genesis.member_id, genesis.cluster_id
    );
    let mut next = wal.first_index();
    while next <= wal.last_index() {
        for (index, data) in wal.read(next, wal.last_index() + 1, 1 << 20)? {
            let entry: Entry = keelson_store_raft::decode(&data).with_context(|| format!("entry {index}"))?;
            anyhow::ensure!(
                entry.index == index,
                "entry {index} contains the index {}",
                entry.index
            );
            if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                keelson_store_mvcc::Command::from_entry(entry.data.into())
                    .with_context(|| format!("the command of entry {index}"))?;
            }
            next = index + 1;
        }
    }
    Ok(())
}

/// Returns the applied index, or 0 if the state is missing or damaged.
fn check_state(dir: &Path, layout: &Layout) -> anyhow::Result<u64> {
    let Some(newest) = open::generations(&SledEngines, layout).pop() else {
        println!("state: none; it will be rebuilt at startup");
        return Ok(0);
    };
    // A copy is opened: sled changes its files when it opens them.
    let copy =
        StateCopy::make(&layout.engine(newest), dir).context("cannot copy the applied state to check it")?;
    let opened = SledEngine::open(&copy.0).map_err(ReadError::from);
    let checked = opened.and_then(|engine| {
        let mut state = Mvcc::open(Arc::new(engine))?;
        state.check_records(usize::MAX)?;
        Ok(state)
    });
    match checked {
        Ok(state) => {
            let (applied, _) = state.applied();
            println!(
                "state: {} keys at revision {}, entry {applied} applied",
                state.keys(),
                state.revision()
            );
            Ok(applied)
        }
        Err(error) if error.is_damage() => {
            println!("state: {error}; it will be rebuilt from snapshot and log at startup");
            Ok(0)
        }
        Err(error) => Err(error).context("cannot check the applied state"),
    }
}

/// A copy of an engine, removed when dropped. It has all that is stored, Secrets too: so it is in the data directory, which
/// is locked, and for its owner alone.
struct StateCopy(PathBuf);

impl StateCopy {
    fn make(engine: &Path, data_dir: &Path) -> anyhow::Result<Self> {
        let copy = Self(data_dir.join(COPY));
        // There is one if a run before was killed.
        SledEngine::discard(&copy.0)?;
        copy_dir(engine, &copy.0)?;
        Ok(copy)
    }
}

impl Drop for StateCopy {
    fn drop(&mut self) {
        if let Err(error) = SledEngine::discard(&self.0) {
            tracing::warn!(%error, "cannot delete the temporary copy of the stored data; delete it manually");
        }
    }
}

/// Copies a tree into a directory that only its owner can enter.
pub(crate) fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    RealDisk.create_dir(to).map_err(DiskError::io("create", to))?;
    for entry in std::fs::read_dir(from).map_err(DiskError::io("list", from))? {
        let entry = entry?;
        let (path, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_dir(&path, &target)?;
        } else {
            std::fs::copy(&path, target).map_err(DiskError::io("copy", &path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;
    use crate::member::open::Engines;

    /// A new member with an engine; its log is in a directory of its own.
    fn member(dir: &Path) -> (PathBuf, PathBuf) {
        let (data, wal) = (dir.join("data"), dir.join("wal"));
        let layout = layout(&data, Some(&wal));
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        open::create(&disk, &layout, &Genesis::default()).unwrap();
        let engine = SledEngines.open(&layout.engine(0)).unwrap();
        engine.flush().unwrap();
        (data, wal)
    }

    #[test]
    fn verifies_a_separate_wal_dir() {
        let dir = tempfile::tempdir().unwrap();
        let (data, wal) = member(dir.path());
        verify(&data, Some(&wal)).unwrap();
        let refused = verify(&data, None).unwrap_err().to_string();
        assert!(refused.contains("--wal-dir"), "{refused}");
    }

    #[test]
    fn state_copy_is_private_and_temporary() {
        let dir = tempfile::tempdir().unwrap();
        let (data, wal) = member(dir.path());
        let engine = layout(&data, Some(&wal)).engine(0);
        let copy = StateCopy::make(&engine, &data).unwrap();
        let place = copy.0.clone();
        assert!(place.starts_with(&data) && place.join("db").exists());
        assert_eq!(place.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        drop(copy);
        assert!(!place.exists());
    }

    #[test]
    fn verification_fails_if_the_state_cannot_be_copied() {
        let dir = tempfile::tempdir().unwrap();
        let (data, wal) = member(dir.path());
        let engine = layout(&data, Some(&wal)).engine(0);
        symlink("nowhere", engine.join("unreadable")).unwrap();
        let refused = format!("{:#}", verify(&data, Some(&wal)).unwrap_err());
        assert!(refused.contains("cannot copy the applied state"), "{refused}");
        assert!(!data.join(COPY).exists());
    }
}
