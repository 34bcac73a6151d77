//! `kube-store restore FILE`: creates the data directory of a new cluster's member from a snapshot.
//!
//! All members are restored from the same file with the same cluster flags. Keys, leases and users come from the
//! file. Membership, Raft state and the cluster ID are new, so the old cluster's data directories are rejected.
//!
//! The log is created first and the snapshot renamed last. An interrupted restore therefore cannot be started, and
//! can be repeated.

use std::sync::Arc;

use anyhow::{Context, bail};
use keelson_store_disk::bbolt::Reader;
use keelson_store_disk::lock::DirLock;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{Disk, RealDisk, wal};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::{self, Backend};
use keelson_store_mvcc::image::Source;
use sha2::{Digest, Sha256};

use crate::config::Config;
use crate::flags::Restore;
use crate::member::genesis::cluster_id;
use crate::member::open::{self, Engines, Layout};
use crate::member::{Genesis, data_loss};
use crate::run::{SledEngines, layout};

/// Restores a file into `config.data_dir`, which must not hold a member.
pub fn restore(config: &Config, asked: &Restore) -> anyhow::Result<()> {
    let file = asked.file.as_path();
    if (asked.bump_revision > 0) != asked.mark_compacted {
        bail!("--bump-revision (above 0) and --mark-compacted must be used together");
    }
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    if !snapshot::check(disk.as_ref(), file)? && !asked.skip_hash_check {
        bail!(
            "{} has no hash; if it was copied from a data directory, pass --skip-hash-check",
            file.display()
        );
    }
    disk.create_dir(&config.data_dir)?;
    let _lock = DirLock::take(&config.data_dir)?;
    let layout = layout(&config.data_dir, config.wal_dir.as_deref());
    if is_used(disk.as_ref(), &layout) && !is_half_made(disk.as_ref(), &layout) {
        bail!(
            "{} already contains a member: restore into an empty directory",
            config.data_dir.display()
        );
    }
    let initial = config.initial.members()?;
    config.initial.check_own_urls(&initial)?;
    let genesis = Genesis {
        cluster_id: cluster_id(&initial.all, &config.initial.token, &origin(asked)?),
        member_id: initial.own,
        members: initial.all,
        peers: Vec::new(),
        restored: true,
    };
    open::create(&disk, &layout, &genesis)?;
    let reader = Reader::open(disk.as_ref(), file)?;
    let source = Source {
        reader: &reader,
        fresh: true,
    };
    let scratch = layout.engine(0);
    SledEngines.discard(&scratch)?;
    let engine = SledEngines.open(&scratch)?;
    backend::fill(engine.as_ref(), &source).with_context(|| format!("cannot load {}", file.display()))?;
    let mut state = Mvcc::open(engine.clone())?;
    // Entry 1, the cluster's birth, is what this state is the result of.
    let base = genesis.base();
    let conf_state = keelson_store_raft::encode(&base.conf_state);
    state.bootstrap(base.index, base.term, conf_state.into(), &genesis.members);
    if asked.bump_revision > 0 {
        state.bump_revision(asked.bump_revision);
    }
    let mut backend = Backend::new(engine.clone())?;
    state.flush_all(&mut backend)?;
    backend.sync()?;
    // The snapshot is what a damaged state is rebuilt from.
    let image = keelson_store_mvcc::image::Snapshot::take(engine.as_ref())?;
    let path = snapshot::path(&layout.snap, base.term, base.index);
    snapshot::write(disk.as_ref(), &path, Seal::Crc32, |writer| {
        image.write(engine.as_ref(), writer)
    })?;
    println!(
        "restored {} keys at revision {} as member {:x} of cluster {:x} into {}",
        state.keys(),
        state.revision(),
        genesis.member_id,
        genesis.cluster_id,
        config.data_dir.display()
    );
    Ok(())
}

/// What the new cluster begins with, in short.
fn origin(asked: &Restore) -> anyhow::Result<Vec<u8>> {
    let mut writer = digest_io::IoWrapper(Sha256::new());
    std::io::copy(&mut std::fs::File::open(&asked.file)?, &mut writer)?;
    let mut hasher = writer.0;
    hasher.update(asked.bump_revision.to_be_bytes());
    Ok(hasher.finalize().to_vec())
}

/// Whether a member lives here; its log may be elsewhere.
fn is_used(disk: &dyn Disk, layout: &Layout) -> bool {
    layout.has_member(disk) || data_loss::has_remains(disk, layout)
}

