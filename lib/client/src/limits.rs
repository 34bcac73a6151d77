//! Every bound of this crate, by name.

use std::time::Duration;

/// Objects per page of an initial list (client-go's reflector default).
pub const LIST_PAGE_SIZE: u32 = 500;
/// First pause after a failed list or watch.
pub const WATCH_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest pause between tries of a list or watch while the server is away.
pub const WATCH_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Without a failure for this long a watch counts as well; longer than a try to connect and a pause take together.
pub const WATCH_QUIET: Duration = Duration::from_secs(15);
/// Longest pause while a refused watch is retried so: what allows it is being made at this moment.
pub const WATCH_BACKOFF_REFUSED_SOON: Duration = Duration::from_millis(250);
/// How long a refused watch (403, 404) is retried as if the server were starting.
pub const WATCH_REFUSED_PATIENCE: Duration = Duration::from_secs(30);
/// Pause before a resource the server does not serve (or forbids) for longer is asked for again.
pub const WATCH_BACKOFF_REFUSED: Duration = Duration::from_secs(10);
/// Events waiting to be written; more are dropped (client-go's broadcaster: 1000).
pub const EVENTS_QUEUED_MAX: usize = 1000;
/// A waiting event counts once for each such part of its message.
pub(crate) const EVENT_PLACE_BYTES: usize = 16 << 10;
/// Attempts to write an event while the API server is unavailable (client-go: 12).
pub const EVENT_ATTEMPTS_MAX: u32 = 12;
/// The pause between those attempts grows by this much.
pub const EVENT_RETRY_STEP: Duration = Duration::from_millis(500);
/// Distinct event keys remembered for counting (client-go: 4096).
pub const EVENT_KEYS_MAX: usize = 4096;
/// How long establishing a TCP connection may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long that and the TLS handshake may take together. A server that stops answering later is given up as soon.
pub(crate) const DIAL_TIMEOUT: Duration = PING_AFTER_IDLE.saturating_add(PING_TIMEOUT);
/// How long a request waits for the pool to give it the connection that another request has just opened.
pub(crate) const POOL_HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Quiet time after which an HTTP/2 connection is pinged (client-go: 30 s).
pub const PING_AFTER_IDLE: Duration = Duration::from_secs(30);
/// How long the answer to a ping may take (client-go: 15 s).
pub const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an HTTP/2 connection is reused after its last request began. The pool ignores open streams, so this must
/// outlast a watch. The server closes connections that are really idle.
pub(crate) const HTTP2_POOL_TIMEOUT: Duration = Duration::from_secs(600);
/// How often, at most, certificate files are checked for a change.
pub const CERTIFICATE_CHECK_PERIOD: Duration = Duration::from_secs(10);
/// First pause after a try to take or renew a lease has failed. It doubles after each further one.
pub const ACQUIRE_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// How long giving a lease back may take at shutdown; the API server may be ending too.
pub const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Watches on one connection: upstream's API server takes 100 streams on each, and requests need some.
pub const WATCHES_PER_CONNECTION: usize = 64;
/// Watches whose epoch is remembered in each of two generations.
pub const WATCHED_PATHS_MAX: usize = 4096;
/// Events that a decoding thread may be ahead of their cache.
pub(crate) const DECODED_EVENTS_MAX: usize = 512;
/// One event of a watch. Escapes can make the JSON of a stored object six times as long.
pub(crate) const WATCH_EVENT_BYTES_MAX: u64 = 64 << 20;
/// The timeout that kube puts into a watch request that has none.
pub(crate) const WATCH_TIMEOUT_DEFAULT_S: u32 = 290;
/// A watch that is silent for this much longer than its timeout has lost its connection.
pub(crate) const WATCH_TIMEOUT_GRACE: Duration = Duration::from_secs(5);
