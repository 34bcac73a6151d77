//! The main loop: read a batch, deliver it, store the positions.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use keelson_base::Shutdown;
use keelson_client::{EventType, Informer, Recorder};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::checkpoint::Checkpoint;
use crate::discovery::Discovery;
use crate::flags::Flags;
use crate::limits::{JOURNAL_QUEUE, LINGER, RETRY_MAX, RETRY_MIN};
use crate::metrics::Metrics;
use crate::record::{Container, Record};
use crate::sink::{Rejection, Sink};
use crate::tailer::Tailer;

/// How often the same warning is repeated. Warnings are shipped too, so an unlimited rate would feed itself.
const WARNING_PERIOD: Duration = Duration::from_secs(60);

/// A sink with the ConfigMap that defines it.
pub struct Destination {
    pub sink: Sink,
    pub config_map: Arc<ConfigMap>,
}

pub struct Shipper {
    pub flags: Flags,
    pub destination: watch::Receiver<Option<Arc<Destination>>>,
    pub pods: Informer<Pod>,
    pub recorder: Recorder,
    pub metrics: Metrics,
    pub shutdown: Shutdown,
    pub last_warning: Option<(String, Instant)>,
}

impl Shipper {
    /// Runs until shutdown. No log is open while there is no destination.
    pub async fn run(mut self) -> anyhow::Result<()> {
        loop {
            let ready = async {
                self.pods.synced().await;
                self.destination.wait_for(Option::is_some).await.map(drop)
            };
            tokio::select! {
                biased;
                () = self.shutdown.wait() => return Ok(()),
                ready = ready => ready?,
            }
            self.ship().await?;
        }
    }

    async fn ship(&mut self) -> anyhow::Result<()> {
        let mut checkpoint = Checkpoint::load(&self.flags.state_dir);
        let mut tailer = self.tailer(&checkpoint).context("cannot watch log files")?;
        let (queue, mut journal) = mpsc::channel(JOURNAL_QUEUE);
        if self.flags.journal {
            tokio::spawn(crate::journal::follow(
                self.flags.journal_units.clone(),
                checkpoint.journal_cursor.clone(),
                queue,
            ));
        }
        let mut batch: Vec<Record> = Vec::new();
        while !self.shutdown.is_set() && self.destination.borrow().is_some() {
            batch.extend(std::iter::from_fn(|| journal.try_recv().ok()).take(JOURNAL_QUEUE));
            if let Some(last) = batch.last() {
                checkpoint.journal_cursor = Some(last.position.clone());
            }
            let journal_has_more = batch.len() >= JOURNAL_QUEUE / 2;
            let files_have_more = tailer.read(&mut batch);
            if batch.is_empty() {
                tokio::select! {
                    () = tailer.changed() => {}
                    Some(record) = journal.recv() => batch.push(record),
                    _ = self.destination.changed() => {}
                    () = self.shutdown.wait() => {}
                }
                continue;
            }
            checkpoint.files = tailer.positions();
            let delivered = tokio::select! {
                delivered = self.deliver(std::mem::take(&mut batch)) => delivered,
                never = keep_refreshed(&mut tailer) => match never {},
            };
            if !delivered {
                break;
            }
            if let Err(error) = checkpoint.save(&self.flags.state_dir) {
                self.warn(
                    "CheckpointFailed",
                    &format!("cannot store positions; a restart will repeat lines: {error}"),
                );
            }
            if !files_have_more && !journal_has_more {
                _ = tokio::time::timeout(LINGER, keep_refreshed(&mut tailer)).await;
            }
        }
        Ok(())
    }

    fn tailer(&self, checkpoint: &Checkpoint) -> std::io::Result<Tailer> {
        let discovery = Discovery::new(
            self.flags.pod_logs_dir.clone(),
            self.flags.component_logs_dir.clone(),
        )?;
        let pods = self.pods.clone();
        let describe = move |container: &mut Container| {
            if let Some(pod) = pods.get(&container.namespace, &container.pod) {
                container.describe(&pod);
            }
        };
        Ok(Tailer::new(
            discovery,
            checkpoint.files.clone(),
            Box::new(describe),
            self.metrics.clone(),
        ))
    }

    /// Retries until the batch is delivered. Returns false at shutdown, or when the destination is removed.
    async fn deliver(&mut self, mut batch: Vec<Record>) -> bool {
        let mut pause = RETRY_MIN;
        loop {
            let Some(destination) = self.destination.borrow_and_update().clone() else {
                return false;
            };
            batch.retain(|record| !destination.sink.excludes(record));
            if batch.is_empty() {
                return true;
            }
            match destination.sink.send(&batch).await {
                Ok((count, rejection)) => {
                    batch.drain(..count);
                    self.count(count, rejection);
                    if batch.is_empty() {
                        return true;
                    }
                }
                Err(error) => {
                    self.metrics.failures.inc();
                    self.warn(
                        "DeliveryFailed",
                        &format!(
                            "cannot send logs; retrying: {}",
                            keelson_base::error::chain(&error)
                        ),
                    );
                    tokio::select! {
                        () = sleep(pause) => pause = RETRY_MAX.min(pause * 2),
                        Ok(()) = self.destination.changed() => (pause, self.last_warning) = (RETRY_MIN, None),
                        () = self.shutdown.wait() => return false,
                    }
                }
            }
        }
    }

    fn count(&mut self, mut sent: usize, rejection: Option<Rejection>) {
        if let Some(Rejection { lines, reason }) = rejection {
            sent -= lines;
            self.metrics.rejected.inc_by(lines as u64);
            self.warn("LinesRejected", &format!("the sink rejected lines: {reason}"));
        }
        self.metrics.sent.inc_by(sent as u64);
    }

    fn warn(&mut self, reason: &str, message: &str) {
        if self.last_warning.as_ref().is_some_and(|(last, time)| {
            time.elapsed()
                < if last == message {
                    WARNING_PERIOD
                } else {
                    RETRY_MAX
                }
        }) {
            return;
        }
        self.last_warning = Some((message.to_owned(), Instant::now()));
        tracing::warn!("{message}");
        if let Some(destination) = &*self.destination.borrow() {
            self.recorder
                .event(&*destination.config_map, EventType::Warning, reason, message);
        }
    }
}

/// Keeps opening new files while nothing is read, so that they outlive their pod.
async fn keep_refreshed(tailer: &mut Tailer) -> Infallible {
    loop {
        sleep(LINGER / 2).await;
        tailer.changed().await;
        tailer.refresh();
    }
}