/// Whether a restore was interrupted here: the log of a restored member that has never run, without its snapshot.
fn is_half_made(disk: &dyn Disk, layout: &Layout) -> bool {
    let Ok(report) = wal::verify(disk, &layout.wal) else {
        return false;
    };
    let restored = <Genesis as prost::Message>::decode(report.genesis).is_ok_and(|genesis| genesis.restored);
    let never_ran = report.segments == 1 && report.frames == 1;
    restored && never_ran && snapshot::list(disk, &layout.snap).is_ok_and(|found| found.is_empty())
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use keelson_store_disk::Engine;
    use keelson_store_disk::memory_engine::MemoryEngine;
    use keelson_store_mvcc::command::{Command, Op};
    use keelson_store_mvcc::image::Snapshot;

    use super::*;

    fn config(data_dir: &Path) -> Config {
        let arguments = ["kube-store", "--data-dir", data_dir.to_str().unwrap()];
        let (cli, _) = crate::flags::parse_command_line(arguments.into_iter().map(str::to_owned)).unwrap();
        Config::try_from(cli.flags).unwrap()
    }

    /// A snapshot of a store in which a key was written so many times.
    fn saved(dir: &Path, writes: u64) -> PathBuf {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut state = Mvcc::open(engine.clone()).unwrap();
        for index in 1..=writes {
            let put = keelson_proto::etcd::etcdserverpb::PutRequest {
                key: "key".into(),
                value: index.to_string().into(),
                ..Default::default()
            };
            let command = Command {
                op: Some(Op::Put(put)),
                ..Default::default()
            };
            state.apply(index, 1, command).unwrap().unwrap();
        }
        let mut backend = Backend::new(engine.clone()).unwrap();
        state.flush_all(&mut backend).unwrap();
        let image = Snapshot::take(engine.as_ref()).unwrap();
        let path = dir.join("saved.db");
        snapshot::write(&RealDisk, &path, Seal::Sha256, |writer| {
            image.write(engine.as_ref(), writer)
        })
        .unwrap();
        path
    }

    fn remove_state(layout: &Layout) {
        let engine = layout.engine(0);
        // sled's threads let go of their file a little after the engine was dropped.
        std::fs::File::open(engine.join("db")).unwrap().lock().unwrap();
        SledEngines.discard(&engine).unwrap();
    }

    fn plainly(file: &Path) -> Restore {
        Restore {
            file: file.to_owned(),
            skip_hash_check: false,
            bump_revision: 0,
            mark_compacted: false,
        }
    }

    /// What a start finds.
    fn start(data_dir: &Path) -> anyhow::Result<Mvcc> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Ok(open::open(&disk, &SledEngines, &Layout::new(data_dir))?.state)
    }

    #[test]
    fn restored_members_share_a_new_cluster_id() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new] = [3, 4].map(|writes| {
            let place = dir.path().join(writes.to_string());
            std::fs::create_dir(&place).unwrap();
            saved(&place, writes)
        });
        let raised = Restore {
            bump_revision: 1_000,
            mark_compacted: true,
            ..plainly(&old)
        };
        let mut next = 0;
        let mut restored = |asked: &Restore| {
            next += 1;
            let data = dir.path().join(format!("data{next}"));
            restore(&config(&data), asked).unwrap();
            let disk: Arc<dyn Disk> = Arc::new(RealDisk);
            let opened = open::open(&disk, &SledEngines, &Layout::new(&data)).unwrap();
            opened.genesis.cluster_id
        };
        let config = config(dir.path());
        let first = restored(&plainly(&old));
        assert_eq!(first, restored(&plainly(&old)));
        let others = [
            cluster_id(&config.initial.members().unwrap().all, &config.initial.token, &[]),
            restored(&plainly(&new)),
            restored(&raised),
        ];
        assert!(!others.contains(&first), "{first:x} is in {others:x?}");
    }

    #[test]
    fn an_interrupted_restore_is_begun_again_and_a_member_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = saved(dir.path(), 3);
        let data = dir.path().join("data");
        let config = config(&data);
        restore(&config, &plainly(&file)).unwrap();
        let refused = || {
            let error = restore(&config, &plainly(&file)).unwrap_err().to_string();
            assert!(error.contains("already contains a member"), "{error}");
        };
        refused();
        let (layout, elsewhere) = (Layout::new(&data), dir.path().join("wal"));
        keelson_base::durable::rename_unsynced(&layout.wal, &elsewhere).unwrap();
        refused();
        keelson_base::durable::rename_unsynced(&elsewhere, &layout.wal).unwrap();
        // As it is left when it ends before the snapshot has its name, and with a state that is not there yet.
        let found = snapshot::list(&RealDisk, &layout.snap).unwrap();
        keelson_base::durable::rename_unsynced(&found[0].path, layout.snap.join("unfinished.tmp")).unwrap();
        remove_state(&layout);
        assert!(start(&data).is_err());
        restore(&config, &plainly(&file)).unwrap();
        assert_eq!(start(&data).unwrap().revision(), 4);
    }

    /// etcd drops a deletion when it compacts: no key tells of the last revisions then.
    #[test]
    fn a_store_whose_last_changes_are_compacted_keeps_its_revision() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("saved.db");
        let compacted = [&7u64.to_be_bytes()[..], b"_", &[0; 8]].concat();
        snapshot::write(&RealDisk, &file, Seal::Sha256, |writer| {
            writer.bucket(b"key")?;
            writer.bucket(b"meta")?;
            writer.put(b"finishedCompactRev", &compacted)
        })
        .unwrap();
        let data = dir.path().join("data");
        restore(&config(&data), &plainly(&file)).unwrap();
        let state = start(&data).unwrap();
        assert_eq!((state.revision(), state.compacted()), (7, 7));
    }

    #[test]
    fn a_raised_revision_is_where_history_begins() {
        let dir = tempfile::tempdir().unwrap();
        let file = saved(dir.path(), 3);
        let data = dir.path().join("data");
        for (bump_revision, mark_compacted) in [(1_000, false), (0, true)] {
            let asked = Restore {
                bump_revision,
                mark_compacted,
                ..plainly(&file)
            };
            let refused = restore(&config(&data), &asked).unwrap_err().to_string();
            assert!(refused.contains("must be used together"), "{refused}");
        }
        let asked = Restore {
            bump_revision: 1_000,
            mark_compacted: true,
            ..plainly(&file)
        };
        restore(&config(&data), &asked).unwrap();
        let state = start(&data).unwrap();
        assert_eq!(
            (state.revision(), state.compacted(), state.keys()),
            (1_004, 1_004, 1)
        );
        // The snapshot says the same, should the state have to be rebuilt.
        drop(state);
        remove_state(&Layout::new(&data));
        let state = start(&data).unwrap();
        assert_eq!(
            (state.revision(), state.compacted(), state.keys()),
            (1_004, 1_004, 1)
        );
    }
}
