//! Limits of the controller manager. Work queues are bounded by the number of objects.

use std::time::Duration;

/// Endpoints per EndpointSlice (--max-endpoints-per-slice's default).
pub const ENDPOINTS_PER_SLICE_MAX: usize = 100;
/// Addresses in a (legacy) Endpoints object; more are cut off and the object annotated.
pub const ENDPOINTS_ADDRESSES_MAX: usize = 1000;
/// Addresses of one subset that are mirrored (--mirroring-max-endpoints-per-subset's default).
pub const MIRRORED_ADDRESSES_MAX: usize = 1000;
/// The number of resources of one namespace that are deleted concurrently.
pub const NAMESPACE_DELETIONS_MAX: usize = 8;
/// Events waiting for the garbage collector's graph.
pub const GC_EVENTS_MAX: usize = 4096;
/// Deleted owners that are remembered, to save live reads.
pub const GC_ABSENT_OWNERS_MAX: usize = 500;
/// How long discovery is trusted before it is read again.
pub const DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// The requested lifetime of the controllers' tokens.
pub const TOKEN_LIFETIME_S: i64 = 3600;
/// How long shutdown waits for writes in flight before it releases the lease.
pub const END_WAIT: Duration = Duration::from_secs(1);
