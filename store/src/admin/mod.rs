//! Administrative subcommands: `member`, `snapshot`, `status` and those of `maintenance`.
//!
//! They use the public etcd API only, so they also work against etcd and older versions. Each prints one JSON document.

mod control_node;
mod endpoints;
pub(crate) mod maintenance;
mod member;
mod snapshot;
mod status;

use std::path::PathBuf;

use clap::Subcommand;
use serde_json::Value;

use endpoints::Endpoints;

/// The default client URL.
pub const CLIENT_URL: &str = "http://localhost:2379";

/// An administrative subcommand.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Lists or changes the members of a running cluster.
    Member {
        #[command(subcommand)]
        action: member::Action,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Saves or verifies a snapshot file.
    Snapshot {
        #[command(subcommand)]
        action: snapshot::Action,
        #[command(flatten)]
        endpoints: Endpoints,
    },
    /// Prints the health and Raft status of each endpoint.
    Status(Endpoints),
}

/// Why a subcommand failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot connect to {endpoint}")]
    Connect {
        endpoint: String,
        source: tonic::transport::Error,
    },
    #[error("no response within --command-timeout")]
    Timeout,
    #[error("{message}")]
    Request { code: tonic::Code, message: String },
    #[error("cannot {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{} has no checksum: it is truncated or not a snapshot", .0.display())]
    Truncated(PathBuf),
    #[error(transparent)]
    Disk(#[from] keelson_store_disk::DiskError),
}

impl Error {
    fn file(action: &'static str, path: &std::path::Path) -> impl Fn(std::io::Error) -> Self {
        move |source| Self::File {
            action,
            path: path.to_owned(),
            source,
        }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        let message = match std::error::Error::source(&status) {
            Some(cause) => keelson_base::error::chain(cause),
            None => status.message().to_owned(),
        };
        Self::Request {
            code: status.code(),
            message,
        }
    }
}

/// Runs a subcommand and returns its output.
pub async fn run(command: &Command) -> Result<Value, Error> {
    keelson_base::tls::install_provider();
    match command {
        Command::Member { action, endpoints } => member::run(action, endpoints).await,
        Command::Snapshot { action, endpoints } => snapshot::run(action, endpoints).await,
        Command::Status(endpoints) => Ok(status::run(endpoints).await),
    }
}
