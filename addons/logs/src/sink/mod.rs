//! Sends batches. The protocol modules encode them and interpret responses; `transport` does the I/O.

mod address;
mod elasticsearch;
mod label_budget;
mod loki;
mod stream_budget;
mod syslog;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use http::{Method, StatusCode};
use parking_lot::Mutex;

use self::elasticsearch::Labels;
use self::label_budget::LabelBudget;
use self::stream_budget::StreamBudget;
use self::transport::Transport;
use crate::config::{Config, ConfigError, Protocol};
use crate::limits::SEND_TIMEOUT;
use crate::record::{Container, Origin, Record};

/// A failure after which the batch is sent again.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("timed out")]
    Timeout,
    /// Without the body, which can quote log lines.
    #[error("the sink responded with {0}")]
    Status(StatusCode),
    #[error("the response is not from a bulk API")]
    NotBulk,
    #[error("the index does not accept documents: {0}")]
    Index(String),
    /// The sink accepts other streams.
    #[error("{0} is reached")]
    Stream(&'static str),
}

/// Lines that the sink will never accept.
#[derive(Debug, PartialEq)]
pub struct Rejection {
    pub lines: usize,
    pub reason: String,
}

/// What became of the first `count` records of a batch.
#[derive(Debug, Default, PartialEq)]
pub struct Outcome {
    pub count: usize,
    pub rejection: Option<Rejection>,
    /// The sources whose lines must be sent again later.
    pub held: Vec<Arc<Origin>>,
    /// Event reasons and messages for problems that lost no line.
    pub warnings: Vec<(&'static str, String)>,
}

pub struct Sink {
    config: Config,
    transport: Transport,
    node: String,
    labels: Mutex<LabelBudget>,
    streams: Mutex<StreamBudget>,
    /// The server has given a final answer to the index template.
    template_sent: AtomicBool,
}

impl Sink {
    pub fn new(config: Config, node: String, client: Option<kube::Client>) -> Result<Self, ConfigError> {
        Ok(Self {
            transport: Transport::new(&config, client)?,
            config,
            node,
            labels: Mutex::default(),
            streams: Mutex::default(),
            template_sent: AtomicBool::new(false),
        })
    }

    pub fn excludes(&self, record: &Record) -> bool {
        matches!(&*record.origin, Origin::Container(of) if self.config.excluded_namespaces.contains(&of.namespace))
    }

    /// The containers whose labels newly exceeded their namespace's share of an index.
    pub fn take_label_offenders(&self) -> Vec<Container> {
        std::mem::take(&mut self.labels.lock().offenders)
    }

    /// The containers whose streams newly exceeded their namespace's share of Loki.
    pub fn take_stream_offenders(&self) -> Vec<Container> {
        std::mem::take(&mut self.streams.lock().offenders)
    }

    /// Sends as many of the first records as fit a request.
    pub async fn send(&self, mut records: &[Record]) -> Result<Outcome, SendError> {
        let outcome = loop {
            match self.send_in_time(records).await {
                Err(SendError::Status(status @ StatusCode::PAYLOAD_TOO_LARGE)) => match records.len() {
                    ..=1 => {
                        break Ok(Outcome::from(Some(Rejection {
                            lines: 1,
                            reason: status.to_string(),
                        })));
                    }
                    count => records = &records[..count / 2],
                },
                Err(SendError::Stream(_)) => break self.send_each_source(records).await,
                outcome => break outcome,
            }
        };
        if outcome.is_err() {
            // The server may have been replaced.
            self.transport.address.forget();
            self.template_sent.store(false, Ordering::Relaxed);
        }
        outcome.map(|outcome| Outcome {
            count: records.len(),
            ..outcome
        })
    }

