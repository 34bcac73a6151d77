//! The implemented etcd flags and the subcommands. `table` lists the other flags; `read` merges their sources.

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

pub use read::PassedOver;
pub(crate) use read::{merge_sources, parse_command_line, process_variables};
pub use security::Security;
pub(crate) use table::help;
pub use table::{FEATURE_GATES, SUITES_NOT_OFFERED};

pub use crate::admin::CLIENT_URL;
pub use crate::compat::{Cli, Command, parse, parse_with};

/// Most by which a restore raises the revision: half of what there is, so that as many are left.
const REVISION_BUMP_MAX: i64 = 1 << 62;

/// kube-store: a key-value store with etcd's v3 API.
#[derive(Debug, Parser)]
#[command(
    name = "kube-store",
    version,
    disable_version_flag = true,
    args_override_self = true,
    after_help = help()
)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub command: Option<Action>,
    #[command(flatten)]
    pub flags: Flags,
}

/// What the binary does besides serving.
#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Checks a data directory without changing it.
    Verify {
        /// The data directory.
        dir: PathBuf,
    },
    /// Creates a data directory for a new cluster from a kube-store or etcd snapshot.
    Restore(Restore),
    #[command(flatten)]
    Admin(crate::admin::Command),
    /// Rebuilds a stopped member as a single-member cluster from what is intact in its data directory.
    Recover(Recover),
    /// Rewrites a stopped member's data so that 0.2.0 can open it. Run `kube-store compression off` before you stop it.
    Decompress {
        /// The data directory.
        dir: PathBuf,
    },
    #[command(flatten)]
    Maintenance(crate::admin::maintenance::Maintenance),
}

/// The arguments of `recover`.
#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// The data directory. The old files are kept in it, and it needs space for two copies of the data.
    pub dir: PathBuf,
    /// Reports what would be recovered and lost, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Continues without the other members, under a new cluster ID. Use only if a majority is lost for good.
    #[arg(long)]
    pub drop_other_members: bool,
    /// Comma-separated peer URLs of the member, if they change.
    #[arg(long, value_delimiter = ',')]
    pub peer_urls: Vec<String>,
}

/// What `restore` is asked for.
#[derive(Debug, Clone, Args)]
pub struct Restore {
    /// The snapshot file.
    pub file: PathBuf,
    /// Accepts a file without a hash, copied from a data directory of etcd.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Raises the revision by N, so that revisions issued after the snapshot are not reused.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        value_parser = clap::value_parser!(i64).range(0..=REVISION_BUMP_MAX)
    )]
    pub bump_revision: i64,
    /// Marks the raised revision as compacted, so that watchers list again. Required with --bump-revision.
    #[arg(long)]
    pub mark_compacted: bool,
}

/// A flag that may be given bare or with a value.
type Switch = bool;

/// What Go takes for a boolean.
pub fn switch(text: &str) -> Result<bool, &'static str> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("must be true or false"),
    }
}

/// A path; an empty one is none.
type OptionalPath = Option<PathBuf>;

#[expect(clippy::unnecessary_wraps, reason = "clap's form of a parser")]
fn optional_path(text: &str) -> Result<OptionalPath, Infallible> {
    Ok(Some(text).filter(|text| !text.is_empty()).map(PathBuf::from))
}

