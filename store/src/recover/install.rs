//! Swaps a staged recovery into the data directory.
//!
//! The plan is written once the staged files are durable, and removed last. While it exists the member does not start,
//! and every step here can be repeated.

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use keelson_store_disk::sled_engine::SledEngine;
use keelson_store_disk::wal::Wal;
use keelson_store_disk::{Disk, DiskError, RealDisk, fs};
use keelson_store_raft::HardState;
use prost::Message;

use crate::id_file::IdFile;
use crate::member::Genesis;
use crate::member::data_loss::recovery_plan;
use crate::member::open::Layout;
use crate::member::progress::Progress;

/// A recovery whose files are staged.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Plan {
    #[prost(message, required, tag = "1")]
    pub genesis: Genesis,
    /// Index and term of the staged snapshot.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The name of the directory that receives the old files.
    #[prost(string, tag = "4")]
    pub kept: String,
}

/// The directory in which the new files are prepared.
pub(super) fn staging(data_dir: &Path) -> PathBuf {
    let mut dir = recovery_plan(data_dir);
    dir.pop();
    dir
}

impl Plan {
    /// The plan of an interrupted recovery.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = recovery_plan(data_dir);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(
                Self::decode(&bytes[..]).with_context(|| format!("{} is damaged", path.display()))?,
            )),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::io("read", &path)(error).into()),
        }
    }

    /// Commits to the recovery.
    pub fn write(&self, data_dir: &Path) -> Result<(), DiskError> {
        let path = recovery_plan(data_dir);
        sync(&staging(data_dir).join("member"))?;
        sync(&staging(data_dir))?;
        sync(data_dir)?;
        fs::write_all(&RealDisk, &path, &self.encode_to_vec()).map_err(DiskError::io("write", &path))
    }

    /// Moves the old files aside and the staged ones into place, then creates the log.
    pub fn install(&self, data_dir: &Path, layout: &Layout, id_file: &IdFile) -> anyhow::Result<()> {
        let (member, kept) = (data_dir.join("member"), data_dir.join(&self.kept));
        let staged = staging(data_dir).join("member");
        if staged.exists() {
            if member.exists() {
                rename(&member, &kept)?;
            }
            self.keep_separate_log(&layout.wal)?;
            rename(&staged, &member)?;
        }
        if !layout.has_member(&RealDisk) {
            let hard_state = HardState {
                term: self.term,
                vote: 0,
                commit: self.index,
            };
            let (genesis, state) = (
                self.genesis.encode_to_vec(),
                keelson_store_raft::encode(&hard_state),
            );
            Wal::create(
                Arc::new(RealDisk),
                &layout.wal,
                genesis.into(),
                state.into(),
                self.index,
            )?;
        }
        sync(&member)?;
        // The member usually runs as the directory's owner, and this command as root.
        let owner = data_dir.metadata().map_err(DiskError::io("stat", data_dir))?;
        for dir in [&member, &layout.wal, &data_dir.join("lock")] {
            hand_over(dir, &owner).map_err(DiskError::io("change the owner of", dir))?;
        }
        id_file.record(&Progress {
            cluster_id: self.genesis.cluster_id,
            member_id: self.genesis.member_id,
            applied: self.index,
            sole_voter: true,
        })?;
        SledEngine::discard(&staging(data_dir))?;
        sync(data_dir)?;
        println!("recovered; the old files are in {}", kept.display());
        Ok(())
    }

    /// Moves the segments in a `--wal-dir` into a subdirectory, as it may be a file system of its own.
    fn keep_separate_log(&self, wal_dir: &Path) -> Result<(), DiskError> {
        let (kept, names) = (
            wal_dir.join(&self.kept),
            RealDisk.list(wal_dir).unwrap_or_default(),
        );
        for name in names.iter().filter(|name| name.ends_with(".wal")) {
            RealDisk
                .create_dir(&kept)
                .map_err(DiskError::io("create", &kept))?;
            rename(&wal_dir.join(name), &kept.join(name))?;
        }
        Ok(())
    }
}

fn sync(dir: &Path) -> Result<(), DiskError> {
    RealDisk.sync_dir(dir).map_err(DiskError::io("sync", dir))
}

fn rename(from: &Path, to: &Path) -> Result<(), DiskError> {
    keelson_base::durable::rename(from, to).map_err(DiskError::io("rename", from))
}

/// Gives a tree to the owner of another file, without following links.
fn hand_over(path: &Path, owner: &std::fs::Metadata) -> std::io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        for entry in std::fs::read_dir(path)? {
            hand_over(&entry?.path(), owner)?;
        }
    }
    // Only root can give files away, and it can read them anyway.
    if found.uid() == 0 && owner.uid() != 0 {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}
