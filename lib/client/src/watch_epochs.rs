//! Returns the API server's epoch with each resumed watch, so that the server can tell if its store has gone back since.
//!
//! It then answers 410, and the watcher lists again. Upstream's server sends no epoch.

use std::collections::HashMap;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};

use crate::limits::WATCHED_PATHS_MAX;
use crate::selection;

const HEADER: HeaderName = HeaderName::from_static("keelson-watch-epoch");

/// The epoch of the latest watch of each selection, in two generations, so that unused selections are forgotten.
#[derive(Default)]
pub(crate) struct Epochs {
    recent: HashMap<String, HeaderValue>,
    older: HashMap<String, HeaderValue>,
}

impl Epochs {
    /// Adds the epoch to a watch, and returns the key for `record`. A list makes the epoch obsolete.
    pub(crate) fn prepare<B>(&mut self, request: &mut Request<B>) -> Option<String> {
        let key = (request.method() == Method::GET).then(|| selection::key(request.uri()))?;
        if !selection::is_watch(request.uri()) {
            self.recent.remove(&key);
            self.older.remove(&key);
            return None;
        }
        if let Some(epoch) = self.recent.get(&key).or_else(|| self.older.get(&key)) {
            request.headers_mut().insert(HEADER, epoch.clone());
        }
        Some(key)
    }

    pub(crate) fn record(&mut self, key: String, response: &HeaderMap) {
        // A copy, because the header would keep the connection's read buffer alive.
        let copy = |epoch: &HeaderValue| HeaderValue::from_bytes(epoch.as_bytes()).ok();
        let Some(epoch) = response.get(HEADER).and_then(copy) else {
            return;
        };
        if self.recent.len() >= WATCHED_PATHS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the epoch that was sent.
    fn exchange(epochs: &mut Epochs, uri: &str, answer: Option<u32>) -> Option<HeaderValue> {
        let mut request = Request::get(uri).body(()).unwrap();
        if let Some(key) = epochs.prepare(&mut request) {
            epochs.record(
                key,
                &HeaderMap::from_iter(answer.map(|epoch| (HEADER, epoch.into()))),
            );
        }
        request.headers_mut().remove(HEADER)
    }

    #[test]
    fn sends_the_epoch_of_the_previous_watch_until_a_list() {
        let (epochs, watch) = (&mut Epochs::default(), "/pods?watch=true&fieldSelector=a");
        assert_eq!(exchange(epochs, watch, Some(1)), None);
        assert_eq!(exchange(epochs, "/pods?watch=true", Some(2)), None);
        assert_eq!(exchange(epochs, watch, None), Some(1.into()));
        assert_eq!(exchange(epochs, watch, Some(2)), Some(1.into()));
        assert_eq!(exchange(epochs, watch, Some(2)), Some(2.into()));
        assert_eq!(exchange(epochs, "/pods?fieldSelector=a&limit=500", None), None);
        assert_eq!(exchange(epochs, watch, Some(3)), None);
    }

    #[test]
    fn forgets_unused_selections() {
        let epochs = &mut Epochs::default();
        let uri = |number| format!("/{number}?watch=1");
        for number in 0..=2 * WATCHED_PATHS_MAX {
            exchange(epochs, &uri(number), Some(1));
        }
        assert_eq!(exchange(epochs, &uri(0), None), None);
        assert_eq!(exchange(epochs, &uri(WATCHED_PATHS_MAX), None), Some(1.into()));
    }
}
