//! The connection limit. A few connections over it receive 429; the rest wait in the listen queue.

use std::sync::Arc;

use keelson_base::files;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{CONNECTIONS_MAX, FILES_RESERVED, REFUSALS_MAX};

/// The places of all connections.
#[derive(Debug)]
pub struct ConnectionLimit {
    served: Arc<Semaphore>,
    refused: Arc<Semaphore>,
    most: usize,
}

/// One connection's place, until it is dropped.
#[derive(Debug)]
pub enum Place {
    Served(OwnedSemaphorePermit),
    Refused(OwnedSemaphorePermit),
}

impl ConnectionLimit {
    /// `CONNECTIONS_MAX`, or what the process may open beside its own files.
    pub fn new() -> Self {
        Self::of(most(files::raise_limit()))
    }

    fn of(most: usize) -> Self {
        Self {
            served: Arc::new(Semaphore::new(most)),
            refused: Arc::new(Semaphore::new(REFUSALS_MAX)),
            most,
        }
    }

    /// How many connections are served at one time.
    pub fn most(&self) -> usize {
        self.most
    }

    /// Waits until one more connection can be taken, if only to be refused.
    pub async fn wait(&self) -> Waited {
        let refusal = self.refused.clone().acquire_owned().await;
        Waited(refusal.expect("the semaphore is never closed"))
    }

    /// The place of a connection that was taken.
    pub fn take(&self, waited: Waited) -> Place {
        match self.served.clone().try_acquire_owned() {
            Ok(place) => Place::Served(place),
            Err(_) => Place::Refused(waited.0),
        }
    }
}

/// The right to take one connection.
#[derive(Debug)]
pub struct Waited(OwnedSemaphorePermit);

fn most(files: usize) -> usize {
    files.saturating_sub(FILES_RESERVED).clamp(1, CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn connections_leave_files_for_the_server_itself() {
        for (files, want) in [
            (usize::MAX, CONNECTIONS_MAX),
            (CONNECTIONS_MAX, CONNECTIONS_MAX - FILES_RESERVED),
            (1_024, 1_024 - FILES_RESERVED),
            (10, 1),
        ] {
            assert_eq!(most(files), want, "{files} files");
        }
    }

    #[test]
    fn beyond_the_served_some_are_refused_and_the_rest_wait() {
        let places = ConnectionLimit::of(2);
        let take = || places.wait().now_or_never().map(|waited| places.take(waited));
        let served = [take(), take()];
        assert!(served.iter().all(|place| matches!(place, Some(Place::Served(_)))));
        let mut refused: Vec<_> = (0..REFUSALS_MAX).map(|_| take()).collect();
        assert!(
            refused
                .iter()
                .all(|place| matches!(place, Some(Place::Refused(_))))
        );
        assert!(take().is_none(), "the next waits");
        refused.pop();
        assert!(matches!(take(), Some(Place::Refused(_))));
        drop((served, refused));
        assert!(matches!(take(), Some(Place::Served(_))));
    }
}
