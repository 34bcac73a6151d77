//! Every bound of the DNS server in one place.

use std::time::Duration;

/// Queries being forwarded at once; more are answered SERVFAIL.
pub const FORWARDED_MAX: usize = 512;
/// The share of `FORWARDED_MAX` that one client address may take.
pub(crate) const FORWARDED_PER_CLIENT_MAX: usize = 128;
/// TCP connections at once. One source may hold half of them; beyond that, it loses its oldest.
pub const CONNECTIONS_MAX: usize = 128;
/// How long a TCP client may be silent.
pub const IDLE: Duration = Duration::from_secs(10);
/// How long one resolver has to answer.
pub const RESOLVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Resolvers asked about one query.
pub const RESOLVERS_MAX: usize = 3;
/// The largest answer by UDP (what fits every path unfragmented).
pub const UDP_MAX: u16 = 1232;
/// SRV records that are built for one query. Each takes at least 19 bytes, so these overflow a TCP message, which is then
/// marked as truncated.
pub(crate) const SRV_RECORDS_MAX: usize = u16::MAX as usize / 19 + 1;
/// Seconds an answer may be kept.
pub const TTL: u32 = 30;
/// Aliases followed inside the cluster for one query.
pub const ALIASES_MAX: usize = 8;
/// How often a failed write of our Service or EndpointSlice is tried again.
pub const PUBLISH_RETRY: Duration = Duration::from_secs(5);
/// The least time between two such writes, in case two servers have one node name.
pub(crate) const PUBLISH_PAUSE: Duration = Duration::from_secs(1);
/// How often this node's Service and EndpointSlice, as the watches show them, are compared with the wanted ones.
pub(crate) const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(60);
/// How long a resolver that failed is tried last.
pub const RESOLVER_PENALTY: Duration = Duration::from_secs(30);
/// Forwarded responses in the cache, each of at most `UDP_MAX` bytes.
pub const CACHE_ENTRIES_MAX: usize = 4096;
/// Longer queries are not cached.
pub const CACHED_QUERY_BYTES_MAX: usize = 512;
/// How long the machine's addresses and its resolvers are used before they are read again.
pub(crate) const HOST_FACTS_AGE_MAX: Duration = Duration::from_secs(1);
/// Addresses of one Node that are admitted as clients.
pub(crate) const NODE_ADDRESSES_MAX: usize = 16;
/// The least time between two log lines about refused clients.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
