//! The audit log file: written in order by a dedicated thread and rotated by size.
//!
//! The queue is bounded in bytes. If the disk falls behind, requests wait and no event is dropped. Rotated files are
//! named like `audit-2026-01-01T00-00-00.000.log`.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::limits::AUDIT_QUEUE_BYTES_MAX;

/// How long the end of the program waits for what is queued.
pub const FLUSH_PATIENCE: Duration = Duration::from_secs(2);
/// Of rotated files' names, in UTC.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// When files are rotated and removed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rotation {
    pub bytes_max: u64,
    /// 0: however old.
    pub days_max: u32,
    /// 0: however many.
    pub backups_max: usize,
}

/// A line, its share of the queue, and who is told once it is written.
type Queued = (Bytes, OwnedSemaphorePermit, Option<oneshot::Sender<()>>);

/// The writing thread's queue.
#[derive(Clone, Debug)]
pub struct Log {
    lines: mpsc::UnboundedSender<Queued>,
    /// Bytes that may still be queued.
    room: Arc<Semaphore>,
}

impl Log {
    /// Writes to a file, or to standard output for `-`. Lines that could not be written are counted.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn open(path: &Path, rotation: Rotation, failed: Counter) -> anyhow::Result<Self> {
        let mut target: Box<dyn Write + Send> = match path == Path::new("-") {
            true => Box::new(io::stdout()),
            false => Box::new(Rotated::open(path, rotation).context("--audit-log-path")?),
        };
        let (lines, mut queue) = mpsc::unbounded_channel::<Queued>();
        let write = move || {
            while let Some((line, _room, written)) = queue.blocking_recv() {
                if let Err(error) = target.write_all(&line) {
                    failed.inc();
                    tracing::error!(%error, "audit event lost: cannot write to --audit-log-path");
                } else if let Some(written) = written {
                    let _ = written.send(());
                }
            }
        };
        std::thread::Builder::new()
            .name("audit-log".to_owned())
            .spawn(write)
            .context("cannot start the audit log thread")?;
        Ok(Self {
            lines,
            room: Arc::new(Semaphore::new(AUDIT_QUEUE_BYTES_MAX as usize)),
        })
    }

    /// Queues a line, as soon as there is room for it.
    pub async fn write(&self, line: Bytes) {
        self.enqueue(line, None).await;
    }

    /// Waits for the write and returns whether it succeeded.
    pub async fn write_confirmed(&self, line: Bytes) -> bool {
        let (written, confirmation) = oneshot::channel();
        self.enqueue(line, Some(written)).await;
        confirmation.await.is_ok()
    }

    async fn enqueue(&self, line: Bytes, written: Option<oneshot::Sender<()>>) {
        if let Ok(room) = self.room.clone().acquire_many_owned(places(&line)).await {
            // The thread ends with the last sender.
            let _ = self.lines.send((line, room, written));
        }
    }

    /// The same where there is room now.
    ///
    /// # Errors
    /// The line, where there is none.
    pub fn try_write(&self, line: Bytes) -> Result<(), Bytes> {
        match self.room.clone().try_acquire_many_owned(places(&line)) {
            Ok(room) => {
                let _ = self.lines.send((line, room, None));
                Ok(())
            }
            Err(_) => Err(line),
        }
    }

    /// Returns once everything that was queued is written, or after a moment.
    pub async fn flush(&self) {
        let all = self.room.acquire_many(AUDIT_QUEUE_BYTES_MAX);
        if tokio::time::timeout(FLUSH_PATIENCE, all).await.is_err() {
            tracing::warn!("audit events were still queued at shutdown");
        }
    }
}

/// What a line takes of the queue; one that is longer than all of it is let in alone.
pub fn places(line: &[u8]) -> u32 {
    let bytes = u32::try_from(line.len()).unwrap_or(u32::MAX);
    bytes.min(AUDIT_QUEUE_BYTES_MAX)
}

/// A file that is put aside when it is full.
#[derive(Debug)]
struct Rotated {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    bytes: u64,
}

impl Rotated {
    fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let file = open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            rotation,
            file,
            bytes,
        })
    }

    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        let names = Names::of(&self.path);
        keelson_base::durable::rename_unsynced(&self.path, self.path.with_file_name(names.at(now)))?;
        self.file = open(&self.path)?;
        self.bytes = 0;
        let directory = self.path.parent().filter(|path| *path != Path::new(""));
        let entries = std::fs::read_dir(directory.unwrap_or(Path::new(".")))?;
        let files = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        for outdated in names.outdated(files, self.rotation, now) {
            std::fs::remove_file(self.path.with_file_name(outdated))?;
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    // What it holds is for whoever runs the server.
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}

