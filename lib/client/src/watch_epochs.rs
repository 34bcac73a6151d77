//! Returns the API server's epoch with each resumed watch, so that the server can tell if its store has gone back since.
//!
//! It then answers 410, and the watcher lists again. Upstream's server sends no epoch.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use http::{HeaderMap, HeaderValue, Method, Request};
use keelson_base::headers::WATCH_EPOCH;

use crate::limits::WATCHED_PATHS_MAX;
use crate::selection;

/// The keyed hash of a path and its selectors. Most entries belong to watches that have ended, so they must be small.
pub(crate) type Key = u64;

/// The epoch of the latest watch of each selection, in two generations, so that unused selections are forgotten.
#[derive(Default)]
pub(crate) struct Epochs {
    hasher: RandomState,
    recent: BTreeMap<Key, HeaderValue>,
    older: BTreeMap<Key, HeaderValue>,
    /// Entries with this epoch share its bytes.
    last: Option<HeaderValue>,
}

impl Epochs {
    /// Adds the epoch to a watch, and returns the key for `record`. A list makes the epoch obsolete.
    pub(crate) fn prepare<B>(&mut self, request: &mut Request<B>) -> Option<Key> {
        if request.method() != Method::GET {
            return None;
        }
        let uri = request.uri();
        let key = self.hasher.hash_one((uri.path(), selection::selectors(uri)));
        if !selection::is_watch(uri) {
            self.recent.remove(&key);
            self.older.remove(&key);
            return None;
        }
        if let Some(epoch) = self.recent.get(&key).or_else(|| self.older.get(&key)) {
            request.headers_mut().insert(WATCH_EPOCH, epoch.clone());
        }
        Some(key)
    }

    pub(crate) fn record(&mut self, key: Key, response: &HeaderMap) {
        let Some(epoch) = response.get(WATCH_EPOCH) else {
            return;
        };
        if self.last.as_ref() != Some(epoch) {
            // A copy, because the header would keep the connection's read buffer alive.
            self.last = HeaderValue::from_bytes(epoch.as_bytes()).ok();
        }
        if self.recent.len() >= WATCHED_PATHS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.extend(self.last.clone().map(|epoch| (key, epoch)));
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
