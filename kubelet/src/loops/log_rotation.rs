//! Rotates container logs that have grown too long, and has the runtime reopen those that were deleted.

use crate::resources::cri::{self, Cri};
use crate::rules::runtime::{container_config, labels};
use keelson_proto::cri::v1::{Container, ContainerFilter, ContainerState, ContainerStateValue};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// `containerLogMonitorInterval`.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often the containers are listed although no pod has changed.
const LIST_PERIOD: Duration = Duration::from_secs(60);

/// What log rotation uses.
pub(crate) struct Inputs {
    pub cri: Cri,
    pub pod_logs_dir: String,
    pub bytes_max: i64,
    pub files_max: usize,
    /// Signals changes of the pods' statuses, and so the start of a container.
    pub changes: watch::Receiver<()>,
}

/// The log file of a running container.
struct Log {
    container_id: String,
    path: PathBuf,
}

#[derive(Debug, PartialEq)]
enum Repair {
    Reopen,
    Rotate,
}

/// Checks the logs of running containers periodically. An idle node only reads the files' sizes.
pub(crate) async fn run(mut inputs: Inputs) {
    let (mut logs, mut listed_at) = (Vec::<Log>::new(), None::<Instant>);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_current = listed_at.is_some_and(|at| at.elapsed() < LIST_PERIOD)
            && inputs.changes.has_changed().is_ok_and(|changed| !changed);
        if is_current
            && logs
                .iter()
                .all(|log| needed_repair(&log.path, inputs.bytes_max).is_none())
        {
            continue;
        }
        inputs.changes.mark_unchanged();
        (logs, listed_at) = match list(&inputs).await {
            Ok(logs) => (logs, Some(Instant::now())),
            Err(status) => {
                tracing::warn!(error = %cri::describe(&status), "cannot list containers to rotate their logs");
                (Vec::new(), None)
            }
        };
        for Log { container_id, path } in &logs {
            let result = match needed_repair(path, inputs.bytes_max) {
                Some(Repair::Reopen) => reopen(&inputs.cri, container_id, path).await,
                Some(Repair::Rotate) => rotate(&inputs, container_id, path).await,
                None => Ok(()),
            };
            if let Err(error) = result {
                tracing::warn!(log = %path.display(), %error, "failed to rotate or reopen a container log");
            }
        }
    }
}

async fn list(inputs: &Inputs) -> Result<Vec<Log>, tonic::Status> {
    let state = ContainerState::ContainerRunning as i32;
    let filter = ContainerFilter {
        state: Some(ContainerStateValue { state }),
        ..ContainerFilter::default()
    };
    let log = |container: Container| {
        let [namespace, pod, uid, name] = [
            labels::POD_NAMESPACE,
            labels::POD_NAME,
            labels::POD_UID,
            labels::CONTAINER_NAME,
        ]
        .map(|key| container.labels.get(key));
        let directory = format!("{}/{}_{}_{}", inputs.pod_logs_dir, namespace?, pod?, uid?);
        Some(Log {
            path: Path::new(&directory).join(container_config::log_path(name?, container.metadata?.attempt)),
            container_id: container.id,
        })
    };
    Ok(inputs
        .cri
        .list_containers(filter)
        .await?
        .into_iter()
        .filter_map(log)
        .collect())
}

fn needed_repair(path: &Path, bytes_max: i64) -> Option<Repair> {
    match std::fs::metadata(path) {
        Ok(file) => (file.len() > bytes_max.unsigned_abs()).then_some(Repair::Rotate),
        Err(error) => (error.kind() == ErrorKind::NotFound).then_some(Repair::Reopen),
    }
}

/// Why a log was not rotated.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{}", cri::describe(.0))]
    Reopen(#[from] tonic::Status),
}

/// Until then the runtime writes into the deleted file, whose space nothing can free.
async fn reopen(cri: &Cri, id: &str, path: &Path) -> Result<(), Error> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    Ok(cri.reopen_container_log(id).await?)
}

async fn rotate(inputs: &Inputs, id: &str, path: &Path) -> Result<(), Error> {
    let stamp = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S");
    let rotated = PathBuf::from(format!("{}.{stamp}", path.display()));
    keelson_base::durable::rename_unsynced(path, &rotated)?;
    if let Err(status) = inputs.cri.reopen_container_log(id).await {
        // The runtime still writes to the old file: put it back.
        keelson_base::durable::rename_unsynced(&rotated, path)?;
        return Err(status.into());
    }
    for old in surplus(path, inputs.files_max) {
        // Freeing the blocks of a large file takes long.
        tokio::fs::remove_file(&old).await?;
    }
    Ok(())
}

/// Rotated files beyond the number to keep, the live one counted.
fn surplus(path: &Path, files_max: usize) -> Vec<PathBuf> {
    let prefix = format!("{}.", path.file_name().unwrap_or_default().to_string_lossy());
    let dir = path.parent().unwrap_or(Path::new("/"));
    let mut old: Vec<PathBuf> = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|e| e.file_name().to_string_lossy().starts_with(&prefix))
        .map(|e| e.path())
        .collect();
    old.sort();
    let keep = files_max.saturating_sub(1).min(old.len());
    old.truncate(old.len() - keep);
    old
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_files_stay() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["0.log", "0.log.1", "0.log.2", "0.log.3", "1.log.0"] {
            std::fs::write(dir.path().join(name), "xx").unwrap();
        }
        let names: Vec<_> = surplus(&dir.path().join("0.log"), 2)
            .iter()
            .map(|p| p.file_name().unwrap().to_string_lossy().into_owned())
            .collect();
        assert_eq!(names, ["0.log.1", "0.log.2"]);
    }

    #[test]
    fn rotates_a_long_log_and_reopens_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        assert_eq!(needed_repair(&path, 2), Some(Repair::Reopen));
        std::fs::write(&path, "xx").unwrap();
        assert_eq!(
            [2, 1].map(|most| needed_repair(&path, most)),
            [None, Some(Repair::Rotate)]
        );
    }
}
