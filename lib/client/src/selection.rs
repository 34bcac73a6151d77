//! What a list or watch request asks for.

use http::Uri;

fn parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

pub(crate) fn is_watch(uri: &Uri) -> bool {
    parameters(uri).any(|part| matches!(part, "watch=true" | "watch=1"))
}

/// The selectors, which a list shares with the watches that follow it.
pub(crate) fn selectors(uri: &Uri) -> String {
    Vec::from_iter(parameters(uri).filter(|part| part.contains("Selector="))).join("&")
}
