//! Background storage maintenance: flushes records, compacts, writes snapshots and finishes the startup
//! verification.
//!
//! It runs on one thread and holds the state lock only briefly. The simulation calls `Work` directly.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use keelson_store_disk::bbolt::Writer;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{Disk, DiskError};
use keelson_store_mvcc::backend::{Backend, ReadError};
use keelson_store_mvcc::check::Check;
use keelson_store_mvcc::compression::Compression;
use keelson_store_mvcc::image::Snapshot;
use keelson_store_raft::SnapshotBase;

use crate::abort_on_panic::AbortOnPanic;
use crate::limits::{CHECK_PAUSE_MS, CHECK_STEP_BYTES, COMPACT_STEPS, DISK_RESERVE_BYTES, DISK_RETRY_MS};
use crate::member::open::{Engines, Layout, load};
use crate::member::{Fatal, Input, Keeper, Loss, Shared};

/// Time a member serves before it may start over: where that does not help, as with a broken disk, it would do nothing
/// else.
const SERVED_LEAST: Duration = Duration::from_secs(10);

/// What the keeper does, one step at a time.
pub struct Work {
    shared: Arc<Shared>,
    backend: Backend,
    /// What is left of the check of all records; nothing when they were found to be what was written.
    unchecked: Option<Check>,
    /// Somebody has found damage, so the check does not wait.
    hurries: bool,
    disk: Arc<dyn Disk>,
    layout: Layout,
    started: Instant,
}

impl Work {
    /// Continues from what the state's engine holds.
    pub fn new(shared: Arc<Shared>, disk: Arc<dyn Disk>, layout: Layout) -> Result<Self, ReadError> {
        let (engine, unchecked) = {
            let mut state = shared.state.write();
            (state.engine().clone(), state.take_unchecked())
        };
        Ok(Self {
            backend: Backend::new(engine)?,
            unchecked,
            hurries: false,
            shared,
            disk,
            layout,
            started: Instant::now(),
        })
    }

    /// Writes what is due to the engine.
    pub fn flush(&mut self, force: bool) -> Result<(), ReadError> {
        loop {
            let Some(job) = self.shared.state.write().flush_job(force) else {
                return Ok(());
            };
            match self.backend.flush(&job) {
                Ok(blocks) => self.shared.state.write().flushed(&job, &blocks),
                Err(error) => {
                    self.shared.state.write().flush_failed(job);
                    return Err(error);
                }
            }
            if force {
                return Ok(());
            }
        }
    }

    /// Drops compacted records and rewrites sparse blocks; true while there is more to do.
    pub fn compact(&mut self, may_reclaim: bool) -> Result<bool, ReadError> {
        if self.shared.state.write().compact_step() {
            return Ok(true);
        }
        if !may_reclaim {
            // The end of the snapshot that is in the way wakes the keeper.
            return Ok(false);
        }
        if self.shared.state.read().compacted() > self.backend.meta().compacted {
            self.flush(true)?;
        }
        let job = {
            let state = self.shared.state.read();
            // Another compaction may have come meanwhile.
            if state.is_compacting() || state.compacted() > self.backend.meta().compacted {
                return Ok(true);
            }
            match state.reclaim_job() {
                Some(job) => job,
                None => {
                    let compacted = state.compacted();
                    drop(state);
                    let known = &self.shared.compacted;
                    known.send_if_modified(|known| std::mem::replace(known, compacted) != compacted);
                    return Ok(false);
                }
            }
        };
        // Without the lock, for the disk may take its time: only `compact_step` drops what the state holds.
        let shared = &self.shared;
        let holds = &mut |key: &[u8], revision| shared.state.read().holds(key, revision);
        let rewritten = self.backend.rewrite(&job, holds)?;
        // Under the lock, so that no reader finds a block missing that the state still names. It is a few pages, and
        // what they replace was just read: the engine need not wait for the disk.
        let mut state = self.shared.state.write();
        let blocks = self.backend.replace(rewritten)?;
        state.reclaimed(&job, &blocks);
        Ok(true)
    }