    /// Finds out whose streams are refused, which a response tells for one stream at most.
    async fn send_each_source(&self, records: &[Record]) -> Result<Outcome, SendError> {
        let mut sources: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for record in records {
            sources
                .entry(record.origin.source())
                .or_default()
                .push(record.clone());
        }
        let mut total = Outcome::default();
        for records in sources.values() {
            match self.send_in_time(records).await {
                Ok(Outcome {
                    rejection: Some(mut rejection),
                    ..
                }) => {
                    rejection.lines += total.rejection.as_ref().map_or(0, |earlier| earlier.lines);
                    total.rejection = Some(rejection);
                }
                Ok(_) => {}
                Err(error @ SendError::Stream(_)) => {
                    total.held.push(records[0].origin.clone());
                    total.warnings = vec![(
                        "StreamsRefused",
                        format!("{error}; the refused streams wait and the others continue"),
                    )];
                }
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }

    async fn send_in_time(&self, records: &[Record]) -> Result<Outcome, SendError> {
        let outcome = tokio::time::timeout(SEND_TIMEOUT, self.send_all(records)).await;
        outcome.unwrap_or(Err(SendError::Timeout))
    }

    async fn send_all(&self, records: &[Record]) -> Result<Outcome, SendError> {
        let Self {
            config,
            transport,
            node,
            ..
        } = self;
        match &config.protocol {
            Protocol::Elasticsearch { index } => self.index(records, index).await,
            Protocol::Loki { streams_max } => {
                let push = loki::encode(
                    records,
                    node,
                    &mut self.streams.lock(),
                    *streams_max,
                    Instant::now(),
                );
                let (status, body) = transport.post(config, "application/json", push).await?;
                loki::outcome(status, &body, records.len()).map(Outcome::from)
            }
            Protocol::Syslog { message_bytes_max } => {
                let messages = records
                    .iter()
                    .flat_map(|record| syslog::encode(record, node, *message_bytes_max));
                match config.url.scheme() {
                    "udp" => transport.send_datagrams(messages).await?,
                    _ => {
                        transport
                            .send_stream(&messages.map(syslog::frame).collect::<String>())
                            .await?
                    }
                }
                Ok(Outcome::default())
            }
        }
    }

    /// Lines that do not fit the mapping are sent again with their labels as text, and then without them.
    async fn index(&self, records: &[Record], index: &str) -> Result<Outcome, SendError> {
        let mut outcome = Outcome::default();
        if let Some(reason) = self.create_template(index).await? {
            outcome.warnings.push((
                "TemplateRefused",
                format!("cannot create the index template: {reason}"),
            ));
        }
        let (mut pending, mut refusal) = (Vec::from_iter(records), None);
        for labels in [Labels::Fields, Labels::Text, Labels::Omitted] {
            let body = elasticsearch::encode(&pending, &self.node, index, labels, &mut self.labels.lock());
            let (status, body) = self
                .transport
                .post(&self.config, "application/x-ndjson", body)
                .await?;
            let misfits = elasticsearch::misfits(status, &body, pending.len())?;
            pending = misfits.iter().map(|(position, _)| pending[*position]).collect();
            let Some((_, reason)) = misfits.into_iter().next() else {
                let message = refusal
                    .map(|reason| format!("lines were stored without fields for their labels: {reason}"));
                outcome
                    .warnings
                    .extend(message.map(|message| ("LabelsRefused", message)));
                return Ok(outcome);
            };
            refusal = Some(reason);
        }
        outcome.rejection = refusal.map(|reason| Rejection {
            lines: pending.len(),
            reason,
        });
        Ok(outcome)
    }

    /// Returns the reason if the server refuses. Lines are sent all the same: an account that can only append is enough.
    async fn create_template(&self, index: &str) -> Result<Option<String>, SendError> {
        if self.template_sent.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let (path, body) = elasticsearch::template(self.config.url.path(), index);
        let (status, body) = self
            .transport
            .request(&self.config, Method::PUT, &path, "application/json", body)
            .await?;
        let is_passing = matches!(status.as_u16(), 429 | 503);
        self.template_sent.store(!is_passing, Ordering::Relaxed);
        Ok(elasticsearch::template_refusal(status, &body))
    }
}

impl From<Option<Rejection>> for Outcome {
    fn from(rejection: Option<Rejection>) -> Self {
        Self {
            rejection,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests;
