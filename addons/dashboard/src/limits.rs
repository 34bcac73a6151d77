//! Bounds on connections and requests.

use std::time::Duration;

/// Open browser connections. Each terminal takes one.
pub const CONNECTIONS_MAX: usize = 256;
/// Concurrent requests on a connection, which all tabs of a browser share.
pub const STREAMS_MAX: u32 = 250;
/// Size of a request's headers, including the token.
pub const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// Size of a request's body, as in the API server.
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// The part of a request's body that is held in memory. A larger body must state its length.
pub const BUFFERED_BODY_BYTES_MAX: usize = 16 * 1024;
/// Data that is buffered per response and per side for a browser that reads slowly.
pub const STREAM_BUFFER_BYTES: u32 = 128 * 1024;
/// Time to read a request's body and receive the API server's response headers.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(65);
/// Time to connect to the API server.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of the pings that detect a lost API server.
pub const PING_INTERVAL: Duration = Duration::from_secs(20);