    /// Takes what a snapshot is made from.
    pub fn start_snapshot(&mut self) -> Result<SnapshotJob, ReadError> {
        self.flush(true)?;
        Ok(SnapshotJob {
            snapshot: Snapshot::take(self.backend.engine().as_ref())?,
            engine: self.backend.engine().clone(),
            shared: self.shared.clone(),
            disk: self.disk.clone(),
            dir: self.layout.snap.clone(),
            bytes: self.shared.state.read().bytes_in_use(),
        })
    }

    /// Goes on with the check of records.
    fn check(&mut self) -> Result<(), ReadError> {
        let Some(check) = &mut self.unchecked else {
            return Ok(());
        };
        match check.step(self.backend.engine().as_ref(), CHECK_STEP_BYTES) {
            Ok(false) => return Ok(()),
            Ok(true) => tracing::info!("checked all records of the applied state"),
            Err(error) if error.is_damage() => self.shared.found_damage(&error),
            Err(error) => return Err(error),
        }
        (self.unchecked, self.hurries) = (None, false);
        Ok(())
    }

    /// Begins the check anew, unless that was done already.
    fn check_all(&mut self) {
        if !std::mem::replace(&mut self.hurries, true) {
            self.unchecked = Some(Check::default());
        }
    }

    /// When the check goes on, if nothing else is asked; `None` when it is over.
    fn check_pause(&self) -> Option<Duration> {
        let pause_ms = if self.hurries { 0 } else { CHECK_PAUSE_MS };
        self.unchecked.as_ref().map(|_| Duration::from_millis(pause_ms))
    }

    /// What follows from an engine that cannot be read or written: it is tried again, or the member must open it anew.
    /// That needs room on the disk.
    fn heed(&self, error: &ReadError) {
        if self.backend.engine().is_writable() && error.is_damage() {
            self.shared.found_damage(error);
            return;
        }
        tracing::error!(%error, "storage engine I/O failed");
        if self.backend.engine().is_writable() || self.started.elapsed() < SERVED_LEAST {
            return;
        }
        let free = self.disk.free_bytes(&self.layout.state);
        if free.is_ok_and(|free| free >= DISK_RESERVE_BYTES) {
            self.shared.engine_lost.send_replace(Some(Loss::Closed));
        }
    }

    /// Flushes everything, also to the disk.
    pub fn finish(&mut self) -> Result<(), ReadError> {
        self.flush(true)?;
        self.backend.sync()
    }
}

/// A snapshot being written, while the state goes on.
pub struct SnapshotJob {
    snapshot: Snapshot,
    engine: Arc<dyn keelson_store_disk::Engine>,
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// What the file will have without compression, about.
    bytes: u64,
}

impl SnapshotJob {
    /// Writes the file under its final name.
    pub fn write(&self) -> Result<SnapshotBase, ReadError> {
        let meta = &self.snapshot.meta;
        let path = snapshot::path(&self.dir, meta.applied_term, meta.applied_index);
        let bytes = match self.snapshot.compression() {
            Compression::On => self.bytes.min(self.engine.size_on_disk()),
            _ => self.bytes,
        };
        self.write_file(&path, Seal::Crc32, bytes, |writer| {
            self.snapshot.write_local(self.engine.as_ref(), writer)
        })?;
        Ok(SnapshotBase {
            index: meta.applied_index,
            term: meta.applied_term,
            conf_state: keelson_store_raft::decode(&meta.conf_state).unwrap_or_default(),
            has_file: true,
        })
    }

    /// Writes the file elsewhere, in etcd's format.
    pub fn write_to(&self, path: &Path, seal: Seal) -> Result<u64, ReadError> {
        self.write_file(path, seal, self.bytes, |writer| {
            self.snapshot.write(self.engine.as_ref(), writer)
        })
    }

    fn write_file(
        &self,
        path: &Path,
        seal: Seal,
        bytes: u64,
        fill: impl FnOnce(&mut Writer) -> Result<(), DiskError>,
    ) -> Result<u64, ReadError> {
        require_room(self.disk.as_ref(), &self.dir, bytes).map_err(DiskError::io("write", path))?;
        let written = snapshot::write(self.disk.as_ref(), path, seal, fill);
        if let Err(error @ DiskError::Engine { .. }) = &written
            && self.engine.is_writable()
            && Arc::ptr_eq(&self.engine, self.shared.state.read().engine())
        {
            self.shared.found_damage(error);
        }
        Ok(written?)
    }
}

