//! Returns the API server's epoch with each resumed watch, so that the server can tell if its store has gone back since.
//!
//! It then answers 410, and the watcher lists again. Upstream's server sends no epoch.

use std::collections::HashMap;

use http::{HeaderMap, HeaderValue, Method, Request};
use keelson_base::headers::WATCH_EPOCH;

use crate::limits::WATCHED_PATHS_MAX;
use crate::selection;

/// A path and its selectors.
pub(crate) type Key = (String, String);

/// Epochs by path and selectors, so that a request for a path that nobody watches costs one lookup.
type Generation = HashMap<String, HashMap<String, HeaderValue>>;

/// The epoch of the latest watch of each selection, in two generations, so that unused selections are forgotten.
#[derive(Default)]
pub(crate) struct Epochs {
    recent: Generation,
    recent_count: usize,
    older: Generation,
}

impl Epochs {
    /// Adds the epoch to a watch, and returns the key for `record`. A list makes the epoch obsolete.
    pub(crate) fn prepare<B>(&mut self, request: &mut Request<B>) -> Option<Key> {
        if request.method() != Method::GET {
            return None;
        }
        let uri = request.uri();
        if !selection::is_watch(uri) {
            if let Some(epochs) = self.recent.get_mut(uri.path()) {
                self.recent_count -= usize::from(epochs.remove(&selection::selectors(uri)).is_some());
                if epochs.is_empty() {
                    self.recent.remove(uri.path());
                }
            }
            if let Some(epochs) = self.older.get_mut(uri.path()) {
                epochs.remove(&selection::selectors(uri));
            }
            return None;
        }
        let (path, selectors) = (uri.path().to_owned(), selection::selectors(uri));
        let mut generations = [&self.recent, &self.older].into_iter();
        if let Some(epoch) = generations.find_map(|epochs| epochs.get(&path)?.get(&selectors)) {
            request.headers_mut().insert(WATCH_EPOCH, epoch.clone());
        }
        Some((path, selectors))
    }

    pub(crate) fn record(&mut self, (path, selectors): Key, response: &HeaderMap) {
        // A copy, because the header would keep the connection's read buffer alive.
        let copy = |epoch: &HeaderValue| HeaderValue::from_bytes(epoch.as_bytes()).ok();
        let Some(epoch) = response.get(WATCH_EPOCH).and_then(copy) else {
            return;
        };
        if self.recent_count >= WATCHED_PATHS_MAX {
            (self.older, self.recent_count) = (std::mem::take(&mut self.recent), 0);
        }
        let replaced = self.recent.entry(path).or_default().insert(selectors, epoch);
        self.recent_count += usize::from(replaced.is_none());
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
                &HeaderMap::from_iter(answer.map(|epoch| (WATCH_EPOCH, epoch.into()))),
            );
        }
        request.headers_mut().remove(WATCH_EPOCH)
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
