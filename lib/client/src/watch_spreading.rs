//! Spreads watches over connections. A server limits the streams of each connection, and a watch keeps its stream.

use std::collections::HashMap;

use http::header::ACCEPT;
use http::{HeaderValue, Request};

use crate::limits::{WATCHED_PATHS_MAX, WATCHES_PER_CONNECTION};
use crate::selection;

/// The connection of each watch, by its path, selectors and `Accept` header.
#[derive(Default)]
pub struct Watches {
    connections: HashMap<(String, Option<HeaderValue>), usize>,
    /// Watches that came after `connections` was full.
    overflow: usize,
}

impl Watches {
    /// The index of the connection for `request`. Other requests share the first one.
    pub fn connection_for<B>(&mut self, request: &Request<B>) -> usize {
        if !selection::is_watch(request.uri()) {
            return 0;
        }
        let key = (
            selection::key(request.uri()),
            request.headers().get(ACCEPT).cloned(),
        );
        if let Some(known) = self.connections.get(&key) {
            return *known;
        }
        let next = self.connections.len() / WATCHES_PER_CONNECTION;
        if self.connections.len() < WATCHED_PATHS_MAX {
            self.connections.insert(key, next);
            return next;
        }
        self.overflow += 1;
        1 + self.overflow % next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_watches_of_one_path_separately() {
        let mut watches = Watches::default();
        let mut place = |query: &str, accept: &str| {
            watches.connection_for(
                &Request::get(format!("/secrets?{query}"))
                    .header(ACCEPT, accept)
                    .body(())
                    .unwrap(),
            )
        };
        for name in 0..WATCHES_PER_CONNECTION {
            assert_eq!(place(&format!("watch=true&fieldSelector={name}"), "json"), 0);
        }
        assert_eq!(place("watch=true&fieldSelector=0", "metadata"), 1);
        assert_eq!(place("watch=true&fieldSelector=other", "json"), 1);
        assert_eq!(place("watch=true&fieldSelector=0&resourceVersion=7", "json"), 0);
        assert_eq!(place("limit=1", "json"), 0);
    }
}
