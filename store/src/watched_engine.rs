//! For tests: an in-memory engine that runs a hook before each read.

use std::sync::OnceLock;

use bytes::Bytes;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_disk::{Batch, DiskError, Engine};

/// The engine; it does nothing more than others before it is told what.
#[derive(Default)]
pub struct WatchedEngine {
    engine: MemoryEngine,
    before_reads: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl WatchedEngine {
    /// Does this before each read from now on.
    pub fn before_reads(&self, act: impl Fn() + Send + Sync + 'static) {
        assert!(self.before_reads.set(Box::new(act)).is_ok(), "told before");
    }

    fn read(&self) -> &MemoryEngine {
        if let Some(act) = self.before_reads.get() {
            act();
        }
        &self.engine
    }
}

impl Engine for WatchedEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, DiskError> {
        self.read().get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), DiskError> {
        self.read().scan(from, to, visit)
    }

    fn apply(&self, batch: Batch) -> Result<(), DiskError> {
        self.engine.apply(batch)
    }

    fn flush(&self) -> Result<(), DiskError> {
        self.engine.flush()
    }

    fn size_on_disk(&self) -> u64 {
        self.engine.size_on_disk()
    }
}
