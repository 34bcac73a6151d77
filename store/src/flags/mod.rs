//! etcd's flags: those that mean something here, and by `table` the others. `read` says where they come from.

mod environment;
mod file;
mod names;
mod read;
mod security;
mod table;

use std::convert::Infallible;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use keelson_store_mvcc::limits::LEARNERS_MAX;

pub use read::{PassedOver, parse, parse_with};
pub use security::Security;
pub use table::{FEATURE_GATES, SUITES_NOT_OFFERED};

/// Most by which a restore raises the revision: half of what there is, so that as many are left.
const REVISION_BUMP_MAX: i64 = 1 << 62;

/// kube-store: a key-value store with etcd's v3 API.
#[derive(Debug, Parser)]
#[command(
    name = "kube-store",
    version,
    disable_version_flag = true,
    args_override_self = true
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub flags: Flags,
}

/// What the binary does besides serving.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Checks a data directory without changing it.
    Verify {
        /// The data directory.
        dir: PathBuf,
    },
    /// Makes a data directory for a new cluster from a snapshot file (ours or etcd's).
    Restore(Restore),
    #[command(flatten)]
    Admin(crate::admin::Command),
}

/// What `restore` is asked for.
#[derive(Debug, Clone, Args)]
pub struct Restore {
    /// The snapshot file.
    pub file: PathBuf,
    /// Accepts a file without a hash, copied from a data directory of etcd.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// By how much the revision is raised, so that none is given twice that was given after the snapshot.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        value_parser = clap::value_parser!(i64).range(0..=REVISION_BUMP_MAX)
    )]
    pub bump_revision: i64,
    /// Takes everything up to the raised revision for compacted, so that watches begin anew; goes with --bump-revision.
    #[arg(long)]
    pub mark_compacted: bool,
}

/// Where clients are served and told to come when nothing else is said.
pub const CLIENT_URL: &str = "http://localhost:2379";

/// A flag that may be given bare or with a value.
type Switch = bool;

/// What Go takes for a boolean.
pub fn switch(text: &str) -> Result<bool, &'static str> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("give true or false"),
    }
}

/// A path; an empty one is none.
type Place = Option<PathBuf>;

#[expect(clippy::unnecessary_wraps, reason = "clap's form of a parser")]
fn place(text: &str) -> Result<Place, Infallible> {
    Ok(Some(text).filter(|text| !text.is_empty()).map(PathBuf::from))
}

