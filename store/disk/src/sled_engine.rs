//! The storage engine on sled 0.34, with workarounds for its limits.
//!
//! Long values are split into chunks, so that a leaf of 16 stays below 128 KiB (sled keeps larger pages in side files
//! that it never syncs). `flush` is followed by `fdatasync`, because sled only starts write-back. A panic while opening
//! counts as corruption. All keys are in one tree, so a batch is atomic. Corruption is returned as an error, and the
//! caller rebuilds the engine. After one failed write, such as on a full disk, sled fails all later ones; `is_writable`
//! reports this.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::{Batch, DiskError, Engine, Op};

/// Longest value stored in one piece: a leaf splits after 16 values and must stay below 128 KiB with one more.
const CHUNK_BYTES_MAX: usize = 7 << 10;
/// Memory sled may use for pages it has read.
const CACHE_BYTES: u64 = 48 << 20;
/// From this length on, new values want room to be made for them, when they are so many.
const LONG_BYTES: usize = 512;
const ROOM_KEYS: usize = 8;
/// First byte of a value stored in one piece.
const WHOLE: u8 = 0;
/// First byte of a value stored in chunks; the rest is the number of chunks, 4 bytes big-endian.
const CHUNKED: u8 = 1;
/// First byte of every chunk's key; other keys start with `DATA`.
const CHUNK: u8 = 1;
const DATA: u8 = 0;

/// sled behind `Engine`.
pub struct SledEngine {
    path: PathBuf,
    db: sled::Db,
    /// A write has failed.
    failed: AtomicBool,
}

impl SledEngine {
    /// Opens or creates the engine's directory.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        wait_for_release(path)?;
        let open = || {
            sled::Config::default()
                .path(path)
                .cache_capacity(CACHE_BYTES)
                .flush_every_ms(None)
                .open()
        };
        let fail = |what: String| DiskError::Engine {
            step: "open",
            path: path.to_owned(),
            what,
        };
        // sled asserts while it recovers; what it cannot read is refilled by our caller.
        let db = catch_unwind(AssertUnwindSafe(open))
            .map_err(|_| fail("it panicked while recovering".to_owned()))?
            .map_err(|error| failure("open", path, error))?;
        let engine = Self {
            path: path.to_owned(),
            db,
            failed: AtomicBool::new(false),
        };
        engine.sync_files()?;
        Ok(engine)
    }

    /// Removes the engine's directory: the state will be rebuilt.
    pub fn discard(path: &Path) -> Result<(), DiskError> {
        match std::fs::remove_dir_all(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(DiskError::io("remove", path)(error))
            }
            _ => Ok(()),
        }
    }

    fn failed(&self, step: &'static str) -> impl Fn(sled::Error) -> DiskError + '_ {
        move |error| failure(step, &self.path, error)
    }

    fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
    }

    fn sync_files(&self) -> Result<(), DiskError> {
        for name in ["conf", "db"] {
            let file = self.path.join(name);
            match File::open(&file) {
                Ok(open) => open.sync_data().map_err(DiskError::io("sync", &file))?,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(DiskError::io("open", &file)(error)),
            }
        }
        Ok(())
    }

    fn whole(&self, key: &[u8], stored: sled::IVec) -> Result<Bytes, DiskError> {
        match stored.first() {
            Some(&WHOLE) => Ok(Bytes::from_owner(stored).slice(1..)),
            Some(&CHUNKED) if stored.len() == 5 => {
                let chunks = u32::from_be_bytes([stored[1], stored[2], stored[3], stored[4]]);
                let mut value = Vec::new();
                for number in 0..chunks {
                    let chunk = self.db.get(chunk_key(key, number)).map_err(self.failed("read"))?;
                    value.extend_from_slice(&chunk.ok_or_else(|| self.damaged("a chunk is missing"))?);
                }
                Ok(value.into())
            }
            _ => Err(self.damaged("malformed value")),
        }
    }

    /// Stores nothing under new keys whose values are long. sled splits a leaf by writing all its values anew, and takes
    /// the changes of a batch in no order: most values of a large batch would be written several times. So leaves split
    /// before there is anything in them. A crash leaves keys with nothing, which are no keys (`is_room`).
    fn make_room(&self, mut keys: Vec<Vec<u8>>) -> sled::Result<()> {
        if keys.len() < ROOM_KEYS {
            return Ok(());
        }
        keys.sort_unstable();
        for key in keys {
            self.db.insert(key, &[])?;
        }
        Ok(())
    }

    fn damaged(&self, what: &str) -> DiskError {
        DiskError::Engine {
            step: "read",
            path: self.path.clone(),
            what: what.to_owned(),
        }
    }
}

