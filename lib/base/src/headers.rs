//! HTTP headers that several programs use.

use http::HeaderName;

/// Sent with each watch. A client may return it when it resumes that watch, so that the server can detect a lost history.
/// Upstream's programs ignore it.
pub const WATCH_EPOCH: HeaderName = HeaderName::from_static("keelson-watch-epoch");

/// With the value [`RELEVANT_CHANGES`], a watch of all Nodes or pods asks only for the changes that matter to the
/// programs of other nodes. Other servers ignore it and send every change.
pub const WATCH_CHANGES: HeaderName = HeaderName::from_static("keelson-watch-changes");
/// The only value of [`WATCH_CHANGES`]. Another rule needs another value, because earlier clients rely on this one.
pub const RELEVANT_CHANGES: &str = "relevant";

/// With the value [`SHARED_DELIVERY`], a program says that every node makes the same request. The response may then be
/// in gzip, and a watch may be delivered in batches that omit superseded changes. Other servers ignore it.
pub const DELIVERY: HeaderName = HeaderName::from_static("keelson-delivery");
/// The only value of [`DELIVERY`].
pub const SHARED_DELIVERY: &str = "shared";

/// The clauses of an `Accept` header, best first. Those with the quality 0 are left out.
pub fn accept_clauses(accept: &str) -> Vec<&str> {
    let mut ranked: Vec<(f32, &str)> = accept
        .split(',')
        .map(|clause| {
            let quality = clause
                .split(';')
                .find_map(|parameter| parameter.trim().strip_prefix("q="))
                .and_then(|quality| quality.parse().ok());
            (quality.unwrap_or(1.0), clause.trim())
        })
        .filter(|(quality, _)| *quality > 0.0)
        .collect();
    ranked.sort_by(|a, b| b.0.total_cmp(&a.0));
    ranked.into_iter().map(|(_, clause)| clause).collect()
}
