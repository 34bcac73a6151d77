//! `kube-store snapshot`. The target file is replaced only by a complete, verified and synced snapshot.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_disk::{RealDisk, snapshot};
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::Error;
use super::endpoints::{Endpoints, within};

/// Minimum wait for each chunk: a member writes the whole snapshot to its disk before it sends the first.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(300);

/// A snapshot operation.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Saves a snapshot from the first endpoint that responds.
    Save {
        /// File to write, with mode 0600.
        file: PathBuf,
    },
    /// Verifies the checksum of a snapshot file without contacting a member.
    Verify {
        /// The snapshot file.
        file: PathBuf,
    },
}

pub async fn run(action: &Action, endpoints: &Endpoints) -> Result<Value, Error> {
    let (Action::Save { file } | Action::Verify { file }) = action;
    match action {
        Action::Save { .. } => {
            let attempt = async |channel| save(channel, file, endpoints.command_timeout).await;
            endpoints.retry(attempt).await?;
        }
        Action::Verify { .. } => verify(file)?,
    }
    let bytes = file.metadata().map_err(Error::file("read", file))?.len();
    Ok(json!({"path": file.to_string_lossy(), "bytes": bytes}))
}

async fn save(channel: Channel, path: &Path, timeout: Duration) -> Result<(), Error> {
    let failed = Error::file("write", path);
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    let mut client = MaintenanceClient::new(channel);
    // Skips a frozen member before the long timeout applies.
    within(timeout, client.status(pb::StatusRequest {})).await?;
    let timeout = timeout.max(CHUNK_TIMEOUT);
    let mut chunks = within(timeout, client.snapshot(pb::SnapshotRequest {}))
        .await?
        .into_inner();
    let mut partial = tempfile::NamedTempFile::new_in(dir).map_err(&failed)?;
    while let Some(chunk) = within(timeout, chunks.message()).await? {
        partial.write_all(&chunk.blob).map_err(&failed)?;
    }
    verify(partial.path())?;
    keelson_base::durable::persist([(partial, path)]).map_err(failed)
}

fn verify(path: &Path) -> Result<(), Error> {
    if snapshot::check(&RealDisk, path)? {
        Ok(())
    } else {
        Err(Error::Truncated(path.to_owned()))
    }
}