impl Write for Rotated {
    /// Takes whole lines: none is spread over two files.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let length = line.len() as u64;
        if self.bytes > 0 && self.bytes + length > self.rotation.bytes_max {
            self.rotate(Timestamp::now())?;
        }
        self.file.write_all(line)?;
        self.bytes += length;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The names of files put aside: the time stands before the extension.
struct Names {
    start: String,
    end: String,
}

impl Names {
    fn of(path: &Path) -> Self {
        let part = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let extension = part(path.extension());
        Self {
            start: format!("{}-", part(path.file_stem())),
            end: if extension.is_empty() {
                extension
            } else {
                format!(".{extension}")
            },
        }
    }

    fn at(&self, time: Timestamp) -> String {
        format!("{}{}{}", self.start, time.strftime(TIME_FORMAT), self.end)
    }

    /// Those of the files to be removed.
    fn outdated(
        &self,
        files: impl Iterator<Item = String>,
        rotation: Rotation,
        now: Timestamp,
    ) -> Vec<String> {
        let is_aside = |name: &String| {
            let time = name
                .strip_prefix(&self.start)
                .and_then(|rest| rest.strip_suffix(&self.end));
            time.is_some_and(|time| jiff::civil::DateTime::strptime(TIME_FORMAT, time).is_ok())
        };
        let mut aside: Vec<String> = files.filter(is_aside).collect();
        // Their names are in the order of their times.
        aside.sort_unstable_by(|a, b| b.cmp(a));
        let age = SignedDuration::from_secs(86_400 * i64::from(rotation.days_max));
        let oldest = self.at(now.checked_sub(age).unwrap_or(Timestamp::MIN));
        let goes = |(place, name): &(usize, String)| {
            rotation.backups_max > 0 && *place >= rotation.backups_max
                || rotation.days_max > 0 && *name < oldest
        };
        let outdated = aside.into_iter().enumerate().filter(goes);
        outdated.map(|(_, name)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn old_files_go_by_number_and_by_age() {
        let names = Names::of(Path::new("/var/log/audit.log"));
        let days = [
            "2026-01-01T00:00:00Z",
            "2026-01-02T00:00:00Z",
            "2026-01-03T00:00:00.5Z",
        ];
        let files = || {
            days.iter()
                .map(|day| names.at(at(day)))
                .chain(["audit.log".to_owned(), "audit-me.log".to_owned()])
        };
        assert_eq!(names.at(at(days[2])), "audit-2026-01-03T00-00-00.500.log");
        let outdated = |days_max, backups_max| {
            let rotation = Rotation {
                bytes_max: 1,
                days_max,
                backups_max,
            };
            names.outdated(files(), rotation, at("2026-01-03T12:00:00Z"))
        };
        assert!(outdated(0, 0).is_empty());
        assert_eq!(outdated(2, 0), [names.at(at(days[0]))]);
        assert_eq!(outdated(0, 1), [names.at(at(days[1])), names.at(at(days[0]))]);
    }

    #[tokio::test]
    async fn a_full_file_is_put_aside_and_no_line_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("logs/audit.log");
        let rotation = Rotation {
            bytes_max: 25,
            days_max: 0,
            backups_max: 0,
        };
        let log = Log::open(&path, rotation, Counter::default()).unwrap();
        for number in 0..9 {
            log.write(format!("line {number:04}\n").into()).await;
            // Two files of one millisecond would have one name.
            log.flush().await;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let files = std::fs::read_dir(path.parent().unwrap()).unwrap();
        let mut texts: Vec<String> = files
            .map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap())
            .collect();
        assert!(
            texts.len() >= 4 && texts.iter().all(|text| text.len() <= 25),
            "{texts:?}"
        );
        texts.sort_unstable();
        let wanted: String = (0..9).map(|number| format!("line {number:04}\n")).collect();
        assert_eq!(texts.concat(), wanted);
    }

    #[tokio::test]
    async fn writers_wait_when_the_queue_is_full() {
        let log = Log {
            lines: mpsc::unbounded_channel().0,
            room: Arc::new(Semaphore::new(AUDIT_QUEUE_BYTES_MAX as usize)),
        };
        let held = log
            .room
            .clone()
            .acquire_many_owned(AUDIT_QUEUE_BYTES_MAX)
            .await
            .unwrap();
        let waiting = log.write(Bytes::from_static(b"line"));
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());
        drop(held);
        waiting.await;
        log.write(vec![0; AUDIT_QUEUE_BYTES_MAX as usize + 1].into())
            .await;
    }
}
