//! A request's path, read once for authorization, metrics and routing.

/// The routes that run a command in a pod or connect to one.
const STREAMS: [&str; 4] = ["attach", "exec", "portForward", "run"];

/// The segments of a path. Empty ones are dropped, and none is decoded.
pub(super) struct RequestPath<'a>(Vec<&'a str>);

impl<'a> RequestPath<'a> {
    pub(super) fn of(uri: &'a http::Uri) -> Self {
        Self(uri.path().split('/').filter(|part| !part.is_empty()).collect())
    }

    pub(super) fn segments(&self) -> &[&'a str] {
        &self.0
    }

    pub(super) fn first(&self) -> &'a str {
        self.0.first().copied().unwrap_or_default()
    }

    pub(super) fn is_stream(&self) -> bool {
        STREAMS.contains(&self.first())
    }

    /// The path with single slashes.
    pub(super) fn normalized(&self) -> String {
        format!("/{}", self.0.join("/"))
    }
}