impl Engine for SledEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, DiskError> {
        match self.db.get(data_key(key)).map_err(self.failed("read"))? {
            Some(stored) if !is_room(&stored) => self.whole(key, stored).map(Some),
            _ => Ok(None),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), DiskError> {
        for item in self.db.range(data_key(from)..data_key(to)) {
            let (key, stored) = item.map_err(self.failed("scan"))?;
            if is_room(&stored) {
                continue;
            }
            let key = &key[1..];
            if !visit(key, self.whole(key, stored)?) {
                break;
            }
        }
        Ok(())
    }

    fn apply(&self, batch: Batch) -> Result<(), DiskError> {
        let mut changes = sled::Batch::default();
        let mut long = Vec::new();
        for op in batch.ops {
            let (Op::Put(key, _) | Op::Delete(key)) = &op;
            let stored = self.db.get(data_key(key)).map_err(self.failed("read"))?;
            for number in 0..chunks_of(stored.as_deref()) {
                changes.remove(chunk_key(key, number));
            }
            match op {
                Op::Put(key, value) => put(&key, &value, &mut |key, value| {
                    if stored.is_none() && value.len() >= LONG_BYTES {
                        long.push(key.clone());
                    }
                    changes.insert(key, value);
                }),
                Op::Delete(key) => changes.remove(data_key(&key)),
            }
        }
        let applied = self.make_room(long).and_then(|()| self.db.apply_batch(changes));
        applied.map_err(self.failed("write")).inspect_err(|_| self.fail())
    }

    fn flush(&self) -> Result<(), DiskError> {
        let flushed = self.db.flush().map_err(self.failed("flush"));
        // What a failed sync was to write is not tried again by the next one.
        flushed
            .and_then(|_| self.sync_files())
            .inspect_err(|_| self.fail())
    }

    fn is_writable(&self) -> bool {
        !self.failed.load(Ordering::Relaxed)
    }

    fn size_on_disk(&self) -> u64 {
        self.db.size_on_disk().unwrap_or(0)
    }
}

/// Waits until an engine of this process that was dropped has let go of its file: sled's threads do so a little later,
/// and sled refuses a file that is locked. Other processes are kept away by the lock of the data directory (`crate::lock`).
fn wait_for_release(path: &Path) -> Result<(), DiskError> {
    let file = path.join("db");
    match File::open(&file) {
        Ok(open) => open.lock().map_err(DiskError::io("lock", &file)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::io("open", &file)(error)),
    }
}

/// sled's error as ours; what the system refuses must be told from damage. Of the latter sled tells some as an I/O error of
/// its own making, which has the kind `Other`: the system's have not.
fn failure(step: &'static str, path: &Path, error: sled::Error) -> DiskError {
    match error {
        sled::Error::Io(source) if source.kind() != std::io::ErrorKind::Other => DiskError::Io {
            step,
            path: path.to_owned(),
            source,
        },
        other => DiskError::Engine {
            step,
            path: path.to_owned(),
            what: other.to_string(),
        },
    }
}

/// Whether a key was made for a value that never came: every value has at least its form.
fn is_room(stored: &[u8]) -> bool {
    stored.is_empty()
}

/// How many chunks a stored value has.
fn chunks_of(stored: Option<&[u8]>) -> u32 {
    match stored {
        Some([CHUNKED, count @ ..]) => <[u8; 4]>::try_from(count).map_or(0, u32::from_be_bytes),
        _ => 0,
    }
}

/// The pairs a value is stored as.
fn put(key: &[u8], value: &[u8], insert: &mut dyn FnMut(Vec<u8>, Vec<u8>)) {
    if value.len() <= CHUNK_BYTES_MAX {
        let mut stored = Vec::with_capacity(value.len() + 1);
        stored.push(WHOLE);
        stored.extend_from_slice(value);
        insert(data_key(key), stored);
        return;
    }
    let mut count = 0u32;
    for chunk in value.chunks(CHUNK_BYTES_MAX) {
        insert(chunk_key(key, count), chunk.to_vec());
        count += 1;
    }
    let mut stored = vec![CHUNKED];
    stored.extend_from_slice(&count.to_be_bytes());
    insert(data_key(key), stored);
}

