//! Opens and verifies a data directory.
//!
//! The log and snapshots are authoritative. The engine's content is used if it verifies and the log continues from
//! it; otherwise it is rebuilt. Evidence of lost data (see `data_loss`), or a transient error such as too many open
//! files, fails the start and leaves the data as it is.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use keelson_store_disk::bbolt::Reader;
use keelson_store_disk::snapshot::SnapshotFile;
use keelson_store_disk::wal::{self, Wal};
use keelson_store_disk::{Disk, DiskError, Engine, snapshot};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::{self, Meta, ReadError};
use keelson_store_mvcc::image::Source;
use keelson_store_raft::{ConfState, Config, Entry, HardState, Node, SnapshotBase};

use super::wal_log::WalLog;
use super::{Fatal, Genesis, Keeper, Member, Settings, Shared, Transport, data_loss};

/// Where engines are.
pub trait Engines: Send + Sync {
    /// Opens or creates one.
    fn open(&self, path: &Path) -> Result<Arc<dyn Engine>, DiskError>;
    /// Removes one.
    fn discard(&self, path: &Path) -> Result<(), DiskError>;
    /// Names of those below a directory.
    fn list(&self, dir: &Path) -> Vec<String>;
}

/// The directories of a member.
#[derive(Debug, Clone)]
pub struct Layout {
    /// Log segments.
    pub wal: PathBuf,
    /// Snapshots.
    pub snap: PathBuf,
    /// Engines, one per generation; the newest counts.
    pub state: PathBuf,
}

impl Layout {
    /// Below etcd's `member` directory.
    pub fn new(data_dir: &Path) -> Self {
        let member = data_dir.join("member");
        Self {
            wal: member.join("wal"),
            snap: member.join("snap"),
            state: member.join("state"),
        }
    }

    /// Whether a member lives here.
    pub fn has_member(&self, disk: &dyn Disk) -> bool {
        disk.list(&self.wal)
            .is_ok_and(|names| names.iter().any(|name| name.ends_with(".wal")))
    }

    /// A file that is there while the engine is known to be damaged.
    pub(super) fn damaged(&self) -> PathBuf {
        self.state.with_extension("damaged")
    }

    /// Has the next `open` rebuild the applied state. The damaged one stays until it is certain that this can be done.
    pub fn distrust(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let path = self.damaged();
        disk.open(&path, true)
            .map(drop)
            .map_err(DiskError::io("create", &path))
    }

    /// The engine of a generation.
    pub fn engine(&self, generation: u64) -> PathBuf {
        self.state.join(format!("{generation:016x}"))
    }
}

/// Why a data directory is refused.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Fatal(#[from] Fatal),
    #[error(
        "{}: this member has been removed from its cluster; use --force-new-cluster on a remaining member",
        path.display()
    )]
    Removed { path: PathBuf },
    #[error("{} holds the log of another program or version: {what}", path.display())]
    Genesis { path: PathBuf, what: String },
    #[error(
        "{}: no intact snapshot reaches the log, which starts at entry {first}: run `kube-store restore` \
         again if it was interrupted, or restore the directory from a copy",
        path.display()
    )]
    Gap { path: PathBuf, first: u64 },
}

impl OpenError {
    /// Whether bytes on the disk are not what was written.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Disk(DiskError::Corrupt { .. })
                | Self::Read(ReadError::Disk(DiskError::Corrupt { .. }) | ReadError::Damaged { .. })
        )
    }
}

