//! What a stream may cost.

use std::time::Duration;

/// Longest wait for a backend to take a connection and finish its handshake.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for a backend's answer to an upgrade.
pub(crate) const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest silence of a kubelet during an exec or attach before it is pinged, as upstream.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Pings and answers that wait for a kubelet to read; further ones are dropped.
pub(crate) const CONTROL_FRAMES_QUEUED: usize = 8;
/// Largest WebSocket message taken from a client, in bytes, as upstream.
pub(crate) const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Largest status a kubelet may send on the error stream, in bytes.
pub(crate) const ERROR_STREAM_BYTES_MAX: usize = 64 << 10;
/// Largest page whose links are rewritten, in bytes; larger ones pass as they are.
pub(crate) const HTML_BYTES_MAX: usize = 4 << 20;
/// Most of a backend's refusal that is shown, in bytes.
pub(crate) const REFUSAL_BYTES_MAX: usize = 64 << 10;
/// Bytes read at once when copying.
pub(crate) const COPY_BYTES: usize = 16 << 10;
