//! Rotates container logs that have grown too long: rename, tell the runtime to reopen, compress nothing, keep a few.

use crate::resources::cri::Cri;
use crate::rules::runtime::{container_config, labels};
use keelson_proto::cri::v1::{ContainerFilter, ContainerState, ContainerStateValue};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// `containerLogMonitorInterval`.
const INTERVAL: Duration = Duration::from_secs(10);

/// What log rotation uses.
pub(crate) struct Inputs {
    pub cri: Cri,
    pub pod_logs_dir: String,
    pub bytes_max: i64,
    pub files_max: usize,
}

/// Rotates the logs of running containers periodically.
pub(crate) async fn run(inputs: Inputs) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !any_too_long(Path::new(&inputs.pod_logs_dir), inputs.bytes_max) {
            continue;
        }
        let state = Some(ContainerStateValue {
            state: ContainerState::ContainerRunning as i32,
        });
        let filter = ContainerFilter {
            state,
            ..ContainerFilter::default()
        };
        let Ok(containers) = inputs.cri.list_containers(filter).await else {
            continue;
        };
        for container in containers {
            let label = |key: &str| container.labels.get(key).cloned().unwrap_or_default();
            let attempt = container.metadata.as_ref().map_or(0, |m| m.attempt);
            let dir = format!(
                "{}/{}_{}_{}",
                inputs.pod_logs_dir,
                label(labels::POD_NAMESPACE),
                label(labels::POD_NAME),
                label(labels::POD_UID)
            );
            let path = Path::new(&dir).join(container_config::log_path(
                &label(labels::CONTAINER_NAME),
                attempt,
            ));
            if length(&path) <= inputs.bytes_max {
                continue;
            }
            if let Err(error) = rotate(&inputs, &container.id, &path).await {
                tracing::warn!(log = %path.display(), %error, "failed to rotate a container log");
            }
        }
    }
}

/// Why a log was not rotated.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{}", crate::resources::cri::describe(.0))]
    Reopen(#[from] tonic::Status),
}

async fn rotate(inputs: &Inputs, id: &str, path: &Path) -> Result<(), Error> {
    let stamp = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S");
    let rotated = PathBuf::from(format!("{}.{stamp}", path.display()));
    std::fs::rename(path, &rotated)?;
    if let Err(status) = inputs.cri.reopen_container_log(id).await {
        // The runtime still writes to the old file: put it back.
        std::fs::rename(&rotated, path)?;
        return Err(status.into());
    }
    for old in surplus(path, inputs.files_max) {
        std::fs::remove_file(&old)?;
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

/// Checks only the files, so that an idle node makes no runtime calls.
fn any_too_long(dir: &Path, bytes_max: i64) -> bool {
    let entries = |dir: &Path| {
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|e| e.path())
            .collect::<Vec<_>>()
    };
    entries(dir)
        .iter()
        .flat_map(|pod| entries(pod))
        .flat_map(|container| entries(&container))
        .any(|f| f.extension().is_some_and(|e| e == "log") && length(&f) > bytes_max)
}

fn length(path: &Path) -> i64 {
    std::fs::metadata(path).map_or(0, |m| i64::try_from(m.len()).unwrap_or(i64::MAX))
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
        assert!(length(&dir.path().join("0.log")) == 2);
    }
}
