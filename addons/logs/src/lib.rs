//! Ships a node's container and component logs to Elasticsearch, Loki or syslog.
//!
//! `tailer` and `journal` produce records, `shipper` hands them to the `sink` in batches, and `checkpoint` stores how far it got.
//!
//! Invariants: a position is stored only after the sink took everything before it, so delivery is at least once. The log files
//! are the queue: while the sink is down, only one batch is in memory.

mod checkpoint;
mod config;
mod discovery;
pub mod flags;
mod journal;
mod limits;
mod lines;
mod log_file;
mod metrics;
mod record;
pub mod run;
mod shipper;
mod sink;
mod tailer;

/// Also the name of the ConfigMap and the Secret in `kube-system`.
const PROGRAM: &str = "keelson-logs";
