//! Every bound of kube-proxy in one place.

use std::time::Duration;

/// Watch events waiting for the loop; the watches wait beyond that.
pub const EVENTS_MAX: usize = 512;
/// How long a failed transaction waits before the next.
pub const RETRY: Duration = Duration::from_secs(1);
/// Connections of each health, metrics or health check node port. One source may hold half of them.
pub const CONNECTIONS_MAX: usize = 32;
/// Conntrack deletions per sync; the rest follow in the next one.
pub const FLOWS_MAX: usize = 256;
/// Consecutive failed attempts to delete stale conntrack entries, after which kube-proxy gives them up.
pub(crate) const FLOW_ATTEMPTS_MAX: u32 = 5;