/// A file that cannot fit would fill the disk before that is noticed, and take the room of log and state meanwhile.
pub(crate) fn require_room(disk: &dyn Disk, dir: &Path, bytes: u64) -> std::io::Result<()> {
    match disk.free_bytes(dir) {
        Ok(free) if free < bytes + DISK_RESERVE_BYTES => Err(std::io::ErrorKind::StorageFull.into()),
        _ => Ok(()),
    }
}

enum Order {
    Wake,
    /// To go on with the check of records.
    Check,
    /// To look at all records now.
    CheckAll,
    /// Told whether the engine has caught up.
    Wait(mpsc::Sender<bool>),
    Snapshot,
    SnapshotEnded,
    /// A client's snapshot; it tells when it is dropped.
    Export(tokio::sync::oneshot::Sender<Result<Export, String>>),
    Restore(SnapshotBase, mpsc::Sender<Result<(), Fatal>>),
    Finish(mpsc::Sender<()>),
}

/// The keeper's thread, as others see it; clones share it.
#[derive(Clone)]
pub struct Handle {
    orders: mpsc::Sender<Order>,
}

/// Starts the keeper's thread.
pub fn spawn(
    mut work: Work,
    engines: Arc<dyn Engines>,
    mut generation: u64,
    inputs: mpsc::Sender<Input>,
) -> std::io::Result<Handle> {
    let (orders, received) = mpsc::channel();
    let back = orders.clone();
    let run = move || {
        let _guard = AbortOnPanic("keeper");
        // Snapshots being written: blocks must not be rewritten meanwhile.
        let mut snapshots = 0u32;
        let mut busy = false;
        // Whoever asks for something does not wait for what can wait: a large compaction takes long.
        while let Some(order) = next_order(&received, busy, work.check_pause()) {
            match order {
                Order::Check => {
                    if let Err(error) = work.check() {
                        failed(&work, &error);
                    }
                }
                Order::CheckAll => work.check_all(),
                Order::Wake => busy = keep(&mut work, snapshots == 0),
                Order::Wait(done) => {
                    let flushed = flush(&mut work);
                    busy = flushed.is_ok();
                    // The member waits for the outcome, not for the pause after a failure.
                    let _ = done.send(busy);
                    if let Err(error) = flushed {
                        failed(&work, &error);
                    }
                }
                Order::Snapshot => {
                    snapshots += 1;
                    write_snapshot(&mut work, &inputs, &back);
                }
                Order::Export(answer) => {
                    let job = work.start_snapshot().inspect_err(|error| work.heed(error));
                    let keeper = Handle { orders: back.clone() };
                    let export = job.map(|mut job| {
                        job.snapshot.unset_compression();
                        Export { job, keeper }
                    });
                    snapshots += u32::from(export.is_ok());
                    // Whoever asked may have gone, or go before it looks: then it is dropped.
                    let _ = answer.send(export.map_err(|error| error.to_string()));
                }
                Order::SnapshotEnded => {
                    snapshots -= 1;
                    busy = true;
                }
                Order::Restore(base, done) => {
                    let outcome = restore(&mut work, engines.as_ref(), generation + 1, &base);
                    generation += u64::from(outcome.is_ok());
                    // The new state may be in the middle of a compaction.
                    busy = true;
                    let _ = done.send(outcome);
                }
                Order::Finish(done) => {
                    if let Err(error) = work.finish() {
                        tracing::warn!(%error, "the applied state was not written; the next start replays the log");
                    }
                    let _ = done.send(());
                }
            }
        }
    };
    std::thread::Builder::new().name("keeper".to_owned()).spawn(run)?;
    Ok(Handle { orders })
}

/// What is asked next; if nothing is, the next part of the work that is left.
fn next_order(orders: &mpsc::Receiver<Order>, busy: bool, check_pause: Option<Duration>) -> Option<Order> {
    if busy {
        return match orders.try_recv() {
            Err(mpsc::TryRecvError::Empty) => Some(Order::Wake),
            asked => asked.ok(),
        };
    }
    let Some(pause) = check_pause else {
        return orders.recv().ok();
    };
    match orders.recv_timeout(pause) {
        Err(mpsc::RecvTimeoutError::Timeout) => Some(Order::Check),
        asked => asked.ok(),
    }
}

