//! The lagging watchers of a stream, with a gauge over all streams.

use std::collections::BTreeMap;

use prometheus_client::metrics::gauge::Gauge;

/// Watchers and the revision each has to continue from.
#[derive(Debug, Default)]
pub struct Lagging {
    from: BTreeMap<i64, i64>,
    shown: Gauge,
}

impl Lagging {
    /// None yet.
    pub fn new(shown: Gauge) -> Self {
        Self {
            from: BTreeMap::new(),
            shown,
        }
    }

    /// A watcher has yet to see what happened from a revision on.
    pub fn insert(&mut self, watcher: i64, from: i64) {
        if self.from.insert(watcher, from).is_none() {
            self.shown.inc();
        }
    }

    /// A watcher has caught up, or is gone.
    pub fn remove(&mut self, watcher: i64) {
        if self.from.remove(&watcher).is_some() {
            self.shown.dec();
        }
    }

    /// Whether a watcher is behind.
    pub fn has(&self, watcher: i64) -> bool {
        self.from.contains_key(&watcher)
    }

    /// Whether none is.
    pub fn is_empty(&self) -> bool {
        self.from.is_empty()
    }

    /// One of them, with where it has to continue.
    pub fn first(&self) -> Option<(i64, i64)> {
        self.from
            .first_key_value()
            .map(|(watcher, from)| (*watcher, *from))
    }
}

impl Drop for Lagging {
    fn drop(&mut self) {
        self.shown
            .dec_by(i64::try_from(self.from.len()).unwrap_or(i64::MAX));
    }
}
