//! Bounds of the replicated state. Bounds of one process's connections are the server's.

/// Bytes of a block of records: small, because reading one record reads the page its block is in.
pub const BLOCK_BYTES: usize = 4 << 10;
/// With compression, a block grows to this size while it has fewer than `COMPRESSED_BLOCK_RECORDS`: neighbouring objects
/// have much in common, but reading one decompresses all.
pub(crate) const COMPRESSED_BLOCK_BYTES: usize = 48 << 10;
pub(crate) const COMPRESSED_BLOCK_RECORDS: usize = 4;
/// Recent records are handed to the engine when they pass this size.
pub const FLUSH_BYTES: usize = 1 << 20;
/// Flushed records kept in memory for watchers that are slightly behind.
pub const RECENT_BYTES_KEPT: usize = 4 << 20;
/// Records whose content is read before a state is used: far less than a tenth of a second. The rest is checked later.
pub const CHECKED_AT_START_BYTES: usize = 32 << 20;
/// Unflushed records at which writers wait for the engine.
pub const UNFLUSHED_BYTES_MAX: usize = 32 << 20;
/// Superseded records one compaction step removes while it holds the state.
pub const COMPACT_STEP_RECORDS: usize = 2_000;
/// Blocks one reclaiming step rewrites: they are stored while it holds the state.
pub const RECLAIM_STEP_BLOCKS: usize = 16;
/// Lists of dead records one reclaiming step stores while it holds the state.
pub const RECLAIM_STEP_LISTS: usize = 256;
/// Longest lease, in seconds (etcd's bound).
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;
/// Members that do not vote, unless `--max-learners` says otherwise (etcd's bound).
pub const LEARNERS_MAX: usize = 1;
/// Revisions one step of a lagging watcher looks at.
pub const CATCH_UP_RECORDS: usize = 1_000;