fn data_key(key: &[u8]) -> Vec<u8> {
    let mut full = Vec::with_capacity(key.len() + 1);
    full.push(DATA);
    full.extend_from_slice(key);
    full
}

fn chunk_key(key: &[u8], number: u32) -> Vec<u8> {
    let mut full = Vec::with_capacity(key.len() + 5);
    full.push(CHUNK);
    full.extend_from_slice(key);
    full.extend_from_slice(&number.to_be_bytes());
    full
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_engine::MemoryEngine;

    fn check(engine: &dyn Engine) {
        let mut batch = Batch::default();
        batch.put("a", "1");
        batch.put("b", vec![7u8; 300 << 10]);
        batch.put("c", "");
        engine.apply(batch).unwrap();
        assert_eq!(engine.get(b"a").unwrap().unwrap(), "1");
        assert_eq!(engine.get(b"b").unwrap().unwrap().len(), 300 << 10);
        let mut seen = Vec::new();
        engine
            .scan(b"a", b"z", &mut |key, value| {
                seen.push((key.to_vec(), value.len()));
                seen.len() < 3
            })
            .unwrap();
        assert_eq!(
            seen,
            [(b"a".to_vec(), 1), (b"b".to_vec(), 300 << 10), (b"c".to_vec(), 0)]
        );
        let mut batch = Batch::default();
        batch.delete("b");
        batch.put("a", "2");
        batch.delete("missing");
        engine.apply(batch).unwrap();
        assert_eq!(engine.get(b"b").unwrap(), None);
        assert_eq!(engine.get(b"a").unwrap().unwrap(), "2");
    }

    #[test]
    fn behaves_as_the_model_and_keeps_large_values_out_of_blobs() {
        check(&MemoryEngine::default());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let engine = SledEngine::open(&path).unwrap();
        check(&engine);
        engine.flush().unwrap();
        assert_eq!(std::fs::read_dir(path.join("blobs")).unwrap().count(), 0);
        let chunks: Vec<_> = engine.db.range([CHUNK]..).map(|item| item.unwrap().0).collect();
        assert!(
            chunks.is_empty(),
            "chunks of a deleted value are gone: {chunks:?}"
        );
        drop(engine);
        let engine = SledEngine::open(&path).unwrap();
        assert_eq!(engine.get(b"a").unwrap().unwrap(), "2");
    }

    #[test]
    fn ignores_keys_without_values() {
        let dir = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(&dir.path().join("state")).unwrap();
        let keys: Vec<_> = (0..100_u8).map(|key| vec![key]).collect();
        engine
            .make_room(keys.iter().map(|key| data_key(key)).collect())
            .unwrap();
        let count = || {
            let mut count = 0;
            let mut visit = |_: &[u8], value: Bytes| {
                count += 1;
                assert_eq!(value.len(), LONG_BYTES);
                true
            };
            engine.scan(&[0], &[255], &mut visit).unwrap();
            count
        };
        assert_eq!((engine.get(&[7]).unwrap(), count()), (None, 0));
        let mut batch = Batch::default();
        for key in &keys[..50] {
            batch.put(key.clone(), vec![1; LONG_BYTES]);
        }
        engine.apply(batch).unwrap();
        assert_eq!((engine.get(&[70]).unwrap(), count()), (None, 50));
    }

    #[test]
    fn system_errors_are_not_corruption() {
        let io =
            |error: std::io::Error| failure("open", Path::new("state"), sled::Error::Io(error)).is_damage();
        for refused in [libc::EMFILE, libc::EACCES, libc::ENOSPC, libc::EIO, libc::ENOMEM] {
            assert!(!io(std::io::Error::from_raw_os_error(refused)), "{refused}");
        }
        assert!(io(std::io::Error::other("encountered torn segment")));
        assert!(io(std::io::ErrorKind::UnexpectedEof.into()));
    }

    #[test]
    fn a_damaged_directory_is_an_error_and_can_be_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("conf"), b"not a configuration").unwrap();
        assert!(SledEngine::open(&path).is_err_and(|error| error.is_damage()));
        SledEngine::discard(&path).unwrap();
        assert!(SledEngine::open(&path).is_ok());
    }
}
