//! Receives snapshots from peers in chunks, resuming interrupted transfers.
//!
//! A file gets its final name once it is complete and verified; only then does Raft see the message. A newer
//! transfer cancels the running one, so the disk holds at most one partial file, and none when it is full.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keelson_store_disk::{Disk, RealDisk, snapshot};
use keelson_store_raft::Message;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::Inner;
use super::client::Stream;
use super::frame::{self, Hello, Welcome};
use crate::limits::{DISK_RESERVE_BYTES, SNAPSHOT_PIECE_BYTES};
use crate::member::Input;

/// Whose snapshot is taken.
#[derive(Default)]
pub struct Arrivals {
    last: Mutex<Last>,
    /// Held by whoever writes a part: a write goes on for a moment after its transfer was ended.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The transfer that began last.
#[derive(Default)]
struct Last {
    /// Of the leader that sends it.
    term: u64,
    /// Ends it when it is dropped.
    _end: Option<oneshot::Sender<()>>,
}

impl Arrivals {
    /// Begins a transfer and ends the one before; it is to end itself when what it is given resolves. `None` when a later
    /// leader has sent one.
    fn begin(&self, term: u64) -> Option<oneshot::Receiver<()>> {
        let mut last = self.last.lock();
        if term < last.term {
            return None;
        }
        let (end, ended) = oneshot::channel();
        *last = Last {
            term,
            _end: Some(end),
        };
        Some(ended)
    }
}

/// What is here of a snapshot.
struct Part {
    path: PathBuf,
    file: File,
    bytes: u64,
    _turn: OwnedMutexGuard<()>,
}

impl Part {
    /// Goes on with what is here of a snapshot that will have so many bytes, if there is room for the rest.
    fn open(path: PathBuf, size: u64, turn: OwnedMutexGuard<()>) -> std::io::Result<Self> {
        let dir = path.parent().unwrap_or(Path::new("."));
        for name in RealDisk.list(dir)? {
            let other = dir.join(name);
            if other.extension() == path.extension() && other != path {
                // A newer snapshot of this member's own may have removed it by now.
                let _ = std::fs::remove_file(other);
            }
        }
        let file = File::options().create(true).append(true).open(&path)?;
        let bytes = file.metadata()?.len().min(size);
        let (left, free) = (size - bytes, RealDisk.free_bytes(dir)?);
        if free < left.saturating_add(DISK_RESERVE_BYTES) {
            std::fs::remove_file(&path)?;
            let what = format!("not enough disk space for the snapshot: {left} bytes needed, {free} free");
            return Err(std::io::Error::new(std::io::ErrorKind::StorageFull, what));
        }
        Ok(Self {
            path,
            file,
            bytes,
            _turn: turn,
        })
    }

    fn append(mut self, piece: &[u8]) -> std::io::Result<Self> {
        let written = self.file.write_all(piece);
        self.bytes += piece.len() as u64;
        self.unless_failed(written)
    }

    /// Checks the whole file and gives it its final name.
    fn finish(self, path: &Path) -> std::io::Result<()> {
        let synced = self.file.sync_all();
        let part = self.unless_failed(synced)?;
        let checked = snapshot::check_own(&RealDisk, &part.path)
            .map_err(|error| std::io::Error::other(format!("the snapshot arrived damaged: {error}")));
        let part = part.unless_failed(checked)?;
        snapshot::install(&RealDisk, &part.path, path).map_err(std::io::Error::other)
    }

    /// A part that cannot be gone on with only takes room, which may be what is missing.
    fn unless_failed(self, outcome: std::io::Result<()>) -> std::io::Result<Self> {
        if outcome.is_err() {
            let _ = std::fs::remove_file(&self.path);
        }
        outcome.map(|()| self)
    }
}

/// Takes a snapshot.
pub(super) async fn receive(
    mut stream: Box<dyn Stream>,
    inner: &Inner,
    hello: &Hello,
    mut welcome: Welcome,
) -> std::io::Result<()> {
    let message: Message = keelson_store_raft::decode(&hello.message).map_err(std::io::Error::other)?;
    let metadata = message.get_snapshot().get_metadata();
    let path = snapshot::path(&inner.snapshots, metadata.term, metadata.index);
    let Some(ended) = inner.arrivals.begin(message.term) else {
        welcome.refused = "superseded by a snapshot from a newer leader".to_owned();
        return frame::write(&mut stream, &welcome).await;
    };
    let part = tokio::select! {
        part = take(&mut stream, inner, snapshot::part(&path), hello.size, &mut welcome) => part?,
        _ = ended => return Err(std::io::Error::other("superseded by another snapshot transfer")),
    };
    let finished = tokio::task::spawn_blocking(move || part.finish(&path));
    let outcome = finished.await.map_err(std::io::Error::other)?;
    if let Err(error) = &outcome {
        welcome.refused = error.to_string();
    } else {
        let _ = inner.inputs.send(Input::Message(Box::new(message)));
    }
    frame::write(&mut stream, &welcome).await?;
    outcome
}

/// Says what is here, and takes the rest.
async fn take(
    stream: &mut Box<dyn Stream>,
    inner: &Inner,
    path: PathBuf,
    size: u64,
    welcome: &mut Welcome,
) -> std::io::Result<Part> {
    let turn = inner.arrivals.turn.clone().lock_owned().await;
    let mut part = match Part::open(path, size, turn) {
        Ok(part) => part,
        Err(error) => {
            tracing::error!(%error, "cannot receive the leader's snapshot; this member lags until a retry succeeds");
            welcome.refused = error.to_string();
            frame::write(stream, welcome).await?;
            return Err(error);
        }
    };
    welcome.offset = part.bytes;
    frame::write(stream, welcome).await?;
    while part.bytes < size {
        let length = usize::try_from(size - part.bytes)
            .unwrap_or(usize::MAX)
            .min(SNAPSHOT_PIECE_BYTES);
        let mut piece = vec![0; length];
        stream.read_exact(&mut piece).await?;
        part = tokio::task::spawn_blocking(move || part.append(&piece))
            .await
            .map_err(std::io::Error::other)??;
    }
    Ok(part)
}
