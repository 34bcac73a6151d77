//! Deterministic multi-version state: revisions, watch, leases, compaction, users, members.
//!
//! `Mvcc::apply` takes committed commands in log order and returns responses and events. These must be the same on
//! every member, so nothing here reads a clock, draws a random number, or depends on the progress of background work.
//! Keys and values are bytes; this crate has no Raft, files or connections.
//!
//! A revision's record is first in `history`'s recent records in memory, then in a block of the storage engine. The
//! driver flushes it (`Mvcc::flush_job`, `backend`) off the write path; the log covers unflushed records.

pub mod alarm;
pub mod auth;
pub mod backend;
pub mod block;
mod changes;
pub mod check;
pub mod command;
pub mod compact;
pub mod compression;
pub mod error;
pub mod hash;
pub mod heads;
pub mod history;
pub mod image;
pub mod key_index;
pub mod lease;
pub mod lessor;
pub mod limits;
pub mod members;
pub mod range;
pub mod revision;
pub mod rows;
mod scan_ahead;
pub mod state;
pub mod txn;
pub mod validate;
pub mod watch;

pub use command::{Command, Op, Response};
pub use error::ApiError;
pub use revision::Revision;
pub use state::Mvcc;
