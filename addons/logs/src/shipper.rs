//! The main loop: read a batch, deliver it, store the positions.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, Pod};
use keelson_base::Shutdown;
use keelson_client::{EventType, Informer, Recorder};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::checkpoint::Checkpoint;
use crate::discovery::Discovery;
use crate::flags::Flags;
use crate::journal_queue::JournalQueue;
use crate::limits::{HOLD, JOURNAL_QUEUE, LABEL_FIELDS_MAX, LINGER, RETRY_MAX, RETRY_MIN};
use crate::metrics::Metrics;
use crate::record::{Container, Origin, Record};
use crate::sink::{Outcome, Rejection, Sink};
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
    /// By event reason.
    pub last_warnings: HashMap<&'static str, (String, Instant)>,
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
        let (queue, incoming) = mpsc::channel(JOURNAL_QUEUE);
        let mut journal = JournalQueue::new(incoming);
        if self.flags.journal {
            tokio::spawn(crate::journal::follow(
                self.flags.journal_units.clone(),
                checkpoint.journal_cursor.clone(),
                queue,
            ));
        }
        while !self.shutdown.is_set() && self.destination.borrow().is_some() {
            let mut batch = journal.read(Instant::now());
            let journal_has_more = batch.len() >= JOURNAL_QUEUE / 2;
            let files_have_more = tailer.read(&mut batch);
            if batch.is_empty() {
                tokio::select! {
                    () = tailer.changed() => {}
                    () = journal.ready() => {}
                    _ = self.destination.changed() => {}
                    () = self.shutdown.wait() => {}
                }
                continue;
            }
            let held = tokio::select! {
                held = self.deliver(batch) => held,
                never = keep_refreshed(&mut tailer) => match never {},
            };
            let Some(held) = held else { break };
            let until = Instant::now() + HOLD;
            held.iter().for_each(|origin| tailer.hold(origin, until));
            checkpoint.files = tailer.positions();
            checkpoint.journal_cursor = journal.settle(&held, until).or(checkpoint.journal_cursor);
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

    /// Retries until the batch is delivered, and returns the sources whose lines the sink does not take at present.
    /// Returns `None` at shutdown, or when the destination is removed.
    async fn deliver(&mut self, mut batch: Vec<Record>) -> Option<Vec<Arc<Origin>>> {
        let (mut pause, mut held) = (RETRY_MIN, Vec::new());
        loop {
            let destination = self.destination.borrow_and_update().clone()?;
            batch.retain(|record| !destination.sink.excludes(record) && !held.contains(&record.origin));
            if batch.is_empty() {
                return Some(held);
            }
            let outcome = destination.sink.send(&batch).await;
            self.report_offenders(&destination.sink);
            match outcome {
                Ok(outcome) => {
                    let taken = batch
                        .drain(..outcome.count)
                        .filter(|record| !outcome.held.contains(&record.origin));
                    self.report(taken.count(), &outcome);
                    held.extend(outcome.held);
                    if batch.is_empty() {
                        return Some(held);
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
                        Ok(()) = self.destination.changed() => (pause, self.last_warnings) = (RETRY_MIN,
                            HashMap::new()),
                        () = self.shutdown.wait() => return None,
                    }
                }
            }
        }
    }

    fn report(&mut self, mut sent: usize, outcome: &Outcome) {
        if let Some(Rejection { lines, reason }) = &outcome.rejection {
            sent -= lines;
            self.metrics.rejected.inc_by(*lines as u64);
            self.warn("LinesRejected", &format!("the sink rejected lines: {reason}"));
        }
        self.metrics.sent.inc_by(sent as u64);
        for (reason, message) in &outcome.warnings {
            self.warn(reason, message);
        }
    }

    fn report_offenders(&self, sink: &Sink) {
        for container in sink.take_label_offenders() {
            let message = format!(
                "This namespace's pods have more than {LABEL_FIELDS_MAX} label keys. Log records carry the \
                 others in kubernetes.extra_labels"
            );
            self.warn_pod(container, "TooManyLogLabels", message);
        }
        for container in sink.take_stream_offenders() {
            let message = "This namespace has used its share of Loki streams on this node. Further \
                containers share the stream with the label overflow";
            self.warn_pod(container, "TooManyLogStreams", message.to_owned());
        }
    }

    fn warn_pod(&self, container: Container, reason: &'static str, message: String) {
        let pod = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(container.namespace),
            name: Some(container.pod),
            uid: Some(container.pod_uid),
            ..ObjectReference::default()
        };
        self.recorder.event_on(pod, EventType::Warning, reason, message);
    }

    fn warn(&mut self, reason: &'static str, message: &str) {
        if self.last_warnings.get(reason).is_some_and(|(last, time)| {
            time.elapsed()
                < if last == message {
                    WARNING_PERIOD
                } else {
                    RETRY_MAX
                }
        }) {
            return;
        }
        self.last_warnings
            .insert(reason, (message.to_owned(), Instant::now()));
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
