//! Lets equal queries share one exchange. Many open queries for one name would make a forger's guess likely.

use std::collections::HashMap;
use std::io::{Error, Result};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// The transport, and the query without its ID, as in the cache.
type Key = (bool, Vec<u8>);
type Outcome = OnceCell<std::result::Result<Vec<u8>, Arc<Error>>>;

/// The open queries, with the number of clients that wait for each. The clients' shares bound them.
#[derive(Default)]
pub(crate) struct Joined(Mutex<HashMap<Key, (usize, Arc<Outcome>)>>);

struct Waiter<'a>(&'a Joined, Key);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut open = self.0.0.lock();
        match open.get_mut(&self.1) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => _ = open.remove(&self.1),
        }
    }
}

impl Joined {
    /// Runs `exchange` unless an equal query is open. If the client that runs it leaves, another takes over.
    pub(crate) async fn run(
        &self,
        key: Key,
        exchange: impl Future<Output = Result<Vec<u8>>>,
    ) -> Result<Vec<u8>> {
        let outcome = {
            let mut open = self.0.lock();
            let (count, outcome) = open.entry(key.clone()).or_default();
            *count += 1;
            if outcome.initialized() {
                *outcome = Arc::default();
            }
            outcome.clone()
        };
        let _waiter = Waiter(self, key);
        let shared = outcome
            .get_or_init(|| async { exchange.await.map_err(Arc::new) })
            .await;
        shared.clone().map_err(|error| Error::new(error.kind(), error))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn another_client_takes_over_and_nothing_is_left() {
        let joined = Joined::default();
        let mut first = Box::pin(joined.run((false, vec![1]), std::future::pending()));
        let mut second = Box::pin(joined.run((false, vec![1]), async { Ok(vec![2]) }));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(second.await.unwrap(), [2]);
        assert!(joined.0.lock().is_empty());
    }
}