/// What was read; `None` if it is damaged.
pub(crate) fn unless_damaged<T>(read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(error) if error.is_damage() => {
            tracing::warn!(%error, "ignoring damaged data");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// A directory that was opened: everything a member is made from.
pub struct Opened {
    pub genesis: Genesis,
    pub wal: Wal,
    pub state: Mvcc,
    pub layout: Layout,
    /// Number of the engine in use.
    pub generation: u64,
    pub base: SnapshotBase,
}

/// Makes the directories and the log of a new member.
pub fn create(disk: &Arc<dyn Disk>, layout: &Layout, genesis: &Genesis) -> Result<(), DiskError> {
    let state = keelson_store_raft::encode(&genesis.hard_state());
    let encoded = prost::Message::encode_to_vec(genesis);
    for dir in [&layout.snap, &layout.state] {
        disk.create_dir(dir).map_err(DiskError::io("create", dir))?;
    }
    Wal::create(
        disk.clone(),
        &layout.wal,
        encoded.into(),
        state.into(),
        genesis.base().index,
    )?;
    for dir in [&layout.wal, &layout.snap, &layout.state] {
        let parent = dir.parent().unwrap_or(Path::new("."));
        disk.sync_dir(parent).map_err(DiskError::io("sync", parent))?;
    }
    Ok(())
}

/// Opens an existing member's directory.
pub fn open(disk: &Arc<dyn Disk>, engines: &dyn Engines, layout: &Layout) -> Result<Opened, OpenError> {
    let is_damaged = disk.open(&layout.damaged(), false).is_ok();
    // Neither needs the other before both are read.
    let (log, newest) = std::thread::scope(|scope| {
        let newest = scope.spawn(|| Newest::open(engines, layout, is_damaged));
        (wal::inspect(disk.as_ref(), &layout.wal), newest.join())
    });
    let log = log?;
    let newest = newest.unwrap_or_else(|_| Err(ReadError::damaged("the engine panicked").into()))?;
    let report = log.report();
    let genesis = data_loss::genesis_of(layout, &report)?;
    let applied = newest.state.as_ref().map_or(0, |state| state.applied().0);
    data_loss::check(disk.as_ref(), layout, &report, applied)?;
    for old in generations(engines, layout) {
        if old < newest.generation {
            engines.discard(&layout.engine(old))?;
        }
    }
    let recovered = log.recover(disk.clone())?;
    if recovered.cut_bytes > 0 {
        tracing::warn!(
            bytes = recovered.cut_bytes,
            "truncated an incomplete write at the end of the log"
        );
    }
    let mut wal = recovered.wal;
    let base = newest_base(disk.as_ref(), layout, &genesis, &mut wal)?;
    let (state, generation) = open_state(disk.as_ref(), engines, newest, layout, &genesis, &wal, base.index)?;
    let base = base_below(base, &state, &wal);
    Ok(Opened {
        genesis,
        wal,
        state,
        layout: layout.clone(),
        generation,
        base,
    })
}

impl Opened {
    /// The configuration as of the applied entry.
    pub fn conf_state(&self) -> ConfState {
        keelson_store_raft::decode(self.state.conf_state()).unwrap_or_default()
    }

    /// Puts a member together around shared state made by `Shared::new` from `self.state`.
    #[expect(
        clippy::too_many_arguments,
        reason = "the parts a member is made from; called in two places"
    )]
    pub fn into_member(
        settings: Settings,
        wal: Wal,
        base: SnapshotBase,
        layout: &Layout,
        shared: Arc<Shared>,
        transport: Box<dyn Transport>,
        keeper: Box<dyn Keeper>,
        disk: Arc<dyn Disk>,
        now_ms: u64,
    ) -> Result<Member, Fatal> {
        let (applied, conf_state) = {
            let state = shared.state.read();
            let conf_state: ConfState = keelson_store_raft::decode(state.conf_state()).unwrap_or_default();
            (state.applied().0, conf_state)
        };
        let mut hard_state: HardState =
            keelson_store_raft::decode(wal.state()).map_err(|error| Fatal::Command {
                index: 0,
                what: error.to_string(),
            })?;
        // The commit index is written with the next batch only; what is applied or in a snapshot was committed.
        hard_state.commit = hard_state.commit.max(applied).max(base.index);
        let config = Config {
            id: settings.id,
            election_ticks: settings.election_ticks,
            heartbeat_ticks: settings.heartbeat_ticks,
            pre_vote: settings.pre_vote,
            seed: settings.seed,
        };
        let node = Node::new(&config, WalLog { wal }, hard_state, applied, conf_state, base)?;
        Ok(Member::assemble(
            settings,
            node,
            shared,
            transport,
            keeper,
            disk,
            layout.snap.clone(),
            now_ms,
        ))
    }
}

/// The numbers of the engines, ascending.
pub(crate) fn generations(engines: &dyn Engines, layout: &Layout) -> Vec<u64> {
    let names = engines.list(&layout.state);
    let mut generations: Vec<u64> = names
        .iter()
        .filter_map(|name| u64::from_str_radix(name, 16).ok())
        .collect();
    generations.sort_unstable();
    generations
}

/// The newest engine.
struct Newest {
    generation: u64,
    /// `None` if it is damaged, or is known to be.
    state: Option<Mvcc>,
}

impl Newest {
    fn open(engines: &dyn Engines, layout: &Layout, is_damaged: bool) -> Result<Self, OpenError> {
        let generation = generations(engines, layout).pop().unwrap_or(0);
        if is_damaged {
            let state = None;
            return Ok(Self { generation, state });
        }
        let engine = engines.open(&layout.engine(generation));
        let state = unless_damaged(engine.map_err(ReadError::from).and_then(Mvcc::open))?;
        Ok(Self { generation, state })
    }
}

