//! Sends snapshots to peers in chunks on a separate stream, resuming interrupted transfers. `arrival` receives
//! them. A peer that cannot read a packed snapshot gets a plain copy.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keelson_store_disk::bbolt::Reader;
use keelson_store_disk::snapshot::Seal;
use keelson_store_disk::{DiskError, RealDisk, snapshot};
use keelson_store_mvcc::compression::Compression;
use keelson_store_mvcc::image::Source;
use keelson_store_raft::Message;
use tokio::io::AsyncWriteExt;

use super::Inner;
use super::frame::{self, Hello, Purpose, Welcome};
use crate::keeper::require_room;
use crate::limits::{HELLO_BYTES_MAX, SNAPSHOT_PIECE_BYTES};
use crate::member::Input;

/// Attempts to deliver one snapshot; each continues the one before.
const ATTEMPTS: u32 = 5;
/// Pause after the first that failed; after each further one it is twice as long.
const PAUSE: Duration = Duration::from_millis(200);

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Link(#[from] std::io::Error),
    /// It cannot be read, or was refused by who had all of it: the file itself may be at fault.
    #[error("{0}")]
    File(std::io::Error),
}

/// Delivers the snapshot a message stands for, and tells Raft whether it arrived.
pub(super) async fn send(inner: Arc<Inner>, urls: Vec<String>, message: Message) {
    let to = message.to;
    let metadata = message.get_snapshot().get_metadata();
    let path = snapshot::path(&inner.snapshots, metadata.term, metadata.index);
    let mut delivered = false;
    for attempt in 0..ATTEMPTS {
        let Err(failure) = deliver(&inner, &urls, &message, &path).await else {
            delivered = true;
            inner.shared.metrics.snapshots_sent.inc();
            break;
        };
        tracing::warn!(peer = format!("{to:x}"), attempt, error = %failure, "a snapshot was not delivered");
        if matches!(failure, Failure::File(_)) && !is_sound(path.clone()).await {
            // Raft would offer the same file for ever.
            let _ = inner.inputs.send(Input::SnapshotLost(metadata.index));
            break;
        }
        tokio::time::sleep(PAUSE * 2u32.pow(attempt)).await;
    }
    let _ = inner.inputs.send(Input::SnapshotSent(to, delivered));
}

/// Whether a file is what was written.
async fn is_sound(path: PathBuf) -> bool {
    let checked = tokio::task::spawn_blocking(move || snapshot::check(&RealDisk, &path));
    matches!(checked.await, Ok(Ok(true)))
}

/// Opens a snapshot in a form that the peer reads.
async fn open_for(inner: &Inner, peer: u64, path: &Path) -> Result<File, Failure> {
    let (file, path) = (File::open(path).map_err(Failure::File)?, path.to_owned());
    let (reader, setting) = blocking({
        let path = path.clone();
        move || {
            let reader = Reader::open(&RealDisk, &path)?;
            let setting = source(&reader).compression()?;
            Ok((reader, setting))
        }
    })
    .await?;
    if setting != Compression::On
        || inner
            .reads_compressed(peer)
            .await
            .map_err(std::io::Error::other)?
    {
        return Ok(file);
    }
    require_room(&RealDisk, &inner.snapshots, inner.shared.bytes_in_use())?;
    let number = inner.next_ask.fetch_add(1, Ordering::Relaxed);
    let copy = inner.snapshots.join(format!("peer-{number:016x}.db.tmp"));
    blocking(move || {
        snapshot::check_own(&RealDisk, &path)?;
        snapshot::write(&RealDisk, &copy, Seal::Crc32, |writer| {
            source(&reader).unpack(writer)
        })?;
        let opened = File::open(&copy).map_err(DiskError::io("open", &copy));
        // The open file keeps its content, and a start removes a leftover.
        let _ = std::fs::remove_file(&copy);
        opened
    })
    .await
}

fn source(reader: &Reader) -> Source<'_> {
    Source { reader, fresh: false }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, Failure> {
    let outcome = tokio::task::spawn_blocking(work)
        .await
        .map_err(std::io::Error::other)?;
    outcome.map_err(|error| Failure::File(std::io::Error::other(error)))
}

async fn deliver(inner: &Inner, urls: &[String], message: &Message, path: &Path) -> Result<(), Failure> {
    let mut file = open_for(inner, message.to, path).await?;
    let size = file.metadata()?.len();
    let hello = Hello {
        purpose: Purpose::Snapshot as i32,
        cluster_id: inner.identity.cluster_id,
        from: inner.identity.member_id,
        to: message.to,
        message: keelson_store_raft::encode(message).into(),
        size,
        ..Default::default()
    };
    let (mut stream, welcome) = inner.dialer.dial(urls, &hello).await?;
    let mut offset = welcome.offset.min(size);
    tracing::info!(
        peer = format!("{:x}", message.to),
        size,
        offset,
        "sending a snapshot"
    );
    file.seek(SeekFrom::Start(offset))?;
    while offset < size {
        let length = usize::try_from(size - offset)
            .unwrap_or(usize::MAX)
            .min(SNAPSHOT_PIECE_BYTES);
        let mut piece = vec![0; length];
        let read = tokio::task::spawn_blocking(move || file.read_exact(&mut piece).map(|()| (file, piece)));
        let read = read.await.map_err(std::io::Error::other)?;
        let (back, piece) = read.map_err(Failure::File)?;
        file = back;
        stream.write_all(&piece).await?;
        offset += length as u64;
    }
    stream.flush().await?;
    let done: Welcome = frame::read(&mut stream, HELLO_BYTES_MAX).await?;
    if done.refused.is_empty() {
        Ok(())
    } else {
        Err(Failure::File(std::io::Error::other(done.refused)))
    }
}
