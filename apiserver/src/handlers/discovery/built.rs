//! Keeps the OpenAPI documents that clients have asked for lately.
//!
//! A document is built once for each hash of its sources, on a blocking thread, and its requests share that build.
//! One revision of each document is kept. A build that has not started is dropped once it is outdated and nobody waits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use keelson_machinery::Status;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::compressed::Compressed;
use crate::limits::{OPENAPI_BUILDS_AT_ONCE, OPENAPI_IDLE_TIME};

pub(super) struct Built {
    slots: Mutex<HashMap<String, Slot>>,
    turns: Semaphore,
}

struct Slot {
    hash: String,
    document: watch::Receiver<Option<Compressed>>,
    asked: Instant,
}

impl Built {
    pub(super) fn new() -> Self {
        Self {
            slots: Mutex::default(),
            turns: Semaphore::new(OPENAPI_BUILDS_AT_ONCE),
        }
    }

    /// The document `name` whose sources have this hash.
    pub(super) async fn get(
        self: &Arc<Self>,
        name: String,
        hash: &str,
        build: impl FnOnce() -> Compressed + Send + 'static,
    ) -> Result<Compressed, Status> {
        let mut document = self.subscribe(name, hash, build);
        let built = document
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|built| (*built).clone());
        built.ok_or_else(|| Status::internal("failed to build the OpenAPI document"))
    }

    fn subscribe(
        self: &Arc<Self>,
        name: String,
        hash: &str,
        build: impl FnOnce() -> Compressed + Send + 'static,
    ) -> watch::Receiver<Option<Compressed>> {
        let mut slots = self.slots.lock();
        // A build that failed has closed its channel.
        if let Some(slot) = slots.get_mut(&name)
            && slot.hash == hash
            && slot.document.has_changed().is_ok()
        {
            slot.asked = Instant::now();
            return slot.document.clone();
        }
        let (sender, document) = watch::channel(None);
        let slot = Slot {
            hash: hash.to_owned(),
            document: document.clone(),
            asked: Instant::now(),
        };
        slots.insert(name, slot);
        tokio::spawn(self.clone().keep(sender, build));
        document
    }

    /// Builds a document, and ends when it has been replaced or has expired.
    async fn keep(
        self: Arc<Self>,
        sender: watch::Sender<Option<Compressed>>,
        build: impl FnOnce() -> Compressed + Send + 'static,
    ) {
        let turn = tokio::select! {
            biased;
            () = sender.closed() => return,
            turn = self.turns.acquire() => turn,
        };
        let Ok(document) = tokio::task::spawn_blocking(build).await else {
            return;
        };
        drop(turn);
        sender.send_replace(Some(document));
        while tokio::time::timeout(OPENAPI_IDLE_TIME, sender.closed())
            .await
            .is_err()
        {
            self.expire(Instant::now());
        }
    }

    fn expire(&self, now: Instant) {
        self.slots
            .lock()
            .retain(|_, slot| now.saturating_duration_since(slot.asked) < OPENAPI_IDLE_TIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn get(built: &Arc<Built>, hash: &str, byte: u8) -> u8 {
        built
            .get("v2".to_owned(), hash, move || Compressed::new(&[byte]))
            .await
            .unwrap()
            .block(0)
            .unwrap()[0]
    }

    #[tokio::test]
    async fn builds_once_for_each_hash_until_it_expires() {
        let built = Arc::new(Built::new());
        let (first, second) = tokio::join!(get(&built, "a", 1), get(&built, "a", 2));
        assert_eq!(first, second);
        assert_eq!(get(&built, "a", 3).await, first);
        assert_eq!(get(&built, "b", 4).await, 4);
        built.expire(Instant::now() + OPENAPI_IDLE_TIME);
        assert_eq!(get(&built, "b", 5).await, 5);
    }

    #[tokio::test]
    async fn other_requests_run_while_a_document_is_built() {
        let built = Arc::new(Built::new());
        let (sender, receiver) = std::sync::mpsc::channel();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let building = built.get("v2".to_owned(), "a", move || {
            started.send(()).unwrap();
            Compressed::new(&[receiver.recv().unwrap()])
        });
        let other = async {
            has_started.await.unwrap();
            sender.send(1_u8).unwrap();
        };
        let (document, ()) = tokio::join!(building, other);
        assert_eq!(document.unwrap().block(0).unwrap()[0], 1);
    }

    #[tokio::test]
    async fn retries_a_failed_build() {
        let built = Arc::new(Built::new());
        assert!(
            built
                .get("v2".to_owned(), "a", || panic!("broken"))
                .await
                .is_err()
        );
        assert_eq!(get(&built, "a", 1).await, 1);
    }
}
