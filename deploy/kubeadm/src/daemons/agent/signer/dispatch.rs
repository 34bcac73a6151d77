//! Passes signing requests to a handler in turn. One that fails is retried after the others, so it cannot block them.

use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest as Csr;
use tokio::time::{Instant, timeout_at};

use super::queue::SigningQueue;
use crate::io::text::{describe, printable};

const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// An error may quote a name of any length.
const ERROR_BYTES_MAX: usize = 500;

pub(super) struct Retries {
    /// From the oldest failure that has not been retried.
    pub(super) delay: Duration,
    /// This long after the last request has arrived, they are left to the slow pass.
    pub(super) window: Duration,
    pub(super) slow_pass_interval: Duration,
}

/// Runs until `requests` ends or fails.
pub(super) async fn run<E>(
    requests: impl Stream<Item = Result<Csr, E>>,
    retries: Retries,
    mut handle: impl AsyncFnMut(&Csr) -> anyhow::Result<()>,
) -> Result<(), E> {
    let mut requests = std::pin::pin!(requests);
    let (mut queue, mut failed) = (SigningQueue::default(), SigningQueue::default());
    let (mut last_arrival, mut last_warning) = (Instant::now(), None);
    let mut retry_at = None;
    loop {
        if retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            queue.append(std::mem::take(&mut failed));
        }
        // Everything that has arrived enters the queue before the next turn.
        let arrived = if let Some(arrived) = requests.next().now_or_never() {
            arrived
        } else if let Some(csr) = queue.pop() {
            if let Err(error) = handle(&csr).await {
                warn(&csr, &error, &mut last_warning);
                failed.push(csr);
                let is_recent = last_arrival.elapsed() < retries.window;
                let due = Instant::now()
                    + if is_recent {
                        retries.delay
                    } else {
                        retries.slow_pass_interval
                    };
                retry_at = Some(retry_at.map_or(due, |at: Instant| at.min(due)));
            }
            continue;
        } else if let Some(at) = retry_at {
            let Ok(arrived) = timeout_at(at, requests.next()).await else {
                continue;
            };
            arrived
        } else {
            requests.next().await
        };
        let Some(csr) = arrived else { return Ok(()) };
        queue.push(csr?);
        last_arrival = Instant::now();
    }
}

/// Limits the rate, because workers can cause any number of failures.
fn warn(csr: &Csr, error: &anyhow::Error, last_warning: &mut Option<Instant>) {
    if last_warning.is_none_or(|last| last.elapsed() > WARNING_INTERVAL) {
        let error = printable(&describe(error), ERROR_BYTES_MAX);
        tracing::warn!(
            requester = csr.spec.username,
            error,
            "failed to sign an add-on certificate"
        );
        *last_warning = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;
    use futures::stream;
    use kube::ResourceExt;
    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::super::queue::tests::request;
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// The attempts for two workers' requests: `a`, which fails twice, and `b`. Ends once `a` succeeds, or after `limit`.
    async fn attempts(window: Duration, slow_pass_interval: Duration, limit: Duration) -> String {
        let requests = ["a", "b"].map(|name| anyhow::Ok(request(name, name)));
        let (mut attempts, succeeded) = (String::new(), Notify::new());
        let idle = stream::pending().take_until(async { timeout(limit, succeeded.notified()).await });
        let retries = Retries {
            delay: Duration::ZERO,
            window,
            slow_pass_interval,
        };
        let running = run(stream::iter(requests).chain(idle), retries, async |csr| {
            attempts.push_str(&csr.name_any());
            if csr.name_any() == "a" {
                ensure!(attempts.matches('a').count() > 2);
                succeeded.notify_one();
            }
            Ok(())
        });
        running.await.unwrap();
        attempts
    }

    #[tokio::test]
    async fn retries_a_failed_request_after_the_others() {
        assert_eq!(attempts(Duration::MAX, LONG * 2, LONG).await, "abaa");
    }

    /// Each turn of another worker brings a new request, so the queue is never idle.
    #[tokio::test]
    async fn retries_while_other_requests_keep_arriving() {
        const TURNS_MAX: usize = 100;
        let (sender, requests) = futures::channel::mpsc::unbounded();
        let send = |name| sender.unbounded_send(anyhow::Ok(request(name, name))).unwrap();
        send("a");
        let retries = Retries {
            delay: Duration::ZERO,
            window: Duration::MAX,
            slow_pass_interval: LONG,
        };
        let mut attempts = String::new();
        let running = run(requests, retries, async |csr| {
            attempts.push_str(&csr.name_any());
            if attempts.matches('a').count() == 2 || attempts.len() == TURNS_MAX {
                sender.close_channel();
            } else {
                send("b");
            }
            ensure!(csr.name_any() == "b");
            Ok(())
        });
        running.await.unwrap();
        assert_eq!(attempts.matches('a').count(), 2, "{attempts}");
    }

    #[tokio::test]
    async fn leaves_retries_to_the_slow_pass_after_the_window() {
        assert_eq!(
            attempts(Duration::ZERO, LONG, Duration::from_millis(100)).await,
            "ab"
        );
        assert_eq!(
            attempts(Duration::ZERO, Duration::from_millis(1), LONG).await,
            "abaa"
        );
    }
}
