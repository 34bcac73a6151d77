//! Builds the newest state that a damaged data directory allows, reading its files only.
//!
//! The base is the applied state or a snapshot, whichever is intact and newer. The intact log entries that follow it
//! without a gap are replayed.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use keelson_store_disk::{Disk, DiskError, RealDisk, snapshot, wal};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::{Backend, ReadError};
use keelson_store_raft::{Entry, HardState};

use crate::id_file::IdFile;
use crate::member::Genesis;
use crate::member::force_new_cluster::replay_one;
use crate::member::open::{self, Engines, Layout, unless_damaged};
use crate::member::progress::Progress;
use crate::run::SledEngines;
use crate::verify::copy_dir;

/// The engine generations in the staging directory, by what fills them.
const FROM_STATE: u64 = 1;
const FROM_SNAPSHOT: u64 = 2;
const FROM_LOG: u64 = 3;

/// What was found.
pub(super) struct Intact {
    pub state: Mvcc,
    /// The base, for the report.
    pub source: String,
    pub cluster_id: Option<u64>,
    pub member_id: Option<u64>,
    /// The highest entry of which there is any evidence.
    pub last_known: u64,
    /// The highest term of which there is any evidence.
    pub term: u64,
    /// Other members had joined by an entry that is lost.
    pub had_peers_later: bool,
}

/// Reads `layout` and leaves one engine in `staged`.
pub(super) fn salvage(layout: &Layout, staged: &Layout, id_file: &IdFile) -> anyhow::Result<Intact> {
    for dir in [&staged.snap, &staged.state] {
        RealDisk.create_dir(dir).map_err(DiskError::io("create", dir))?;
    }
    let mut log = wal::salvage(&RealDisk, &layout.wal)?;
    let mut genesis: Option<Genesis> = log
        .genesis
        .take()
        .and_then(|bytes| prost::Message::decode(bytes).ok());
    let inside = Progress::read(&RealDisk, &Progress::path(layout))?;
    let ids = |progress: Progress| (progress.cluster_id, progress.member_id);
    let of_log = genesis
        .as_ref()
        .map(|genesis| (genesis.cluster_id, genesis.member_id));
    if inside
        .zip(of_log)
        .is_some_and(|(inside, of_log)| ids(inside) != of_log)
    {
        tracing::warn!("ignoring the log, which belongs to another member");
        (log, genesis) = (wal::Salvaged::default(), None);
    }
    let outside = id_file.progress()?;
    let identity = inside.map(ids).or(of_log).or(outside.map(ids));
    let base = newest_base(layout, staged, genesis.as_ref(), &log.entries)?;
    let (mut state, source) = base.context(
        "neither the applied state, nor a snapshot, nor the start of the log is intact. Restore a backup with \
         `kubeadm reset` and `kubeadm restore`, or a saved snapshot with `kube-store restore`",
    )?;
    replay(&mut state, &log.entries)?;
    let (applied, applied_term) = state.applied();
    let hard_state: Option<HardState> = log
        .state
        .and_then(|bytes| keelson_store_raft::decode(&bytes).ok());
    let records = inside.into_iter().chain(outside);
    let later = records
        .filter(|record| record.applied > applied)
        .max_by_key(|record| record.applied);
    let last_entry = log.entries.keys().next_back().copied().unwrap_or(0);
    Ok(Intact {
        state,
        source,
        cluster_id: identity.map(|(cluster_id, _)| cluster_id),
        member_id: identity.map(|(_, member_id)| member_id),
        last_known: later.map_or(applied, |record| record.applied).max(last_entry),
        term: hard_state.map_or(0, |state| state.term).max(applied_term),
        had_peers_later: later.is_some_and(|record| !record.sole_voter),
    })
}

/// The newest intact base, and its description.
fn newest_base(
    layout: &Layout,
    staged: &Layout,
    genesis: Option<&Genesis>,
    entries: &BTreeMap<u64, Bytes>,
) -> anyhow::Result<Option<(Mvcc, String)>> {
    let state = copy_state(layout, staged)?;
    let applied = state.as_ref().map_or(0, |state| state.applied().0);
    let snapshots = unless_damaged(snapshot::list(&RealDisk, &layout.snap).map_err(ReadError::from))?;
    for file in snapshots.iter().flatten().filter(|file| file.index > applied) {
        let loaded = open::load(&RealDisk, &SledEngines, &staged.engine(FROM_SNAPSHOT), &file.path);
        if let Some(loaded) = unless_damaged(loaded)? {
            drop(state);
            SledEngines.discard(&staged.engine(FROM_STATE))?;
            return Ok(Some((loaded, format!("the snapshot at entry {}", file.index))));
        }
    }
    SledEngines.discard(&staged.engine(FROM_SNAPSHOT))?;
    if let Some(state) = state {
        return Ok(Some((state, format!("the applied state at entry {applied}"))));
    }
    let starts_log = |genesis: &&Genesis| {
        !genesis.restored && !genesis.members.is_empty() && entries.contains_key(&(genesis.base().index + 1))
    };
    let Some(genesis) = genesis.filter(starts_log) else {
        return Ok(None);
    };
    let mut state = Mvcc::open(SledEngines.open(&staged.engine(FROM_LOG))?)?;
    open::bootstrap(&mut state, genesis);
    Ok(Some((state, "the bootstrap record".to_owned())))
}

/// A verified copy of the newest intact applied state. sled changes its files when it opens them.
fn copy_state(layout: &Layout, staged: &Layout) -> anyhow::Result<Option<Mvcc>> {
    let copy = staged.engine(FROM_STATE);
    for generation in open::generations(&SledEngines, layout).into_iter().rev() {
        copy_dir(&layout.engine(generation), &copy).context("cannot copy the applied state")?;
        let opened = SledEngines
            .open(&copy)
            .map_err(ReadError::from)
            .and_then(|engine| {
                let mut state = Mvcc::open(engine)?;
                state.check_records(usize::MAX)?;
                Ok(state)
            });
        if let Some(state) = unless_damaged(opened)?.filter(|state| state.applied().0 > 0) {
            return Ok(Some(state));
        }
        SledEngines.discard(&copy)?;
    }
    Ok(None)
}

/// Applies the entries that continue the state. Uncommitted ones count too: a client may have been answered for them.
fn replay(state: &mut Mvcc, entries: &BTreeMap<u64, Bytes>) -> anyhow::Result<()> {
    let mut backend = Backend::new(state.engine().clone())?;
    while let Some(data) = entries.get(&(state.applied().0 + 1)) {
        let entry: Entry = keelson_store_raft::decode(data).context("cannot decode a log entry")?;
        let (applied, term) = state.applied();
        // An entry of an older term was superseded by the snapshot.
        if entry.index != applied + 1 || entry.term < term {
            break;
        }
        replay_one(state, entry)?;
        if state.flush_is_due() {
            state.flush_all(&mut backend)?;
        }
    }
    Ok(())
}