/// Takes the newest state if it can be trusted, or makes a new one. Beside a snapshot at `base`, Raft can no longer tell the
/// term before the log's first entry, so the state must hold that entry: an older one is rebuilt from the snapshot.
fn open_state(
    disk: &dyn Disk,
    engines: &dyn Engines,
    newest: Newest,
    layout: &Layout,
    genesis: &Genesis,
    wal: &Wal,
    base: u64,
) -> Result<(Mvcc, u64), OpenError> {
    let Newest { generation, state } = newest;
    if let Some(mut state) = state {
        let (applied, _) = state.applied();
        let born = genesis.base();
        let begins = !genesis.restored && wal.first_index() == born.index + 1;
        if applied == 0 && begins && base <= born.index {
            bootstrap(&mut state, genesis);
            return Ok((state, generation));
        }
        let reaches = applied >= wal.first_index() || (applied + 1 == wal.first_index() && base <= applied);
        if applied > 0 && reaches && applied <= wal.last_index() {
            return Ok((state, generation));
        }
        if applied > 0 || generation > 0 {
            tracing::warn!(
                applied,
                first = wal.first_index(),
                "the applied state is behind the log; rebuilding it"
            );
        }
    }
    let state = rebuild(disk, engines, layout, genesis, wal, generation + 1)?;
    // There is none as a rule.
    let _ = disk.remove(&layout.damaged());
    Ok((state, generation + 1))
}

/// Fills a new engine in the place of the last one, which is removed when there is what to fill it from.
fn rebuild(
    disk: &dyn Disk,
    engines: &dyn Engines,
    layout: &Layout,
    genesis: &Genesis,
    wal: &Wal,
    generation: u64,
) -> Result<Mvcc, OpenError> {
    for file in snapshot::list(disk, &layout.snap)? {
        if file.index + 1 < wal.first_index() {
            break;
        }
        // A damaged one the log could not be brought up to.
        if file.index > wal.last_index() {
            continue;
        }
        let whole = snapshot::check_own(disk, &file.path).map_err(ReadError::from);
        if unless_damaged(whole)?.is_none() {
            continue;
        }
        engines.discard(&layout.engine(generation - 1))?;
        let engine = layout.engine(generation);
        let loaded = fill(disk, engines, &engine, &file.path);
        if loaded.is_err() {
            // What was half filled is of no use, and a full disk's room is needed.
            engines.discard(&engine)?;
        }
        if let Some(state) = unless_damaged(loaded)? {
            tracing::info!(snapshot = %file.path.display(), "rebuilt the applied state from a snapshot");
            return Ok(state);
        }
    }
    if genesis.restored || wal.first_index() != genesis.base().index + 1 {
        return Err(OpenError::Gap {
            path: layout.wal.clone(),
            first: wal.first_index(),
        });
    }
    engines.discard(&layout.engine(generation - 1))?;
    let mut state = Mvcc::open(engines.open(&layout.engine(generation))?)?;
    bootstrap(&mut state, genesis);
    Ok(state)
}

/// Checks a snapshot file and fills a new engine from it.
pub fn load(disk: &dyn Disk, engines: &dyn Engines, engine: &Path, file: &Path) -> Result<Mvcc, ReadError> {
    snapshot::check_own(disk, file)?;
    fill(disk, engines, engine, file)
}

fn fill(disk: &dyn Disk, engines: &dyn Engines, engine: &Path, file: &Path) -> Result<Mvcc, ReadError> {
    let reader = Reader::open(disk, file)?;
    engines.discard(engine)?;
    let engine = engines.open(engine)?;
    let source = Source {
        reader: &reader,
        fresh: false,
    };
    backend::fill(engine.as_ref(), &source)?;
    Mvcc::open(engine)
}

/// Gives an empty state the initial members.
pub(crate) fn bootstrap(state: &mut Mvcc, genesis: &Genesis) {
    let base = genesis.base();
    if base.index > 0 {
        let conf_state = keelson_store_raft::encode(&base.conf_state);
        state.bootstrap(base.index, base.term, conf_state.into(), &genesis.members);
    }
}