/// The flags.
#[derive(Debug, Clone, Args)]
#[command(next_line_help = false)]
pub struct Flags {
    /// Human-readable name of this member.
    #[arg(long, default_value = "default", global = true)]
    pub name: String,
    /// Data directory; NAME.etcd when not given.
    #[arg(long, value_parser = place, default_value = "", global = true)]
    pub data_dir: Place,
    /// Directory of the log, if not in the data directory.
    #[arg(long, value_parser = place, default_value = "", global = true)]
    pub wal_dir: Place,
    /// http://localhost:2379 when not given.
    #[arg(long)]
    pub listen_client_urls: Option<String>,
    /// Where clients are told to come; must be given with --listen-client-urls.
    #[arg(long)]
    pub advertise_client_urls: Option<String>,
    #[arg(long, default_value = "http://localhost:2380")]
    pub listen_peer_urls: String,
    #[arg(long, default_value = "http://localhost:2380", global = true)]
    pub initial_advertise_peer_urls: String,
    /// NAME=URL pairs; NAME=<initial-advertise-peer-urls> when not given.
    #[arg(long, global = true)]
    pub initial_cluster: Option<String>,
    /// `new`, or `existing` to join as an added member.
    #[arg(long, default_value = "new")]
    pub initial_cluster_state: String,
    #[arg(long, default_value = "etcd-cluster", global = true)]
    pub initial_cluster_token: String,
    #[arg(long, default_value = "")]
    pub listen_metrics_urls: String,
    /// More addresses for clients; etcd keeps them for HTTP alone.
    #[arg(long, default_value = "")]
    pub listen_client_http_urls: String,
    #[command(flatten)]
    pub security: Security,
    /// Bytes of live data at which writes are refused; 0 means 2 GiB.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub quota_backend_bytes: i64,
    #[arg(long, default_value_t = crate::limits::TXN_OPS_MAX)]
    pub max_txn_ops: usize,
    #[arg(long, default_value_t = crate::limits::REQUEST_BYTES_MAX)]
    pub max_request_bytes: usize,
    /// Members that may be there without a vote.
    #[arg(long, alias = "experimental-max-learners", default_value_t = LEARNERS_MAX)]
    pub max_learners: usize,
    /// `periodic` or `revision`.
    #[arg(long, default_value = "periodic")]
    pub auto_compaction_mode: String,
    /// Hours or a duration (periodic), or a number of revisions; 0 turns it off.
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Entries after which a snapshot may be taken.
    #[arg(long, default_value_t = 10_000)]
    pub snapshot_count: u64,
    /// Milliseconds.
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Milliseconds.
    #[arg(long, default_value_t = 1000)]
    pub election_timeout: u64,
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "true", default_missing_value = "true", require_equals = true)]
    pub pre_vote: Switch,
    #[arg(
        long,
        alias = "experimental-watch-progress-notify-interval",
        default_value = "10m"
    )]
    pub watch_progress_notify_interval: String,
    /// Streams one connection may have open; never more than a limit of its own.
    #[arg(long, default_value_t = u32::MAX)]
    pub max_concurrent_streams: u32,
    /// How long a connection may be silent before the client is asked whether it lives; 0 never asks.
    #[arg(long, default_value = "2h")]
    pub grpc_keepalive_interval: String,
    /// How long its answer may take.
    #[arg(long, default_value = "20s")]
    pub grpc_keepalive_timeout: String,
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "true", default_missing_value = "true", require_equals = true)]
    pub enable_grpc_gateway: Switch,
    /// Goes on as the only member, with what is in the data directory; the others are removed.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true", require_equals = true)]
    pub force_new_cluster: Switch,
    /// Refuses to serve when other members hold something else.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true", require_equals = true)]
    pub experimental_initial_corrupt_check: Switch,
    /// Refuses changes of members after which those that answer were no majority.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "true", default_missing_value = "true", require_equals = true)]
    pub strict_reconfig_check: Switch,
    /// `NAME=true` pairs, separated by commas; `InitialCorruptCheck` is the flag above.
    #[arg(long, default_value = "")]
    pub feature_gates: String,
    /// How often the leader compares what members hold; 0 never does.
    #[arg(long, alias = "experimental-corrupt-check-time", default_value = "0")]
    pub corrupt_check_time: String,
    #[arg(long, default_value = "info", global = true)]
    pub log_level: String,
    /// `default`, `stderr`, `stdout` or files, separated by commas.
    #[arg(long, default_value = "default", global = true)]
    pub log_outputs: String,
    /// `console`, or `json`.
    #[arg(long, default_value = "console", global = true)]
    pub log_format: String,
    /// A YAML file that replaces all flags.
    #[arg(long, value_parser = place, default_value = "")]
    pub config_file: Place,
    /// Prints the version.
    #[arg(long)]
    pub version: bool,
}

/// Why the command line is refused.
#[derive(Debug, thiserror::Error)]
pub enum FlagError {
    #[error(transparent)]
    Clap(#[from] clap::Error),
    #[error("cannot read the config file {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the config file {} is not valid: {what}", path.display())]
    Yaml { path: PathBuf, what: String },
    #[error("{variable}={value}: {what}")]
    Variable {
        variable: String,
        value: String,
        what: String,
    },
    #[error("--{name}={value} is not supported: {instead}")]
    Refused {
        name: &'static str,
        value: String,
        instead: &'static str,
    },
}

#[cfg(test)]
mod tests;
