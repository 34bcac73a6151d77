//! Restarts background tasks after a panic.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;

/// Before a task that panicked is started again.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs a task until it returns. One that panics is started again: nobody would miss it before the server has fallen behind.
pub async fn keep<F: Future<Output = ()>>(task: &'static str, start: impl Fn() -> F) {
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        tracing::error!(task, "background task panicked; restarting it");
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_started_again() {
        let starts = AtomicUsize::new(0);
        let start = || async {
            assert!(
                starts.fetch_add(1, Ordering::Relaxed) > 0,
                "the first start fails"
            );
        };
        keep("test", start).await;
        assert_eq!(starts.load(Ordering::Relaxed), 2);
    }
}
