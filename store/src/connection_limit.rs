//! Limits a listener's concurrent connections. Further connections wait in the accept queue.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A semaphore that counts waits.
pub struct ConnectionLimit {
    free: Arc<Semaphore>,
    /// How often the limit was reached.
    held: Counter,
}

impl ConnectionLimit {
    /// Allows `most` concurrent connections.
    pub fn new(most: usize, held: Counter) -> Self {
        let free = Arc::new(Semaphore::new(most));
        Self { free, held }
    }

    /// Waits for a permit, which is released when dropped.
    pub async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.free.clone().try_acquire_owned() {
            return Some(permit);
        }
        self.held.inc();
        self.free.clone().acquire_owned().await.ok()
    }
}