/// The newest snapshot that can be read. One ahead of the log, or at odds with it, came from the leader just before a crash:
/// it holds only what the cluster has committed, so the log starts over behind it.
fn newest_base(
    disk: &dyn Disk,
    layout: &Layout,
    genesis: &Genesis,
    wal: &mut Wal,
) -> Result<SnapshotBase, OpenError> {
    // A process that was killed may have given a snapshot its name and not have waited for the disk. The log will be cut
    // for it.
    disk.sync_dir(&layout.snap)
        .map_err(DiskError::io("sync", &layout.snap))?;
    for file in snapshot::list(disk, &layout.snap)? {
        let meta = unless_damaged(own_meta(disk, &file.path))?.flatten();
        let Some(meta) =
            meta.filter(|meta| (meta.applied_index, meta.applied_term) == (file.index, file.term))
        else {
            continue;
        };
        if file.index > wal.last_index() || is_at_odds(wal, &file)? {
            let checked = snapshot::check_own(disk, &file.path).map_err(ReadError::from);
            if unless_damaged(checked)?.is_none() {
                continue;
            }
            wal.reset(hard_state_behind(wal, &file)?, file.index)?;
        }
        return Ok(SnapshotBase {
            index: meta.applied_index,
            term: meta.applied_term,
            conf_state: keelson_store_raft::decode(&meta.conf_state).unwrap_or_default(),
            has_file: true,
        });
    }
    Ok(genesis.base())
}

/// Whether the log has an entry of another term where a snapshot ends. Then that entry and what follows it were never
/// committed: this member wrote them as, or from, a leader whom no majority followed.
fn is_at_odds(wal: &Wal, file: &SnapshotFile) -> Result<bool, OpenError> {
    let index = file.index;
    if index < wal.first_index() || index > wal.last_index() {
        return Ok(false);
    }
    let read = wal.read(index, index + 1, 0)?;
    let entries = read
        .iter()
        .map(|(_, data)| keelson_store_raft::decode::<Entry>(data));
    let entries: Vec<Entry> = entries
        .collect::<Result<_, _>>()
        .map_err(|error| Fatal::Command {
            index,
            what: error.to_string(),
        })?;
    Ok(entries.iter().any(|entry| entry.term != file.term))
}

fn own_meta(disk: &dyn Disk, file: &Path) -> Result<Option<Meta>, ReadError> {
    let reader = Reader::open(disk, file)?;
    let source = Source {
        reader: &reader,
        fresh: false,
    };
    source.own_meta()
}

/// A state that ends where the log starts must replay all of it: the log then starts after that state, whatever snapshot
/// there is beside them (one that turned out to be damaged).
fn base_below(base: SnapshotBase, state: &Mvcc, wal: &Wal) -> SnapshotBase {
    let (index, term) = state.applied();
    if index == base.index || index + 1 != wal.first_index() {
        return base;
    }
    SnapshotBase {
        index,
        term,
        conf_state: keelson_store_raft::decode(state.conf_state()).unwrap_or_default(),
        has_file: false,
    }
}

