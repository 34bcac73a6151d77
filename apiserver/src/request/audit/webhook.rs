//! The audit webhook: sends events in batches, or one by one while each request waits.
//!
//! The batch queue is bounded by count and by bytes. If the webhook falls behind, events are dropped and counted in
//! `apiserver_audit_error_total{plugin="buffered"}`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::event;
use super::log::{FLUSH_PATIENCE, places};
use crate::limits::{AUDIT_BATCHES_AT_ONCE, AUDIT_QUEUE_BYTES_MAX};
use crate::options::{AuditOptions, AuditWebhookMode};
use crate::outbound::kubeconfig::Remote;
use crate::request::audit::metrics::Audits;

/// How long one question may take, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Times a batch is sent, and how the pause between them grows, as upstream.
const ATTEMPTS: u32 = 5;
const GROWTH: f64 = 1.5;

type Waiting = (Bytes, OwnedSemaphorePermit);

/// The way to the webhook; clones share it.
#[derive(Clone)]
pub struct Webhook {
    sender: Arc<Sender>,
    /// `None`: requests wait for the webhook.
    queue: Option<mpsc::Sender<Waiting>>,
    /// Bytes that may still be queued.
    room: Arc<Semaphore>,
    /// No more waiting for full batches.
    ending: watch::Sender<bool>,
    dropped: Counter,
    is_dropping: Arc<AtomicBool>,
}

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Webhook({})", self.sender.remote.address)
    }
}

/// How events are gathered.
struct Batching {
    events_max: usize,
    wait: Duration,
    /// `None`: as often as there are batches.
    throttle: Option<Throttle>,
}

impl Webhook {
    /// # Errors
    /// A configuration that cannot be used.
    pub fn new(config: &Path, options: &AuditOptions, metrics: &Audits) -> Result<Self, String> {
        let remote = Remote::load(config)?;

        let sender = Arc::new(Sender {
            remote,
            first_pause: options.audit_webhook_initial_backoff,
            failed: metrics.lost("webhook"),
        });
        let ending = watch::Sender::new(false);
        let batching = Batching {
            events_max: options.audit_webhook_batch_max_size.max(1),
            wait: options.audit_webhook_batch_max_wait,
            throttle: options.audit_webhook_batch_throttle_enable.then(|| {
                let per_second = options.audit_webhook_batch_throttle_qps;
                Throttle::new(
                    per_second,
                    options.audit_webhook_batch_throttle_burst,
                    Instant::now(),
                )
            }),
        };
        let queue = (options.audit_webhook_mode == AuditWebhookMode::Batch).then(|| {
            let (queue, waiting) = mpsc::channel(options.audit_webhook_batch_buffer_size.max(1));
            tokio::spawn(send_batches(
                waiting,
                sender.clone(),
                batching,
                ending.subscribe(),
            ));
            queue
        });
        Ok(Self {
            sender,
            queue,
            room: Arc::new(Semaphore::new(AUDIT_QUEUE_BYTES_MAX as usize)),
            ending,
            dropped: metrics.lost("buffered"),
            is_dropping: Arc::default(),
        })
    }

    /// Queues an event, or sends it and waits. Returns false if the event is lost.
    pub async fn write(&self, line: Bytes) -> bool {
        match &self.queue {
            None => self.sender.send(&[line]).await,
            Some(queue) => self.enqueue(queue, line),
        }
    }

    fn enqueue(&self, queue: &mpsc::Sender<Waiting>, line: Bytes) -> bool {
        let room = self.room.clone().try_acquire_many_owned(places(&line));
        let is_queued = room.is_ok_and(|room| queue.try_send((line, room)).is_ok());
        let was_dropping = self.is_dropping.swap(!is_queued, Ordering::Relaxed);
        if !is_queued {
            self.dropped.inc();
            // Once, not for every event.
            if !was_dropping {
                tracing::warn!("dropping audit events: the audit webhook queue is full");
            }
        }
        is_queued
    }

    /// Returns once everything that was queued is sent, or after a moment.
    pub async fn flush(&self) {
        self.ending.send_replace(true);
        let all = self.room.acquire_many(AUDIT_QUEUE_BYTES_MAX);
        if tokio::time::timeout(FLUSH_PATIENCE, all).await.is_err() {
            tracing::warn!("audit events for the webhook were still queued at shutdown");
        }
    }
}

