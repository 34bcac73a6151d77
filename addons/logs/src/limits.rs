//! Limits and timeouts.

use std::time::Duration;

/// Bytes read from a file at once. A longer line is split.
pub const CHUNK_BYTES: usize = 128 << 10;
/// No further chunk is added to a batch with this many records or message bytes.
pub const BATCH_RECORDS: usize = 1000;
pub const BATCH_BYTES: usize = 512 << 10;
/// Pod labels on a record.
pub const LABELS_MAX: usize = 32;
/// The image on a record.
pub const IMAGE_BYTES_MAX: usize = 512;
/// Open log files, in all and of one namespace. Further ones wait until others are deleted.
pub const FILES_MAX: usize = 8192;
pub const NAMESPACE_FILES_MAX: usize = FILES_MAX / 2;
/// Deleted files that are kept open because they are not yet shipped, and the disk space that they hold.
pub const DELETED_FILES_MAX: usize = 1024;
pub const DELETED_BYTES_MAX: u64 = 256 << 20;
/// Journal entries that are read ahead, and the size of one as JSON.
pub const JOURNAL_QUEUE: usize = 256;
pub const JOURNAL_ENTRY_BYTES_MAX: u64 = 256 << 10;
/// Size of a sink's response.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The part of a sink's explanation that an event quotes.
pub const REASON_CHARS_MAX: usize = 300;
/// Default size of a syslog message over UDP, and over TCP or TLS. syslog-ng ends a connection at a frame over 64 KiB.
pub const DATAGRAM_BYTES: usize = 8192;
pub const STREAM_MESSAGE_BYTES: usize = 60 << 10;
/// The smallest setting leaves room for text after the longest header.
pub const SYSLOG_MESSAGE_BYTES_MIN: usize = 2048;
pub const DATAGRAM_BYTES_MAX: usize = 65_000;
/// Label keys of one namespace that become fields of one index, counted on each node.
pub const LABEL_FIELDS_MAX: usize = 100;
/// Pairs of index and namespace whose label keys are remembered.
pub const LABEL_BUDGETS_MAX: usize = 1024;
/// The limit on fields in the index template. A label takes two.
pub const INDEX_FIELDS_MAX: usize = 5000;
/// The Loki streams of one namespace on one node, and how long one counts after its last line. Loki closes it after half of that.
pub const NAMESPACE_STREAMS_DEFAULT: usize = 256;
pub const STREAM_LIFETIME: Duration = Duration::from_secs(3600);

/// How long lines are collected before a batch that is not full is sent.
pub const LINGER: Duration = Duration::from_millis(500);
/// An unfinished line is shipped once its file has not changed for this long.
pub const SETTLE: Duration = Duration::from_secs(5);
/// The longest time between two listings of the log directories.
pub(crate) const LISTING_INTERVAL: Duration = Duration::from_secs(60);
pub const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a container or the journal waits after the sink refused one of its streams.
pub const HOLD: Duration = Duration::from_secs(5);
/// Bounds of the pause after a failure.
pub const RETRY_MIN: Duration = Duration::from_millis(250);
pub const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long a batch in flight may take at shutdown.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
