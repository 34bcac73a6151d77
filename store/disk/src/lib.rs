//! On-disk storage: write-ahead log, snapshots and storage engine.
//!
//! The layers are independent. `wal` is authoritative, with one fsync per batch. `bbolt` implements etcd's snapshot
//! format. `engine` holds applied state, which is verified on open and can be rebuilt from the other two. Log and
//! snapshot I/O goes through `fs::Disk` so that it can be simulated. All payloads are opaque bytes.

pub mod bbolt;
pub mod compression;
pub mod engine;
pub mod error;
pub mod fs;
pub mod lock;
pub mod memory_engine;
mod removal;
pub mod sled_engine;
pub mod snapshot;
pub mod wal;

pub use engine::{Batch, Engine, Op};
pub use error::DiskError;
pub use fs::{Disk, DiskFile, RealDisk};
