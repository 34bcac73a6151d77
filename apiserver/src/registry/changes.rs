//! Wakes an internal controller when its resources change, or to retry with backoff.

use std::time::{Duration, Instant};

use futures::future::select_all;
use keelson_machinery::{GroupResource, Status};

use crate::cache::{Selection, Subscription};
use crate::registry::Backend;

/// Between attempts while something fails: the first, and the longest.
pub const PAUSE: Duration = Duration::from_millis(200);
pub const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Tells that something of some resources changed.
pub struct Changes<'a> {
    backend: &'a Backend,
    resources: Vec<GroupResource>,
    selection: Selection,
    watches: Vec<Subscription>,
    /// Before the next attempt, if the last one failed.
    pause: Duration,
    /// When the current pass began.
    woken: Instant,
    /// Changes that the metrics do not show yet.
    received: u64,
}

impl<'a> Changes<'a> {
    /// Of built-in resources, once the caches are filled.
    pub fn new(backend: &'a Backend, resources: Vec<GroupResource>, namespace: Option<&str>) -> Self {
        let mut changes = Self {
            backend,
            resources,
            selection: Selection::all(namespace.map(str::to_owned)),
            watches: Vec::new(),
            pause: PAUSE,
            woken: Instant::now(),
            received: 0,
        };
        changes.begin();
        changes
    }

    fn begin(&mut self) {
        let served = self.resources.iter();
        let served = served.filter_map(|resource| self.backend.registry.cached(resource));
        // From now on is always within the window.
        let watches = served.filter_map(|served| served.hub.cache.watch(None, &self.selection).ok());
        self.watches = watches.collect();
    }

    /// Waits for the next change, and discards those already queued.
    pub async fn wait(&mut self) {
        let next = self.watches.iter_mut();
        let next = next.map(|watch| Box::pin(watch.events.recv()));
        let (event, ..) = select_all(next).await;
        if event.is_none() {
            // The watcher fell behind, or the cache was relisted or closed. A closed cache ends each new watch at once, so
            // a controller that never yielded would not see the shutdown.
            tokio::task::yield_now().await;
            return self.begin();
        }
        self.received += 1;
        for watch in &mut self.watches {
            while watch.events.try_recv().is_ok() {
                self.received += 1;
            }
        }
    }

    /// Waits for a change or, after a failure, for the backoff. `what` names the controller in the log and the metrics.
    pub async fn next_look(&mut self, last: Result<(), Status>, what: &str) {
        let metrics = &self.backend.metrics.controllers;
        let waiting = self.watches.iter().map(|watch| watch.events.len()).sum();
        metrics.passed(what, self.woken.elapsed(), waiting);
        metrics.received(what, std::mem::take(&mut self.received));
        self.wait_or_retry(last, what).await;
        self.woken = Instant::now();
    }

    async fn wait_or_retry(&mut self, last: Result<(), Status>, what: &str) {
        let Err(error) = last else {
            self.pause = PAUSE;
            return self.wait().await;
        };
        tracing::warn!(%error, "cannot sync {what}; retrying");
        let pause = self.pause;
        self.pause = tokio::select! {
            () = self.wait() => PAUSE,
            () = tokio::time::sleep(pause) => (2 * pause).min(PAUSE_MAX),
        };
    }
}
