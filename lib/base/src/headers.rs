//! HTTP headers that Keelson adds to the Kubernetes API. Upstream's programs ignore them.

use http::HeaderName;

/// Sent with each watch. A client may return it when it resumes that watch, so that the server can detect a lost history.
pub const WATCH_EPOCH: HeaderName = HeaderName::from_static("keelson-watch-epoch");