/// Writes what is due and goes on with a compaction; true while there is more to do.
fn keep(work: &mut Work, may_reclaim: bool) -> bool {
    if let Err(error) = flush(work) {
        failed(work, &error);
        return false;
    }
    for _ in 0..COMPACT_STEPS {
        match work.compact(may_reclaim) {
            Ok(true) => {}
            Ok(false) => return false,
            Err(error) => {
                failed(work, &error);
                return false;
            }
        }
    }
    true
}

/// Writes what is due.
fn flush(work: &mut Work) -> Result<(), ReadError> {
    let started = Instant::now();
    work.flush(false)?;
    let took = started.elapsed().as_secs_f64();
    work.shared.metrics.backend_commit.observe(took);
    Ok(())
}

/// Records stay in memory and in the log; the next wake tries again, and when it is too much the member applies no more.
fn failed(work: &Work, error: &ReadError) {
    work.heed(error);
    std::thread::sleep(Duration::from_millis(DISK_RETRY_MS));
}

fn write_snapshot(work: &mut Work, inputs: &mpsc::Sender<Input>, back: &mpsc::Sender<Order>) {
    let job = work.start_snapshot().inspect_err(|error| work.heed(error));
    let (inputs, back) = (inputs.clone(), back.clone());
    let end = move |outcome| {
        let _ = inputs.send(Input::SnapshotDone(outcome));
        let _ = back.send(Order::SnapshotEnded);
    };
    let ended = end.clone();
    let run = move || {
        let _guard = AbortOnPanic("snapshot");
        let outcome = job.and_then(|job| job.write()).map_err(|error| error.to_string());
        ended(outcome);
    };
    if let Err(error) = std::thread::Builder::new().name("snapshot".to_owned()).spawn(run) {
        end(Err(format!("cannot start a thread: {error}")));
    }
}

fn restore(
    work: &mut Work,
    engines: &dyn Engines,
    generation: u64,
    base: &SnapshotBase,
) -> Result<(), Fatal> {
    let file = snapshot::path(&work.layout.snap, base.term, base.index);
    let path = work.layout.engine(generation);
    let new = match load(work.disk.as_ref(), engines, &path, &file) {
        Ok(new) => new,
        Err(error) => {
            // A full disk's room is needed; and what was half filled is of no use.
            engines.discard(&path)?;
            return Err(error.into());
        }
    };
    let backend = Backend::new(new.engine().clone())?;
    let mut state = work.shared.state.write();
    state.hub.dismiss();
    *state = new;
    (work.unchecked, work.hurries) = (state.take_unchecked(), false);
    let members = state.members().list();
    let conf = keelson_store_raft::decode(state.conf_state()).unwrap_or_default();
    work.shared.set_conf(&conf, work.shared.member_id);
    drop(state);
    work.shared.members.send_replace(members);
    work.shared.applied.send_replace(base.index);
    work.backend = backend;
    let old = work.layout.engine(generation - 1);
    // A reader may still hold the old engine; a leftover directory is removed by the next start.
    if let Err(error) = engines.discard(&old) {
        tracing::debug!(%error, "cannot remove the old state yet");
    }
    Ok(())
}

impl Handle {
    fn order(&self, order: Order) {
        // The thread ends only with the process.
        let _ = self.orders.send(order);
    }

    /// Has all records looked at, because a reader has found damage.
    pub fn check(&self) {
        self.order(Order::CheckAll);
    }

    /// A snapshot for a client.
    pub async fn export(&self) -> Result<Export, String> {
        let (answer, answered) = tokio::sync::oneshot::channel();
        self.order(Order::Export(answer));
        answered.await.map_err(|_| "the member is stopping".to_owned())?
    }

    /// Writes everything and returns when it is done.
    pub fn finish(&self) {
        let (done, finished) = mpsc::channel();
        self.order(Order::Finish(done));
        let _ = finished.recv();
    }
}

/// A client's snapshot; blocks are not rewritten until it is dropped.
pub struct Export {
    pub job: SnapshotJob,
    keeper: Handle,
}

