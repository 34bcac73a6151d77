//! Limits on in-flight Raft data. Constants that end in `_MAX` can be reached by clients or peers.

/// Messages to one follower that may be under way at once.
pub const INFLIGHT_MESSAGES: usize = 256;
/// Bytes of entries in one message.
pub const MESSAGE_BYTES: u64 = 1 << 20;
/// Bytes of entries the leader has taken and not yet committed; more are refused.
pub const UNCOMMITTED_BYTES_MAX: u64 = 256 << 20;
/// Bytes of committed entries handed out at once.
pub const COMMITTED_BYTES: u64 = 8 << 20;