fn hard_state_behind(wal: &Wal, file: &SnapshotFile) -> Result<Bytes, Fatal> {
    let mut state: HardState = keelson_store_raft::decode(wal.state()).map_err(|error| Fatal::Command {
        index: 0,
        what: error.to_string(),
    })?;
    if file.term > state.term {
        state.term = file.term;
        state.vote = 0;
    }
    state.commit = file.index;
    Ok(keelson_store_raft::encode(&state).into())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use keelson_store_disk::RealDisk;
    use keelson_store_disk::memory_engine::MemoryEngine;
    use keelson_store_disk::snapshot::Seal;
    use keelson_store_mvcc::backend::Backend;
    use keelson_store_mvcc::image::Snapshot;
    use parking_lot::Mutex;

    use super::*;

    /// A new engine in memory each time, the first time perhaps an error.
    #[derive(Default)]
    struct InMemory {
        /// Taken by the first `open`.
        refusal: Mutex<Option<DiskError>>,
        discarded: AtomicBool,
    }

    impl Engines for InMemory {
        fn open(&self, _: &Path) -> Result<Arc<dyn Engine>, DiskError> {
            match self.refusal.lock().take() {
                Some(error) => Err(error),
                None => Ok(Arc::new(MemoryEngine::default())),
            }
        }

        fn discard(&self, _: &Path) -> Result<(), DiskError> {
            self.discarded.store(true, Ordering::Relaxed);
            Ok(())
        }

        fn list(&self, _: &Path) -> Vec<String> {
            Vec::new()
        }
    }

    #[test]
    fn a_damaged_state_is_rebuilt_and_one_that_cannot_be_read_now_is_kept() {
        let path = Path::new("state");
        let denied = std::io::ErrorKind::PermissionDenied.into();
        for (error, rebuilt) in [
            (DiskError::corrupt(path, 0, "a flipped bit"), true),
            (DiskError::io("open", path)(denied), false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let layout = Layout::new(dir.path());
            let disk: Arc<dyn Disk> = Arc::new(RealDisk);
            create(&disk, &layout, &Genesis::default()).unwrap();
            let engines = InMemory {
                refusal: Mutex::new(Some(error)),
                ..Default::default()
            };
            let opened = open(&disk, &engines, &layout).is_ok();
            assert_eq!(
                (opened, engines.discarded.load(Ordering::Relaxed)),
                (rebuilt, rebuilt)
            );
        }
    }

    #[test]
    fn keeps_corrupt_state_until_it_is_rebuilt() {
        // Of a restored member the log does not tell everything, and here is no snapshot.
        for (restored, rebuilt) in [(false, true), (true, false)] {
            let dir = tempfile::tempdir().unwrap();
            let layout = Layout::new(dir.path());
            let disk: Arc<dyn Disk> = Arc::new(RealDisk);
            let genesis = Genesis {
                restored,
                ..Default::default()
            };
            create(&disk, &layout, &genesis).unwrap();
            layout.distrust(disk.as_ref()).unwrap();
            let engines = InMemory::default();
            let opened = open(&disk, &engines, &layout);
            assert_eq!(matches!(opened, Err(OpenError::Gap { .. })), !rebuilt);
            assert_eq!(engines.discarded.load(Ordering::Relaxed), rebuilt);
            assert_eq!(layout.damaged().exists(), !rebuilt);
        }
    }

    /// What is behind `index` was written by a leader that no majority followed, as is the entry at the snapshot's end.
    #[test]
    fn conflicting_log_restarts_after_the_leaders_snapshot() {
        const SNAPSHOT: u64 = 4;
        const LAST: u64 = 6;
        let genesis = Genesis {
            members: [1, 2, 3]
                .map(|id| keelson_proto::etcd::etcdserverpb::Member {
                    id,
                    ..Default::default()
                })
                .to_vec(),
            ..Default::default()
        };
        for (term, last) in [(1, LAST), (2, SNAPSHOT)] {
            let dir = tempfile::tempdir().unwrap();
            let layout = Layout::new(dir.path());
            let disk: Arc<dyn Disk> = Arc::new(RealDisk);
            create(&disk, &layout, &genesis).unwrap();
            let mut wal = wal::recover(disk.clone(), &layout.wal).unwrap().wal;
            let mut batch = wal::WalBatch::default();
            for index in 2..=LAST {
                let entry = Entry {
                    index,
                    term: 1,
                    ..Default::default()
                };
                batch.entry(index, keelson_store_raft::encoded_len(&entry), |buffer| {
                    keelson_store_raft::encode_to(&entry, buffer);
                });
            }
            wal.append(&batch).unwrap();
            drop(wal);
            let mut state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
            bootstrap(&mut state, &genesis);
            state.advance(SNAPSHOT, term);
            let mut backend = Backend::new(state.engine().clone()).unwrap();
            state.flush_all(&mut backend).unwrap();
            let image = Snapshot::take(state.engine().as_ref()).unwrap();
            let file = snapshot::path(&layout.snap, term, SNAPSHOT);
            snapshot::write(&RealDisk, &file, Seal::Crc32, |writer| {
                image.write(state.engine().as_ref(), writer)
            })
            .unwrap();
            let opened = open(&disk, &InMemory::default(), &layout).unwrap();
            assert_eq!((opened.base.index, opened.base.term), (SNAPSHOT, term));
            assert_eq!(opened.wal.last_index(), last, "the snapshot's term is {term}");
            assert_eq!(opened.state.applied(), (SNAPSHOT, term));
        }
    }

    #[test]
    fn a_snapshot_without_its_hash_is_not_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let file = snapshot::path(dir.path(), 1, 1);
        let engine = MemoryEngine::default();
        let image = Snapshot::take(&engine).unwrap();
        snapshot::write(&RealDisk, &file, Seal::Crc32, |writer| {
            image.write(&engine, writer)
        })
        .unwrap();
        let load = || load(&RealDisk, &InMemory::default(), dir.path(), &file).map(drop);
        assert!(load().is_ok());
        // What is left is a whole database.
        let open = std::fs::File::options().write(true).open(&file).unwrap();
        let length = open.metadata().unwrap().len();
        open.set_len(length - snapshot::SEAL_BYTES).unwrap();
        let refused = load().unwrap_err().to_string();
        assert!(refused.contains("checksum is missing"), "{refused}");
    }
}
