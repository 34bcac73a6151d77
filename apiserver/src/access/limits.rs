//! Limits on calls to issuers and webhooks.

use std::time::Duration;

/// Concurrent calls to one webhook. Further calls wait within their timeout.
pub const REVIEWS_AT_ONCE: usize = 256;
/// Cached responses per webhook.
pub const CACHED_REVIEWS_MAX: usize = 8192;
/// Threads that admission may block on authorization webhooks: half of the runtime's blocking threads.
pub const BLOCKING_REVIEWS_MAX: usize = 32;
/// Longest wait for an issuer's discovery document and keys together.
pub const ISSUER_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest discovery document or key set.
pub const ISSUER_DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// How long a key stays trusted after a reachable issuer has withdrawn it.
pub const ISSUER_KEYS_MAX_AGE: Duration = Duration::from_secs(300);
/// Longest wait for the cache to catch up with a token's objects.
pub const TOKEN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
