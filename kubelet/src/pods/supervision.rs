//! Keeps a pod whose worker panics from being abandoned.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;

/// Runs `attempt` until it ends without a panic. It is told whether it is the first. After a panic, this calls
/// `report` and pauses.
pub(super) async fn until_done<F: Future<Output = ()>>(
    pause: Duration,
    attempt: impl Fn(bool) -> F,
    report: impl Fn(),
) {
    let mut is_first = true;
    while AssertUnwindSafe(attempt(is_first)).catch_unwind().await.is_err() {
        report();
        is_first = false;
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_a_panic_and_tries_again() {
        let reports = std::cell::Cell::new(0);
        let attempt = async |is_first: bool| assert!(!is_first);
        until_done(Duration::ZERO, attempt, || reports.set(reports.get() + 1)).await;
        assert_eq!(reports.get(), 1);
    }
}
