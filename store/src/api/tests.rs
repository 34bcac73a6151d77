//! Tests of requests while the log's or the storage engine's disk is slow.

use std::io;
use std::path::Path;

use keelson_store_disk::{Disk, DiskFile, RealDisk};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::Backend;
use keelson_store_raft::Message as RaftMessage;
use parking_lot::{Condvar, Mutex};

use super::*;
use crate::driver;
use crate::member::open::{self, Layout, Opened};
use crate::member::pulse::Watchdog;
use crate::member::{Genesis, Settings, Transport};
use crate::run::SledEngines;
use crate::watched_engine::WatchedEngine;

/// Longer than anything takes here.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Holds up whoever comes by while it is closed, though not for ever.
#[derive(Default)]
struct Gate {
    /// Whether it is closed, and how many wait.
    state: Mutex<(bool, usize)>,
    changed: Condvar,
}

impl Gate {
    fn pass(&self) {
        let mut state = self.state.lock();
        state.1 += 1;
        self.changed
            .wait_while_for(&mut state, |(closed, _)| *closed, TIMEOUT);
        state.1 -= 1;
    }

    fn close(&self, closed: bool) {
        self.state.lock().0 = closed;
        self.changed.notify_all();
    }

    /// Lets others run until somebody waits at the gate.
    async fn met(&self, meanwhile: impl Fn() -> bool) {
        while self.state.lock().1 == 0 {
            assert!(meanwhile(), "nobody was held up");
            tokio::task::yield_now().await;
        }
    }
}

/// A disk whose syncs pass a gate.
#[derive(Clone, Default)]
struct GatedDisk(Arc<Gate>);

struct GatedFile(Box<dyn DiskFile>, Arc<Gate>);

impl Disk for GatedDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn DiskFile>> {
        let file = RealDisk.open(path, create)?;
        Ok(Box::new(GatedFile(file, self.0.clone())))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        RealDisk.free_bytes(dir)
    }
}

impl DiskFile for GatedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(buf, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.pass();
        self.0.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.truncate(len)
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.0.reserve(len)
    }
}

/// The others of a member that has none.
struct Nobody;

impl Transport for Nobody {
    fn send(&self, _: Vec<RaftMessage>) {}
}

#[tonic::async_trait]
impl Leader for Nobody {
    async fn lease_renew(&self, _: u64, _: i64) -> Result<Option<i64>> {
        Err(ApiError::NoLeader)
    }

    async fn lease_remaining(&self, _: u64, _: i64) -> Result<Option<i64>> {
        Err(ApiError::NoLeader)
    }

    async fn progress(&self, _: u64) -> Result<Vec<(u64, u64, bool)>> {
        Err(ApiError::NoLeader)
    }

    async fn answers(&self, _: u64) -> bool {
        false
    }
}

/// Operations on what is in `shared`, and what the member's thread is asked by them.
fn api(shared: &Arc<Shared>, layout: &Layout) -> (Arc<Api>, mpsc::Receiver<Input>) {
    let (inputs, received) = mpsc::channel();
    let work = keeper::Work::new(shared.clone(), Arc::new(RealDisk), layout.clone()).unwrap();
    let keeper = keeper::spawn(work, Arc::new(SledEngines), 0, inputs.clone()).unwrap();
    let api = Api::new(
        shared.clone(),
        Options::default(),
        keeper,
        inputs,
        Box::new(Nobody),
        1,
    );
    (Arc::new(api), received)
}

/// The only member of its cluster, on a thread of its own.
fn start(dir: &Path, disk: &GatedDisk) -> Arc<Api> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let layout = Layout::new(dir);
    let genesis = Genesis {
        cluster_id: 1,
        member_id: 1,
        members: vec![pb::Member {
            id: 1,
            ..Default::default()
        }],
        ..Default::default()
    };
    open::create(&disk, &layout, &genesis).unwrap();
    let opened = open::open(&disk, &SledEngines, &layout).unwrap();
    let conf = opened.conf_state();
    let Opened { wal, state, base, .. } = opened;
    let shared = Arc::new(Shared::new(state, 1, 1, &conf));
    let (api, received) = api(&shared, &layout);
    let settings = Settings {
        id: 1,
        election_ticks: 10,
        heartbeat_ticks: 1,
        tick_ms: 10,
        pre_vote: true,
        seed: 1,
        snapshot_count: 10_000,
        catch_up_entries: 10,
        append_bytes: 1 << 20,
    };
    let keeper = Box::new(api.keeper.clone());
    let member = Opened::into_member(
        settings,
        wal,
        base,
        &layout,
        shared,
        Box::new(Nobody),
        keeper,
        disk,
        0,
    )
    .unwrap();
    std::thread::spawn(move || driver::run(member, &received, Duration::from_millis(10)));
    api
}

