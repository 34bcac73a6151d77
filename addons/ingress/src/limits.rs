//! Fixed limits and timeouts. `docs/ingress.md` lists those that users can observe.

use std::time::Duration;

/// Proxy threads when `--workers` is unset, if the node has that many CPUs.
pub const DEFAULT_WORKERS_MAX: usize = 4;
pub const LISTEN_BACKLOG: i32 = 4096;
/// The request or response head, and with it the HTTP/1 buffers of a connection.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
pub const STREAMS_PER_CONNECTION_MAX: u32 = 128;
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long requests may continue on a connection that is being closed.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a stopping proxy still accepts connections, so that the load balancer address can move.
pub const WITHDRAWAL_DELAY: Duration = Duration::from_secs(2);
pub const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
pub const READ_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// How long an endpoint's kernel may take to accept a connection or to acknowledge a repeatable request.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
pub const ATTEMPTS_MAX: usize = 4;
/// How long an unreachable endpoint is used only as a last resort.
pub const ENDPOINT_PENALTY: Duration = Duration::from_secs(10);
/// Per endpoint and worker.
pub const IDLE_CONNECTIONS_MAX: usize = 256;
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub const REGEX_BYTES_MAX: usize = 256 * 1024;
/// Changes that arrive within this time after an update share the next one.
pub const UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(20);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Events expire after an hour, so lasting problems are reported again.
pub const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(1800);