/// The flags.
#[derive(Debug, Clone, Args)]
#[command(next_line_help = false)]
pub struct Flags {
    /// Human-readable name of this member.
    #[arg(long, default_value = "default", global = true)]
    pub name: String,
    /// Data directory. Defaults to NAME.etcd.
    #[arg(long, value_parser = optional_path, default_value = "", global = true)]
    pub data_dir: OptionalPath,
    /// Directory for the write-ahead log, if not the data directory.
    #[arg(long, value_parser = optional_path, default_value = "", global = true)]
    pub wal_dir: OptionalPath,
    /// URLs to listen on for clients. Defaults to http://localhost:2379.
    #[arg(long)]
    pub listen_client_urls: Option<String>,
    /// Client URLs to advertise. Required with --listen-client-urls.
    #[arg(long)]
    pub advertise_client_urls: Option<String>,
    /// URLs to listen on for peers.
    #[arg(long, default_value = "http://localhost:2380")]
    pub listen_peer_urls: String,
    /// Peer URLs to advertise when the member is bootstrapped.
    #[arg(long, default_value = "http://localhost:2380", global = true)]
    pub initial_advertise_peer_urls: String,
    /// Initial members as NAME=URL pairs. Defaults to this member alone.
    #[arg(long, global = true)]
    pub initial_cluster: Option<String>,
    /// `new`, or `existing` to join as an added member.
    #[arg(long, default_value = "new")]
    pub initial_cluster_state: String,
    /// Distinguishes clusters that are bootstrapped with the same members.
    #[arg(long, default_value = "etcd-cluster", global = true)]
    pub initial_cluster_token: String,
    /// Additional URLs that serve only health and metrics.
    #[arg(long, default_value = "")]
    pub listen_metrics_urls: String,
    /// Additional client URLs. Unlike in etcd, they also serve gRPC.
    #[arg(long, default_value = "")]
    pub listen_client_http_urls: String,
    #[command(flatten)]
    pub security: Security,
    /// Bytes of live data at which writes are refused; 0 means 8 GiB.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub quota_backend_bytes: i64,
    /// Maximum number of operations in a transaction.
    #[arg(long, default_value_t = crate::limits::TXN_OPS_MAX)]
    pub max_txn_ops: usize,
    /// Maximum request size in bytes.
    #[arg(long, default_value_t = crate::limits::REQUEST_BYTES_MAX)]
    pub max_request_bytes: usize,
    /// Maximum number of non-voting members.
    #[arg(long, alias = "experimental-max-learners", default_value_t = LEARNERS_MAX)]
    pub max_learners: usize,
    /// Unit of --auto-compaction-retention: `periodic` or `revision`.
    #[arg(long, default_value = "periodic")]
    pub auto_compaction_mode: String,
    /// History to keep: hours or a duration (periodic), or a number of revisions. 0 disables compaction.
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Minimum number of log entries between snapshots, unless they exceed 128 MiB and the last snapshot.
    #[arg(long, default_value_t = 10_000)]
    pub snapshot_count: u64,
    /// Raft heartbeat interval in milliseconds.
    #[arg(long, default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Raft election timeout in milliseconds.
    #[arg(long, default_value_t = 1000)]
    pub election_timeout: u64,
    /// Uses Raft pre-vote, so that a rejoining member does not disrupt the leader.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "true", default_missing_value = "true",
        require_equals = true)]
    pub pre_vote: Switch,
    /// Interval between watch progress notifications.
    #[arg(
        long,
        alias = "experimental-watch-progress-notify-interval",
        default_value = "10m"
    )]
    pub watch_progress_notify_interval: String,
    /// Maximum concurrent streams per connection, capped at 16384.
    #[arg(long, default_value_t = u32::MAX)]
    pub max_concurrent_streams: u32,
    /// Idle time before a client is pinged. 0 disables pings.
    #[arg(long, default_value = "2h")]
    pub grpc_keepalive_interval: String,
    /// Time to wait for a ping response before closing the connection.
    #[arg(long, default_value = "20s")]
    pub grpc_keepalive_timeout: String,
    /// Serves the JSON gateway under /v3.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "true", default_missing_value = "true",
        require_equals = true)]
    pub enable_grpc_gateway: Switch,
    /// Removes all other members and keeps the local data. Use after permanent loss of quorum.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true",
        require_equals = true)]
    pub force_new_cluster: Switch,
    /// Refuses to start if the data hash differs from the peers'.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true",
        require_equals = true)]
    pub experimental_initial_corrupt_check: Switch,
    /// Rejects membership changes that would lose quorum.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "true", default_missing_value = "true",
        require_equals = true)]
    pub strict_reconfig_check: Switch,
    /// Comma-separated NAME=true|false pairs. Only InitialCorruptCheck has an effect.
    #[arg(long, default_value = "")]
    pub feature_gates: String,
    /// Interval between the leader's corruption checks. 0 disables them.
    #[arg(long, alias = "experimental-corrupt-check-time", default_value = "0")]
    pub corrupt_check_time: String,
    /// Log level: debug, info, warn, error, panic or fatal.
    #[arg(long, default_value = "info", global = true)]
    pub log_level: String,
    /// Comma-separated log destinations: `default`, `stderr`, `stdout` or files.
    #[arg(long, default_value = "default", global = true)]
    pub log_outputs: String,
    /// Log format: `console` or `json`.
    #[arg(long, default_value = "console", global = true)]
    pub log_format: String,
    /// A YAML file that replaces all flags.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub config_file: OptionalPath,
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
