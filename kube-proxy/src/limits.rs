//! Every bound of kube-proxy in one place.

use std::time::Duration;

/// Watch events waiting for the loop; the watches wait beyond that.
pub const EVENTS_MAX: usize = 512;
/// The map elements and rules of one Service, as `shares` counts them.
pub(crate) const SERVICE_ENTRIES_MAX: usize = 100_000;
/// The same for all Services of a namespace.
pub(crate) const NAMESPACE_ENTRIES_MAX: usize = 500_000;
/// The memory for the endpoints of one EndpointSlice, of which each port has a copy.
pub(crate) const SLICE_BYTES_MAX: usize = 16 << 20;
/// The same for all slices of a namespace.
pub(crate) const NAMESPACE_SLICE_BYTES_MAX: usize = 64 << 20;
/// The external addresses of one Service in a family. A load balancer may name one for each node.
pub(crate) const ADDRESSES_MAX: usize = 8192;
/// How long a failed transaction waits before the next.
pub const RETRY: Duration = Duration::from_secs(1);
/// Connections of each health, metrics or health check node port. One source may hold half of them.
pub const CONNECTIONS_MAX: usize = 32;
/// Conntrack deletions per sync; the rest follow in the next one.
pub const FLOWS_MAX: usize = 256;
/// Consecutive failed attempts to delete stale conntrack entries, after which only the slow pass tries again.
pub(crate) const FLOW_ATTEMPTS_MAX: u32 = 5;
/// The longest time between two slow passes, which repair what has failed or changed on the host without an event.
pub(crate) const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(30);
/// After listing the tables, the slow pass lists none for this many times as long as that took.
pub(crate) const LISTING_PAUSE_FACTOR: u32 = 100;
/// Conntrack entries that the number of cores can ask for.
pub(crate) const CONNTRACK_ENTRIES_MAX: u64 = 1 << 20;
/// A lasting failure is reported again after this time, because Events expire.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// How often the host's ports are read while a LoadBalancer Service has ports of the nodes.
pub(crate) const HOST_SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// A port stays the host's for this long after its user is gone.
pub(crate) const HOST_PORT_GRACE: Duration = Duration::from_secs(5 * 60);
/// The host's addresses at which LoadBalancer Services are served.
pub(crate) const NODE_ADDRESSES_MAX: usize = 32;
