//! `kube-store decompress`: rewrites a stopped member's files in the format of 0.2.0.
//!
//! Each step leaves a directory that this version opens, so an interrupted run is simply repeated.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use keelson_store_disk::lock::DirLock;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{Disk, RealDisk, wal};
use keelson_store_mvcc::compression::Compression;
use keelson_store_mvcc::image::Snapshot;
use keelson_store_raft::HardState;

use crate::from_etcd;
use crate::keeper::require_room;
use crate::member::data_loss;
use crate::member::open::{self, Layout};
use crate::run::{SledEngines, layout};

/// Rewrites snapshot, state and log without compression.
pub fn decompress(dir: &Path, wal_dir: Option<&Path>) -> anyhow::Result<()> {
    let layout = layout(dir, wal_dir);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    from_etcd::refuse(disk.as_ref(), dir, &layout)?;
    let _lock = DirLock::take(dir)?;
    ensure!(
        !data_loss::recovery_plan(dir).exists(),
        "a recovery was interrupted: run `kube-store recover {}` again",
        dir.display()
    );
    ensure!(
        layout.has_member(disk.as_ref()),
        "there is no log in {}: specify the data directory of a member, and --wal-dir if its log is elsewhere",
        layout.wal.display()
    );
    if write_plain_snapshot(&disk, &layout)? {
        layout.distrust(disk.as_ref())?;
        let rebuilt = open::open(&disk, &SledEngines, &layout).context("rebuild the state")?;
        rebuilt.state.engine().flush()?;
        wal::decompress(disk.as_ref(), &layout.wal)?;
    }
    println!("{} is not compressed", dir.display());
    Ok(())
}

/// Replaces the snapshots by one that is later than every compressed write, so that a replay of the log does not turn
/// compression on again. Returns false if the member has applied nothing.
fn write_plain_snapshot(disk: &Arc<dyn Disk>, layout: &Layout) -> anyhow::Result<bool> {
    let opened = open::open(disk, &SledEngines, layout)?;
    let (state, (index, term)) = (&opened.state, opened.state.applied());
    let setting = state.members().compression();
    // A state that lags may miss a change of the setting, and must not displace a newer snapshot.
    let committed = keelson_store_raft::decode::<HardState>(opened.wal.state())?.commit;
    let snapshots = snapshot::list(disk.as_ref(), &layout.snap)?;
    let is_current = index >= committed && snapshots.iter().all(|file| file.index <= index);
    ensure!(
        setting != Compression::On && is_current,
        "compression is on, or the member was not stopped cleanly: start it, run `kube-store compression \
         off`, stop it, and run this command again"
    );
    if index == 0 {
        return Ok(false);
    }
    // The snapshot, the state with sled's overhead, and the log.
    let needed = 3 * state.bytes_in_use() + opened.wal.plain_bytes() - opened.wal.bytes();
    require_room(disk.as_ref(), &layout.snap, needed)
        .with_context(|| format!("the plain data needs {} MiB of free space", needed >> 20))?;
    let engine = state.engine().as_ref();
    let image = Snapshot::take(engine)?;
    let path = snapshot::path(&layout.snap, term, index);
    snapshot::write(disk.as_ref(), &path, Seal::Crc32, |writer| {
        image.write(engine, writer)
    })?;
    snapshot::check_own(disk.as_ref(), &path)?;
    snapshot::purge(disk.as_ref(), &layout.snap)?;
    Ok(true)
}