fn put(number: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: format!("{number:04}").into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn requests_end_while_the_members_thread_waits_for_its_disk() {
    const LOOKS: u32 = 3;
    let dir = tempfile::tempdir().unwrap();
    let disk = GatedDisk::default();
    let api = start(dir.path(), &disk);
    let mut leaders = api.shared.leader.subscribe();
    leaders.wait_for(|leader| *leader == 1).await.unwrap();
    let nobody = Caller::default();
    api.put(&nobody, put(0)).await.unwrap();
    disk.0.close(true);
    let writing = tokio::spawn({
        let api = api.clone();
        async move { api.put(&Caller::default(), put(1)).await }
    });
    disk.0.met(|| !writing.is_finished()).await;
    let mut watchdog = Watchdog::default();
    for _ in 0..LOOKS {
        api.shared.look_after(&mut watchdog, LOOKS);
        assert_eq!(api.shared.status().leader, 1, "it may take a while");
    }
    api.shared.look_after(&mut watchdog, LOOKS);
    assert_eq!(writing.await.unwrap(), Err(ApiError::Timeout));
    assert_eq!(api.shared.status().leader, 0);
    // Nothing is put into a queue that nobody empties.
    assert_eq!(api.put(&nobody, put(2)).await, Err(ApiError::NoLeader));
    assert_eq!(api.linearize().await, Err(ApiError::NoLeader));
    disk.0.close(false);
    leaders.wait_for(|leader| *leader == 1).await.unwrap();
    api.put(&nobody, put(3)).await.unwrap();
}

/// A state with more keys than are read at once, all of them in its engine and none in memory.
fn cold() -> (Arc<WatchedEngine>, Arc<Shared>) {
    let engine = Arc::new(WatchedEngine::default());
    let mut state = Mvcc::open(engine.clone()).unwrap();
    for number in 0..=RECORDS_READ_AT_ONCE {
        apply(&mut state, Op::Put(put(number)));
    }
    state
        .flush_all(&mut Backend::new(engine.clone()).unwrap())
        .unwrap();
    let state = Mvcc::open(engine.clone()).unwrap();
    (engine, Arc::new(Shared::new(state, 1, 1, &Default::default())))
}

fn apply(state: &mut Mvcc, op: Op) {
    let command = Command {
        op: Some(op),
        ..Default::default()
    };
    let index = state.applied().0 + 1;
    state.apply(index, 1, command).unwrap().unwrap();
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "0".into(),
        range_end: "1".into(),
        serializable: true,
        ..Default::default()
    }
}

/// The runtime of this test has one thread.
#[tokio::test]
async fn long_range_does_not_block_its_thread_on_disk_reads() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, shared) = cold();
    let (api, _received) = api(&shared, &Layout::new(dir.path()));
    let gate = Arc::new(Gate::default());
    gate.close(true);
    let passed = gate.clone();
    engine.before_reads(move || passed.pass());
    let reading = tokio::spawn(async move { api.find(&Caller::default(), everything()).await });
    gate.met(|| !reading.is_finished()).await;
    gate.close(false);
    let found = reading.await.unwrap().unwrap();
    assert_eq!(found.pairs.len(), RECORDS_READ_AT_ONCE + 1);
}

#[tokio::test]
async fn current_read_survives_a_concurrent_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, shared) = cold();
    let layout = Layout::new(dir.path());
    let (api, _received) = api(&shared, &layout);
    let (overtaken, others) = (AtomicU64::new(0), Arc::downgrade(&shared));
    engine.before_reads(move || {
        // The reads of the compaction itself come here too.
        if overtaken.fetch_add(1, Ordering::Relaxed) > 0 {
            return;
        }
        let shared = others.upgrade().unwrap();
        let mut state = shared.state.write();
        for number in 0..=RECORDS_READ_AT_ONCE {
            apply(&mut state, Op::Put(put(number)));
        }
        let revision = state.revision();
        let compaction = pb::CompactionRequest {
            revision,
            ..Default::default()
        };
        apply(&mut state, Op::Compact(compaction));
        drop(state);
        let mut work = keeper::Work::new(shared, Arc::new(RealDisk), layout.clone()).unwrap();
        while work.compact(true).unwrap() {}
    });
    let before = shared.state.read().revision();
    let found = api.find(&Caller::default(), everything()).await.unwrap();
    assert!(found.revision > before);
    let mut old = everything();
    old.revision = before;
    let refused = api.find(&Caller::default(), old).await;
    assert!(matches!(refused, Err(ApiError::Compacted)), "{refused:?}");
}

#[tokio::test]
async fn limits_the_bytes_of_pending_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (_, shared) = cold();
    let (api, _received) = api(&shared, &Layout::new(dir.path()));
    let large = pb::PutRequest {
        value: vec![0; (1 << 20) - 100].into(),
        ..put(0)
    };
    let nobody = Caller::default();
    let write = || Box::pin(api.propose(&nobody, Op::Put(large.clone())));
    let poll = |write: &mut _| futures::FutureExt::now_or_never(tokio::task::unconstrained(write));
    let mut pending = Vec::from_iter((0..256).map(|_| write()));
    assert!(pending.iter_mut().all(|write| poll(write).is_none()));
    assert!(matches!(
        poll(&mut write()),
        Some(Err(ApiError::RequestTooManyRequests))
    ));
    pending.pop();
    assert!(poll(&mut write()).is_none());
}
