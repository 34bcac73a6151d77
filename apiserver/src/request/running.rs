//! The resources that a long-running request holds until it ends.

use std::sync::OnceLock;

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::OwnedSemaphorePermit;

use super::audit::Record;

/// A long-running request while it lives, with its place among them.
#[derive(Debug)]
pub struct Running {
    gauge: Gauge,
    _place: Option<OwnedSemaphorePermit>,
    ending: OnceLock<Box<Record>>,
}

impl Running {
    pub(crate) fn new(gauge: Gauge, place: Option<OwnedSemaphorePermit>) -> Self {
        gauge.inc();
        Self {
            gauge,
            _place: place,
            ending: OnceLock::new(),
        }
    }

    /// Drops this at the request's end.
    pub fn end_with(&self, ending: Box<Record>) {
        // A request is answered once.
        let _ = self.ending.set(ending);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}
