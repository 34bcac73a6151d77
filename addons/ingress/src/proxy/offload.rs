//! Runs blocking work beside the workers. A namespace gets one thread at a time, so it cannot delay the others.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

#[derive(Default)]
pub struct Offload {
    by_namespace: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Offload {
    /// Returns `None` if the work panics or the process is ending.
    pub async fn run<T: Send + 'static>(
        &self,
        namespace: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.semaphore(namespace).acquire_owned().await.ok()?;
        let work = move || {
            let _permit = permit;
            work()
        };
        tokio::task::spawn_blocking(work).await.ok()
    }

    fn semaphore(&self, namespace: &str) -> Arc<Semaphore> {
        let mut by_namespace = self.by_namespace.lock();
        by_namespace
            .get(namespace)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                by_namespace.retain(|_, semaphore| semaphore.strong_count() > 0);
                let semaphore = Arc::new(Semaphore::new(1));
                by_namespace.insert(namespace.to_owned(), Arc::downgrade(&semaphore));
                semaphore
            })
    }
}
