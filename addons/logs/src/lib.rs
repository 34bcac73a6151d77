//! Ships a node's container and component logs to Elasticsearch, Loki or syslog.
//!
//! `tailer` and `journal` produce records, `shipper` hands them to the `sink` in batches, and `checkpoint` stores how far it got.
//!
//! Invariants: a position is stored only after the sink took everything before it, so delivery is at least once. The log files
//! are the queue: while the sink is down, only one batch is in memory.

pub mod run;

mod shipper;

mod journal;
mod journal_queue;
mod sink;
mod tailer;

mod discovery;
mod log_file;

mod checkpoint;
mod config;
pub mod flags;
mod lines;
mod metrics;
mod record;

mod limits;
mod program;
