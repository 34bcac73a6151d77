//! Rotates container logs that have grown too long, and has the runtime reopen those that were deleted.

use crate::resources::cri::{self, Cri};
use crate::rules::runtime::{container_config, labels};
use flate2::{Compression, write::GzEncoder};
use keelson_proto::cri::v1::{Container, ContainerFilter, ContainerState, ContainerStateValue};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};

/// `containerLogMonitorInterval`.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often the containers are listed although no pod has changed.
const LIST_PERIOD: Duration = Duration::from_secs(60);
/// The extensions of a compressed log, and of one whose compression is not complete.
const COMPRESSED: &str = "gz";
const UNFINISHED: &str = "tmp";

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
                tracing::warn!(log = %path.display(), %error, "failed to rotate, compress or reopen a container log");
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
    match fs::metadata(path) {
        Ok(file) => (file.len() > bytes_max.unsigned_abs()).then_some(Repair::Rotate),
        Err(error) => (error.kind() == ErrorKind::NotFound).then_some(Repair::Reopen),
    }
}

/// Why a log was not rotated.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{}", cri::describe(.0))]
    Reopen(#[from] tonic::Status),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Until then the runtime writes into the deleted file, whose space nothing can free.
async fn reopen(cri: &Cri, id: &str, path: &Path) -> Result<(), Error> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    Ok(cri.reopen_container_log(id).await?)
}

async fn rotate(inputs: &Inputs, id: &str, path: &Path) -> Result<(), Error> {
    // This comes first, because the runtime may be unable to create a file on a full disk.
    let (live, files_max) = (path.to_owned(), inputs.files_max);
    let older = spawn_blocking(move || make_room(&live, files_max)).await?;
    let stamp = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S");
    let rotated = with_suffix(path, &stamp.to_string());
    keelson_base::durable::rename_unsynced(path, &rotated)?;
    if let Err(status) = inputs.cri.reopen_container_log(id).await {
        // The runtime still writes to the old file: put it back.
        keelson_base::durable::rename_unsynced(&rotated, path)?;
        return Err(status.into());
    }
    // The file that was just rotated stays as it is, because log collectors may still be reading it.
    Ok(spawn_blocking(move || older.iter().try_for_each(|file| compress(file))).await??)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    PathBuf::from(format!("{}.{suffix}", path.display()))
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
}

/// Removes the oldest rotated files and what an interrupted compression has left. Returns the files that stay.
///
/// The live file and its successor count towards `files_max`. Blocks.
fn make_room(live: &Path, files_max: usize) -> Vec<PathBuf> {
    let prefix = format!("{}.", live.file_name().unwrap_or_default().to_string_lossy());
    let entries = live
        .parent()
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let (mut surplus, mut kept): (Vec<_>, Vec<_>) = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .partition(|file| has_extension(file, UNFINISHED) || with_suffix(file, COMPRESSED).exists());
    kept.sort();
    let excess = kept.len().saturating_sub(files_max.saturating_sub(2));
    surplus.extend(kept.drain(..excess));
    for file in surplus {
        if let Err(error) = fs::remove_file(&file) {
            tracing::warn!(log = %file.display(), %error, "failed to remove a rotated log");
        }
    }
    kept
}

/// Replaces a rotated file by its compressed form. Rotated files count towards a pod's storage limits. Blocks.
fn compress(path: &Path) -> io::Result<()> {
    if has_extension(path, COMPRESSED) {
        return Ok(());
    }
    let unfinished = with_suffix(path, UNFINISHED);
    let write = || {
        let mut source = File::open(path)?;
        let mode = source.metadata()?.mode();
        let target = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&unfinished)?;
        let mut encoder = GzEncoder::new(target, Compression::default());
        io::copy(&mut source, &mut encoder)?;
        encoder.finish()?.sync_all()?;
        keelson_base::durable::rename(&unfinished, with_suffix(path, COMPRESSED))
    };
    // If this removal fails too, the next rotation repeats it.
    write().inspect_err(|_| _ = fs::remove_file(&unfinished))?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap().flatten();
        let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().into_string().unwrap()));
        names.sort();
        names
    }

    #[test]
    fn the_newest_files_stay_and_leftovers_do_not_displace_them() {
        let dir = tempfile::tempdir().unwrap();
        for name in "0.log 0.log.1.gz 0.log.2 0.log.2.gz 0.log.3 0.log.3.tmp 1.log.0".split(' ') {
            fs::write(dir.path().join(name), "xx").unwrap();
        }
        let kept = make_room(&dir.path().join("0.log"), 4);
        assert_eq!(kept, ["0.log.2.gz", "0.log.3"].map(|name| dir.path().join(name)));
        assert_eq!(names(dir.path()), ["0.log", "0.log.2.gz", "0.log.3", "1.log.0"]);
    }

    #[test]
    fn compression_keeps_the_text_and_the_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (path, text) = (dir.path().join("0.log.1"), "a line\n".repeat(1000));
        keelson_base::durable::replace(&path, &text, 0o640).unwrap();
        let compressed = with_suffix(&path, COMPRESSED);
        compress(&path).unwrap();
        compress(&compressed).unwrap();
        assert_eq!(names(dir.path()), ["0.log.1.gz"]);
        let file = File::open(compressed).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o640);
        assert_eq!(
            io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap(),
            text
        );
    }

    #[test]
    fn rotates_a_long_log_and_reopens_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        assert_eq!(needed_repair(&path, 2), Some(Repair::Reopen));
        fs::write(&path, "xx").unwrap();
        assert_eq!(
            [2, 1].map(|most| needed_repair(&path, most)),
            [None, Some(Repair::Rotate)]
        );
    }
}
