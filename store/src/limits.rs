//! Limits of one member: requests, streams and queues.
//!
//! Clients or peers can reach the constants that end in `_MAX`. Each has a metric, a test and a row in
//! `docs/reference/store-limits.md`. The other constants are batch sizes and intervals.

/// Longest encoded request; larger ones are refused with etcd's text.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;
/// Room for gRPC and transaction overhead above the request itself; a longer message is not read to its end.
pub const REQUEST_OVERHEAD_BYTES_MAX: usize = 512 << 10;
/// Comparisons and operations in each list of a transaction.
pub const TXN_OPS_MAX: usize = 128;
/// Writes waiting for their answer; more are refused as too many requests.
pub const REQUESTS_WAITING_MAX: usize = 5_000;
/// Their bytes.
pub(crate) const REQUEST_BYTES_WAITING_MAX: usize = 256 << 20;
/// Linearizable reads waiting to learn what is committed; more are refused as too many requests.
pub const READS_WAITING_MAX: usize = 20_000;
/// Records a range reads where requests are served. More are read on a thread of their own: they may come from a slow
/// disk, and the threads of requests also carry what members tell each other.
pub const RECORDS_READ_AT_ONCE: usize = 64;
/// Events queued for one watch stream; its watchers lag beyond that.
pub const WATCH_QUEUE_EVENTS_MAX: usize = 1_024;
/// Bytes queued for one watch stream.
pub const WATCH_QUEUE_BYTES_MAX: usize = 8 << 20;
/// Answers queued for one watch stream beside events; no more of its requests are taken beyond that.
pub const WATCH_RESPONSES_MAX: usize = 1_024;
/// Watchers of one stream.
pub const WATCHERS_PER_STREAM_MAX: usize = 100_000;
/// Snapshots being sent to clients: each is a whole copy on the disk until it was read.
pub const SNAPSHOT_STREAMS_MAX: usize = 4;
/// Client connections of one listener; fewer where the process may open fewer files.
pub const CONNECTIONS_MAX: usize = 20_000;
/// Files that connections leave to log, state and peers.
pub const FILES_RESERVED: usize = 256;
/// Streams of one HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 16_384;
/// Entries kept behind a snapshot for followers that are a little behind.
pub const CATCH_UP_ENTRIES: u64 = 5_000;
/// Fewer are kept if the newest segments before the snapshot have this size, counted before compression.
pub(crate) const CATCH_UP_BYTES: u64 = 64 << 20;
/// A snapshot is taken when the log has grown by this, or by `SNAPSHOT_LOG_SIZES` times the last snapshot if that is more.
pub const SNAPSHOT_LOG_BYTES: u64 = 64 << 20;
/// The same for a log that has fewer than `--snapshot-count` new entries. Only the segments between the last
/// snapshot and the applied entry count, because a new snapshot frees no others.
pub(crate) const SNAPSHOT_FEW_ENTRIES_LOG_BYTES: u64 = 128 << 20;
/// With more, fewer bytes are written, but disk usage swings more widely and a start reads a longer log.
pub const SNAPSHOT_LOG_SIZES: u64 = 1;
/// Time after which a snapshot that could not be written is tried again.
pub const SNAPSHOT_RETRY_MS: u64 = 5_000;
/// Entries applied while the state is locked once.
pub const APPLY_BATCH_ENTRIES: usize = 256;
/// Bytes of commands proposed in one message; a longer command has a message of its own.
pub const PROPOSAL_BYTES: usize = 1 << 20;
/// Bytes of entries written to the log at once; with one more entry they fit into a frame of the log.
pub const APPEND_BYTES: usize = 64 << 20;
/// Leases revoked per tick.
pub const LEASES_REVOKED_PER_TICK: usize = 1_000;
/// Time after which an expired lease's revocation is proposed again.
pub const LEASE_RETRY_MS: u64 = 3_000;
/// Free bytes below which writes are refused, so that the log's tail always has room.
pub const DISK_RESERVE_BYTES: u64 = 8 << 20;
/// Steps of a compaction that are done before new records are written again.
pub const COMPACT_STEPS: usize = 32;
/// Bytes of records that the check after a start reads at once, and the time until it reads more: a slow disk has other
/// things to do, and a large state is checked within minutes all the same.
pub const CHECK_STEP_BYTES: usize = 1 << 20;
pub const CHECK_PAUSE_MS: u64 = 50;
/// How often a full disk is tried again.
pub const DISK_RETRY_MS: u64 = 200;
/// Messages queued for one peer; more are dropped, which Raft repairs.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 4_096;
/// Bytes of the entries in those messages.
pub(crate) const PEER_QUEUE_BYTES_MAX: usize = 256 << 20;
/// Questions of one member that wait for their turn, and as many for their answer; more are dropped.
pub const PEER_ASKS_MAX: usize = 4_096;
/// Messages with commands that a leader which hands over keeps for the next one; more are dropped.
pub const FORWARDED_MESSAGES_MAX: usize = 256;
/// Streams of other members, and of whoever else connects to the peer port.
pub const PEER_STREAMS_MAX: usize = 128;
/// Bytes of one peer frame.
pub const PEER_FRAME_BYTES_MAX: usize = 64 << 20;
/// Bytes of a peer stream's first frames, which come from whoever connects.
pub const HELLO_BYTES_MAX: usize = 1 << 20;
/// Bytes of one piece of a snapshot.
pub const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;
/// Bytes of a request's headers, each counted with 32 more.
pub const REQUEST_HEADERS_BYTES_MAX: usize = 16 << 10;
/// Bytes that are read of a body nobody asks for, before its request is answered.
pub const BODY_PASSED_OVER_BYTES: usize = 64 << 10;
/// Response bytes buffered for one stream. No request is read from a connection while its socket is full.
pub const SEND_QUEUE_BYTES_MAX: usize = 128 << 10;
