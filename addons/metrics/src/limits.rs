//! Limits and timeouts.

use std::time::Duration;

/// Size of a kubelet's response.
pub const SCRAPE_BYTES_MAX: usize = 8 << 20;
/// Scrapes in flight.
pub const SCRAPES_MAX: usize = 64;
/// Further scrapes in flight, of nodes whose last scrape failed or took longer than `SCRAPE_SLOW`.
pub const SLOW_SCRAPES_MAX: usize = 32;
pub const SCRAPE_SLOW: Duration = Duration::from_secs(2);
/// Containers that are kept of one node's response.
pub const CONTAINERS_MAX: usize = 4_096;
pub const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between a node's first two scrapes, which yield its first CPU rate.
pub const FIRST_WINDOW: Duration = Duration::from_secs(1);

/// Time between the points of the usage history, and their number: one hour.
pub const HISTORY_STEP: Duration = Duration::from_secs(30);
pub const HISTORY_POINTS: usize = 120;
/// Memory of the whole history. A node or pod takes about 1.3 KiB.
pub const HISTORY_BYTES_MAX: usize = 16 << 20;
/// An object with longer labels has no history.
pub const HISTORY_LABEL_BYTES_MAX: usize = 8 << 10;

/// Time between health probes of the other instances.
pub const PROBE_PERIOD: Duration = Duration::from_secs(1);
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Failed probes in a row after which an instance is withdrawn, for each instance that fails.
pub(crate) const PROBE_FAILURES: usize = 3;
/// How often an instance without peers compares its endpoint with the cache, if nothing changes.
pub(crate) const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout of a write to an EndpointSlice.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long requests are still served after the endpoint is withdrawn at shutdown.
pub const DRAIN: Duration = Duration::from_secs(1);