impl Drop for Export {
    fn drop(&mut self) {
        self.keeper.order(Order::SnapshotEnded);
    }
}

impl Keeper for Handle {
    fn wake(&self) {
        self.order(Order::Wake);
    }

    fn wait(&self) -> bool {
        let (done, caught_up) = mpsc::channel();
        self.order(Order::Wait(done));
        caught_up.recv().unwrap_or(false)
    }

    fn snapshot(&self) {
        self.order(Order::Snapshot);
    }

    fn restore(&self, base: &SnapshotBase) -> Result<(), Fatal> {
        let (done, finished) = mpsc::channel();
        self.order(Order::Restore(base.clone(), done));
        finished.recv().unwrap_or_else(|_| {
            Err(Fatal::Read(ReadError::damaged(
                "the storage maintenance thread has stopped",
            )))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command as Process;

    use keelson_proto::etcd::etcdserverpb as pb;
    use keelson_store_disk::RealDisk;
    use keelson_store_mvcc::Mvcc;
    use keelson_store_mvcc::command::{Command, Op};

    use super::*;
    use crate::run::SledEngines;
    use crate::watched_engine::WatchedEngine;

    /// A new state in a new engine.
    fn watched() -> (Arc<WatchedEngine>, Arc<Shared>) {
        let engine = Arc::new(WatchedEngine::default());
        let state = Mvcc::open(engine.clone()).unwrap();
        (engine, Arc::new(Shared::new(state, 1, 1, &Default::default())))
    }

    /// The test starts itself once for each thread: that ends by the panic, or well.
    #[test]
    fn background_thread_panic_aborts_the_process() {
        const PANICS: &str = "KEELSON_THREAD_THAT_PANICS";
        const SIGABRT: i32 = 6;
        let Ok(panics) = std::env::var(PANICS) else {
            for thread in ["keeper", "snapshot"] {
                let mut again = Process::new(std::env::current_exe().unwrap());
                again.args([
                    "--exact",
                    "keeper::tests::background_thread_panic_aborts_the_process",
                ]);
                let ended = again.env(PANICS, thread).output().unwrap();
                assert_eq!(ended.status.signal(), Some(SIGABRT), "{thread}: {ended:?}");
            }
            return;
        };
        let (engine, shared) = watched();
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(&layout.snap).unwrap();
        let work = Work::new(shared, Arc::new(RealDisk), layout).unwrap();
        engine.before_reads(move || {
            assert_ne!(std::thread::current().name(), Some(&*panics), "on purpose");
        });
        let (inputs, received) = mpsc::channel();
        let keeper = spawn(work, Arc::new(SledEngines), 0, inputs).unwrap();
        keeper.snapshot();
        let _ = received.recv_timeout(Duration::from_secs(30));
    }

    #[test]
    fn a_compaction_is_over_when_its_records_are_gone_from_the_disk() {
        const PUTS: u64 = 100;
        let (engine, shared) = watched();
        let dir = tempfile::tempdir().unwrap();
        let mut work = Work::new(shared.clone(), Arc::new(RealDisk), Layout::new(dir.path())).unwrap();
        let apply = |index, op| {
            let op = Some(op);
            let command = Command {
                op,
                ..Default::default()
            };
            shared.state.write().apply(index, 1, command).unwrap().unwrap();
        };
        for index in 1..=PUTS {
            apply(
                index,
                Op::Put(pb::PutRequest {
                    key: "a".into(),
                    ..Default::default()
                }),
            );
        }
        work.flush(true).unwrap();
        let mut keep = |may_reclaim| {
            while work.compact(may_reclaim).unwrap() {}
            *shared.compacted.borrow()
        };
        assert_eq!(keep(true), 0, "the keeper is woken for much else");
        let revision = shared.state.read().revision();
        apply(
            PUTS + 1,
            Op::Compact(pb::CompactionRequest {
                revision,
                physical: true,
            }),
        );
        let others = Arc::downgrade(&shared);
        engine.before_reads(move || {
            let others = others.upgrade().unwrap();
            assert!(
                others.state.try_read().is_some(),
                "others wait while the disk is read"
            );
        });
        assert_eq!(keep(false), 0, "a snapshot needs them");
        assert_eq!(keep(true), revision);
    }
}
