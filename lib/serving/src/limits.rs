//! Limits of the secure port.

use std::time::Duration;

/// Connections the port keeps open at once.
pub const CONNECTIONS_MAX: usize = 512;
/// How long the API server may take to answer a review (upstream: 10 s).
pub const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// Cached results per kind of review.
pub const ANSWERS_MAX: usize = 1024;
/// How long looking up the cluster's authorities may take at start, where it must succeed.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