/// Sends what is queued, for as long as anybody can queue.
async fn send_batches(
    mut queue: mpsc::Receiver<Waiting>,
    sender: Arc<Sender>,
    mut batching: Batching,
    mut ending: watch::Receiver<bool>,
) {
    let places = Arc::new(Semaphore::new(AUDIT_BATCHES_AT_ONCE));
    while let Some(batch) = next_batch(&mut queue, batching.events_max, batching.wait, &mut ending).await {
        if let Some(throttle) = &mut batching.throttle {
            tokio::time::sleep(throttle.pause(Instant::now())).await;
        }
        let place = places.clone().acquire_owned().await;
        let sender = sender.clone();
        tokio::spawn(async move {
            // What the events take of the queue is free once they are sent.
            let (lines, _rooms): (Vec<Bytes>, Vec<OwnedSemaphorePermit>) = batch.into_iter().unzip();
            sender.send(&lines).await;
            drop(place);
        });
    }
}

/// The first event and those that come within `wait` of it; `None`: there will be no more.
async fn next_batch<T>(
    queue: &mut mpsc::Receiver<T>,
    events_max: usize,
    wait: Duration,
    ending: &mut watch::Receiver<bool>,
) -> Option<Vec<T>> {
    let mut batch = vec![queue.recv().await?];
    let late = tokio::time::sleep(wait);
    tokio::pin!(late);
    while batch.len() < events_max {
        tokio::select! {
            biased;
            event = queue.recv() => match event {
                Some(event) => batch.push(event),
                None => break,
            },
            () = &mut late => break,
            // Fails only where nobody is left to end it.
            _ = ending.wait_for(|is_ending| *is_ending) => break,
        }
    }
    Some(batch)
}

/// So many batches a second, and some more at once after a rest.
struct Throttle {
    per_second: f64,
    burst: f64,
    left: f64,
    at: Instant,
}

impl Throttle {
    fn new(per_second: f64, burst: u32, now: Instant) -> Self {
        let burst = f64::from(burst.max(1));
        Self {
            per_second: per_second.max(f64::MIN_POSITIVE),
            burst,
            left: burst,
            at: now,
        }
    }

    /// How long the next batch has to wait.
    fn pause(&mut self, now: Instant) -> Duration {
        let gained = now.duration_since(self.at).as_secs_f64() * self.per_second;
        self.left = (self.left + gained).min(self.burst) - 1.0;
        self.at = now;
        let wait = (-self.left / self.per_second).max(0.0);
        Duration::try_from_secs_f64(wait).unwrap_or(Duration::MAX)
    }
}

/// Sends batches, each again for a while.
struct Sender {
    remote: Remote,

    first_pause: Duration,
    failed: Counter,
}

impl Sender {
    async fn send(&self, lines: &[Bytes]) -> bool {
        let list = event::list(lines);
        let mut pause = self.first_pause;
        for attempt in 1..=ATTEMPTS {
            // As upstream, every failure is retried.
            let why = match self.remote.post_json(list.clone(), TIMEOUT).await {
                Ok(response) if response.status().is_success() => return true,
                Ok(response) => format!("the webhook returned {}", response.status()),
                Err(error) => error.to_string(),
            };
            if attempt == ATTEMPTS {
                self.failed.inc_by(lines.len() as u64);
                let events = lines.len();
                tracing::error!(events, why, "audit events lost: all attempts to send them failed");
                break;
            }
            tokio::time::sleep(pause.mul_f64(1.0 + 0.2 * rand::random::<f64>())).await;
            pause = pause.mul_f64(GROWTH);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_throttled_after_a_burst() {
        let start = Instant::now();
        let mut throttle = Throttle::new(10.0, 2, start);
        let pauses = [0, 0, 0, 1000].map(|after| {
            let pause = throttle.pause(start + Duration::from_millis(after));
            (pause.as_secs_f64() * 1000.0).round() as u64
        });
        assert_eq!(pauses, [0, 0, 100, 0]);
    }

    #[tokio::test]
    async fn a_batch_is_full_or_late_or_the_last() {
        let (events, mut queue) = mpsc::channel(10);
        let (end, mut ending) = watch::channel(false);
        let (soon, never) = (Duration::from_millis(20), Duration::from_secs(3600));
        for event in 0..5 {
            events.send(event).await.unwrap();
        }
        let full = next_batch(&mut queue, 3, never, &mut ending).await;
        assert_eq!(full, Some(vec![0, 1, 2]));
        let start = Instant::now();
        let late = next_batch(&mut queue, 3, soon, &mut ending).await;
        assert_eq!(late, Some(vec![3, 4]));
        assert!(start.elapsed() >= soon);
        events.send(5).await.unwrap();
        end.send_replace(true);
        let last = next_batch(&mut queue, 3, never, &mut ending).await;
        assert_eq!(last, Some(vec![5]));
        drop(events);
        assert_eq!(next_batch(&mut queue, 3, never, &mut ending).await, None);
    }
}
