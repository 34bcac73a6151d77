//! Reads all log files: the namespaces in turn, the sources of each in turn, and the files of each source from oldest to newest.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Instant;

use crate::checkpoint::Positions;
use crate::discovery::{Discovery, Found};
use crate::limits::{
    BATCH_BYTES, BATCH_RECORDS, DELETED_BYTES_MAX, DELETED_FILES_MAX, FILES_MAX, LISTING_INTERVAL,
    NAMESPACE_FILES_MAX, SETTLE,
};
use crate::log_file::LogFile;
use crate::metrics::Metrics;
use crate::record::{Container, Origin, Record};

/// Adds pod metadata to a container.
pub type Describe = Box<dyn Fn(&mut Container)>;

/// A container or component.
struct Source {
    origin: Arc<Origin>,
    files: Vec<LogFile>,
    /// When it was last read. The lowest goes first, so that a noisy source starves no other.
    turn: u64,
    /// Set while the sink refuses its stream.
    held_until: Option<Instant>,
}

pub struct Tailer {
    discovery: Discovery,
    describe: Describe,
    metrics: Metrics,
    sources: BTreeMap<String, Source>,
    /// Positions from the last run, until one listing has succeeded.
    stored: Positions,
    turns: u64,
    /// When the directories are listed even without an event. There is none if a parent is renamed or mounted over.
    next_listing: Instant,
    /// The failure that was last logged.
    problem: Option<String>,
}

impl Tailer {
    pub fn new(discovery: Discovery, stored: Positions, describe: Describe, metrics: Metrics) -> Self {
        let mut tailer = Self {
            discovery,
            describe,
            metrics,
            sources: BTreeMap::new(),
            stored,
            turns: 0,
            next_listing: Instant::now() + LISTING_INTERVAL,
            problem: None,
        };
        tailer.open_new_files();
        tailer
    }

    /// Waits until `refresh` or `read` may have work.
    pub async fn changed(&self) {
        let needs_timer = self.problem.is_some() || self.files().any(|file| file.unread_bytes() > 0);
        tokio::select! {
            () = self.discovery.changed() => {}
            () = tokio::time::sleep(SETTLE), if needs_timer => {}
            () = tokio::time::sleep_until(self.next_listing.into()) => {}
        }
    }

    /// Opens new files and closes deleted ones.
    pub fn refresh(&mut self) {
        if self.discovery.take_events() || self.problem.is_some() || Instant::now() >= self.next_listing {
            self.open_new_files();
            self.next_listing = Instant::now() + LISTING_INTERVAL;
        }
        for (name, source) in &mut self.sources {
            for error in source.files.iter_mut().filter_map(|file| file.refresh().err()) {
                tracing::debug!(%error, "cannot examine a log of {name}");
            }
            source
                .files
                .retain(|file| !file.is_deleted() || file.delivered.offset < file.metadata.len());
            if source.files.iter().any(|file| file.unread_bytes() > 0)
                && let Origin::Container(container) = Arc::make_mut(&mut source.origin)
            {
                (self.describe)(container);
            }
        }
        self.limit_deleted_files(Source::deleted_bytes, DELETED_BYTES_MAX);
        self.limit_deleted_files(Source::deleted_files, DELETED_FILES_MAX as u64);
        self.sources.retain(|_, source| !source.files.is_empty());
        self.report_backlog();
    }

    /// Adds to `batch`, and returns whether more can be read at once. The previous batch counts as delivered.
    pub fn read(&mut self, batch: &mut Vec<Record>) -> bool {
        for source in self.sources.values_mut() {
            source
                .files
                .iter_mut()
                .for_each(|file| file.delivered = file.position);
            source.held_until.take_if(|until| *until <= Instant::now());
        }
        self.refresh();
        let mut last_turns: HashMap<String, u64> = HashMap::new();
        for source in self.sources.values() {
            let last = last_turns
                .entry(source.origin.namespace().to_owned())
                .or_default();
            *last = source.turn.max(*last);
        }
        let mut sources = Vec::from_iter(self.sources.iter_mut().filter(|(_, source)| source.is_readable()));
        sources.sort_by_key(|(_, source)| source.turn);
        // Each namespace's first source precedes any namespace's second.
        let mut counts: HashMap<String, usize> = HashMap::new();
        sources.sort_by_cached_key(|(_, source)| {
            let count = counts.entry(source.origin.namespace().to_owned()).or_default();
            *count += 1;
            (*count, last_turns[source.origin.namespace()])
        });
        let (mut bytes, before) = (0, batch.len());
        for (name, source) in sources {
            if batch.len() >= BATCH_RECORDS || bytes >= BATCH_BYTES {
                break;
            }
            self.turns += 1;
            source.turn = self.turns;
            let records = source.read(name);
            bytes += records.iter().map(|record| record.message.len()).sum::<usize>();
            batch.extend(records);
        }
        self.report_backlog();
        batch.len() > before && self.sources.values().any(Source::is_readable)
    }

    /// Takes back what the last batch has of `origin`, to be read again after `until`.
    pub fn hold(&mut self, origin: &Origin, until: Instant) {
        for source in self
            .sources
            .values_mut()
            .filter(|source| source.origin.source() == origin.source())
        {
            source.held_until = Some(until);
            source
                .files
                .iter_mut()
                .for_each(|file| file.position = file.delivered);
        }
    }

    /// The positions after everything that was read.
    pub fn positions(&self) -> Positions {
        let mut positions = self.stored.clone();
        for (name, source) in &self.sources {
            let files = source
                .files
                .iter()
                .map(|file| (file.metadata.ino(), file.position));
            positions.entry(name.clone()).or_default().extend(files);
        }
        positions
    }

    fn files(&self) -> impl Iterator<Item = &LogFile> {
        self.sources.values().flat_map(|source| &source.files)
    }

    fn report_backlog(&self) {
        let bytes: u64 = self.files().map(LogFile::unread_bytes).sum();
        self.metrics.backlog_bytes.set(bytes as i64);
    }

    fn open_new_files(&mut self) {
        let mut found = self.discovery.list();
        let mut problem = self.discovery.problem.take();
        // Modification times are coarse. In a tie, a rotated file precedes the current one.
        found.sort_by_cached_key(|Found { path, .. }| {
            let modified = path.metadata().and_then(|metadata| metadata.modified()).ok();
            (
                modified,
                path.extension().is_some_and(|extension| extension == "log"),
                path.clone(),
            )
        });
        let mut open = HashMap::new();
        for source in self.sources.values() {
            *open.entry(source.origin.namespace().to_owned()).or_default() += source.files.len();
        }
        for found in &found {
            match self.open(found, &mut open) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    problem = Some(format!("cannot open {}: {error}", found.path.display()));
                }
                _ => {}
            }
        }
        match &problem {
            Some(problem) if self.problem.is_none() => tracing::warn!("{problem}; retrying"),
            Some(_) => {}
            None => self.stored.clear(),
        }
        self.problem = problem;
    }

    /// `open` counts the open files of each namespace.
    fn open(&mut self, found: &Found, open: &mut HashMap<String, usize>) -> io::Result<()> {
        let mut file = LogFile::open(&found.path)?;
        let inode = file.metadata.ino();
        let mut known = self
            .sources
            .get(&found.source)
            .into_iter()
            .flat_map(|source| &source.files);
        if known.any(|known| known.metadata.ino() == inode) {
            return Ok(());
        }
        let total: usize = open.values().sum();
        let own = open.entry(found.origin.namespace().to_owned()).or_default();
        if total >= FILES_MAX || *own >= NAMESPACE_FILES_MAX {
            return Err(io::Error::other(format!(
                "{total} log files are open, {own} of its namespace"
            )));
        }
        *own += 1;
        file.position = self
            .stored
            .get_mut(&found.source)
            .and_then(|files| files.remove(&inode))
            .unwrap_or_default();
        file.delivered = file.position;
        let new = || Source {
            origin: Arc::new(found.origin.clone()),
            files: Vec::new(),
            turn: 0,
            held_until: None,
        };
        self.sources
            .entry(found.source.clone())
            .or_insert_with(new)
            .files
            .push(file);
        Ok(())
    }

    /// Gives up deleted files until all sources hold no more than `limit`: each time the oldest one of the source that holds
    /// the most, in the namespace that holds the most.
    fn limit_deleted_files(&mut self, held: fn(&Source) -> u64, limit: u64) {
        while self.sources.values().map(held).sum::<u64>() > limit {
            let mut namespaces: HashMap<String, u64> = HashMap::new();
            for source in self.sources.values() {
                *namespaces
                    .entry(source.origin.namespace().to_owned())
                    .or_default() += held(source);
            }
            let largest = self
                .sources
                .iter_mut()
                .max_by_key(|(_, source)| (namespaces[source.origin.namespace()], held(source)));
            let Some((name, source)) = largest else { return };
            let Some(oldest) = source.files.iter().position(LogFile::is_deleted) else {
                return;
            };
            let bytes = source.files.remove(oldest).unread_bytes();
            self.metrics.lost_bytes.inc_by(bytes);
            tracing::warn!(
                bytes,
                "dropping a deleted log of {name} that was not shipped in time"
            );
        }
    }
}

impl Source {
    /// One chunk of the oldest readable file that has unread bytes.
    fn read(&mut self, name: &str) -> Vec<Record> {
        let mut unread = self
            .files
            .iter_mut()
            .filter(|file| file.unread_bytes() > 0)
            .peekable();
        while let Some(file) = unread.next() {
            let next = unread.peek_mut().filter(|next| file.is_continued_by(next));
            match file.read(&self.origin, next.map(|next| &mut **next)) {
                Ok(records) => return records,
                Err(error) => tracing::warn!(%error, "cannot read a log of {name}"),
            }
        }
        Vec::new()
    }

    fn is_readable(&self) -> bool {
        self.held_until.is_none() && self.files.iter().any(|file| file.unread_bytes() > 0)
    }

    fn deleted_files(&self) -> u64 {
        self.files.iter().filter(|file| file.is_deleted()).count() as u64
    }

    fn deleted_bytes(&self) -> u64 {
        self.files
            .iter()
            .filter(|file| file.is_deleted())
            .map(|file| file.metadata.len())
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;
    use std::path::{Path, PathBuf};

    use tempfile::tempdir;

    use super::*;
    use crate::limits::CHUNK_BYTES;

    fn start(root: &Path, stored: Positions) -> Tailer {
        Tailer::new(
            Discovery::new(root.into(), None).unwrap(),
            stored,
            Box::new(|_| {}),
            Metrics::default(),
        )
    }

    fn append(root: &Path, file: &str, text: &str) -> PathBuf {
        let path = root.join("ns_pod_uid").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = File::options().create(true).append(true).open(&path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        path
    }

    fn next_batch(tailer: &mut Tailer) -> Vec<String> {
        let mut batch = Vec::new();
        tailer.read(&mut batch);
        batch.into_iter().map(|record| record.message).collect()
    }

    fn drain(tailer: &mut Tailer) -> Vec<String> {
        std::iter::repeat_with(|| next_batch(tailer))
            .take_while(|batch| !batch.is_empty())
            .flatten()
            .collect()
    }

    #[tokio::test]
    async fn resumes_in_order_after_rotations_with_and_without_a_restart() {
        for restart in [false, true] {
            let dir = tempdir().unwrap();
            let mut tailer = start(dir.path(), Positions::new());
            append(dir.path(), "c/0.log", "1\n");
            assert_eq!(drain(&mut tailer), ["1"]);
            for line in [2, 3] {
                let path = append(dir.path(), "c/0.log", &format!("{line}\n"));
                keelson_base::durable::rename_unsynced(
                    &path,
                    path.with_extension(format!("log.20260101-00000{line}")),
                )
                .unwrap();
            }
            append(dir.path(), "c/0.log", "4\n");
            append(dir.path(), "c/1.log", "5\n");
            if restart {
                tailer = start(dir.path(), tailer.positions());
            }
            assert_eq!(drain(&mut tailer), ["2", "3", "4", "5"]);
        }
    }

    #[tokio::test]
    async fn joins_a_line_across_a_rotation_but_not_across_a_container_restart() {
        let dir = tempdir().unwrap();
        for (file, entry) in [
            ("0.log.1", "F a"),
            ("0.log.1", "P b"),
            ("0.log", "F c"),
            ("0.log", "P d"),
            ("1.log", "F e"),
        ] {
            append(
                dir.path(),
                &format!("c/{file}"),
                &format!("2026-01-01T00:00:00Z stdout {entry}\n"),
            );
        }
        let mut tailer = start(dir.path(), Positions::new());
        fs::remove_dir_all(dir.path().join("ns_pod_uid")).unwrap();
        assert_eq!(drain(&mut tailer), ["a", "bc", "d", "e"]);
    }

    #[tokio::test]
    async fn slow_pass_finds_the_logs_in_a_replaced_directory() {
        let dir = tempdir().unwrap();
        let root = dir.path().join("pods");
        fs::create_dir(&root).unwrap();
        let mut tailer = start(&root, Positions::new());
        keelson_base::durable::rename_unsynced(&root, dir.path().join("old")).unwrap();
        append(&root, "c/0.log", "2026-01-01T00:00:00Z stdout F new\n");
        assert_eq!(drain(&mut tailer), [""; 0]);
        tailer.next_listing = Instant::now();
        tailer.changed().await;
        assert_eq!(drain(&mut tailer), ["new"]);
    }

    #[tokio::test]
    async fn starts_over_when_the_content_is_replaced() {
        let dir = tempdir().unwrap();
        let path = append(dir.path(), "c/0.log", "");
        let mut tailer = start(dir.path(), Positions::new());
        for line in ["first", "a", "b", "longer than before"] {
            fs::write(&path, format!("{line}\n")).unwrap();
            assert_eq!(drain(&mut tailer), [line]);
        }
    }

    #[tokio::test]
    async fn skips_links_and_compressed_files() {
        let dir = tempdir().unwrap();
        let compressed = append(dir.path(), "c/0.log.20260101-000000.gz", "hidden\n");
        std::os::unix::fs::symlink(&compressed, compressed.with_file_name("0.log")).unwrap();
        assert!(drain(&mut start(dir.path(), Positions::new())).is_empty());
    }

    #[tokio::test]
    async fn keeps_deleted_files_up_to_the_limit() {
        let dir = tempdir().unwrap();
        append(dir.path(), "quiet/0.log", "last words");
        File::create(append(dir.path(), "noisy/0.log", ""))
            .unwrap()
            .set_len(DELETED_BYTES_MAX)
            .unwrap();
        let mut tailer = start(dir.path(), Positions::new());
        fs::remove_dir_all(dir.path().join("ns_pod_uid")).unwrap();
        assert_eq!(drain(&mut tailer), ["last words"]);
        assert_eq!(tailer.metrics.lost_bytes.get(), DELETED_BYTES_MAX);
        assert!(tailer.positions().is_empty());
    }

    #[tokio::test]
    async fn noisy_source_takes_turns_in_bounded_batches() {
        let dir = tempdir().unwrap();
        append(dir.path(), "a/0.log", &"noise\n".repeat(BATCH_RECORDS * 5));
        append(dir.path(), "b/0.log", "quiet\n");
        let mut tailer = start(dir.path(), Positions::new());
        assert_eq!(next_batch(&mut tailer).len(), BATCH_RECORDS);
        assert_eq!(next_batch(&mut tailer)[0], "quiet");
    }

    #[tokio::test]
    async fn held_source_is_read_again_later_even_if_its_pod_is_deleted() {
        let dir = tempdir().unwrap();
        append(dir.path(), "held/0.log", "1\n");
        let mut tailer = start(dir.path(), Positions::new());
        assert_eq!(drain(&mut tailer), ["1"]);
        let (before, mut batch) = (tailer.positions(), Vec::new());
        let path = append(dir.path(), "held/0.log", "2\n");
        tailer.read(&mut batch);
        fs::remove_file(path).unwrap();
        tailer.refresh();
        tailer.hold(&batch[0].origin, Instant::now() + SETTLE * 1000);
        assert_eq!(tailer.positions(), before);
        append(dir.path(), "other/0.log", "free\n");
        assert_eq!(drain(&mut tailer), ["free"]);
        tailer.hold(&batch[0].origin, Instant::now());
        assert_eq!(drain(&mut tailer), ["2"]);
    }

    #[tokio::test]
    async fn splits_an_overlong_line() {
        let dir = tempdir().unwrap();
        append(dir.path(), "c/0.log", &("x".repeat(CHUNK_BYTES + 5) + "\n"));
        let lines = drain(&mut start(dir.path(), Positions::new()));
        assert_eq!(
            lines.iter().map(String::len).collect::<Vec<_>>(),
            [CHUNK_BYTES, 5]
        );
    }

    /// The only log of a container in another namespace.
    fn tenant_log(root: &Path, container: usize, text: &str) -> PathBuf {
        append(root, &format!("../tenant_pod_uid2/{container}/0.log"), text)
    }

    #[tokio::test]
    async fn namespaces_take_turns_whatever_their_number_of_containers() {
        let dir = tempdir().unwrap();
        append(dir.path(), "c/0.log", "");
        for container in 0..20 {
            tenant_log(dir.path(), container, &"noise\n".repeat(BATCH_RECORDS * 2));
        }
        let mut tailer = start(dir.path(), Positions::new());
        next_batch(&mut tailer);
        append(dir.path(), "c/0.log", "quiet\n");
        assert!(next_batch(&mut tailer).contains(&"quiet".to_owned()));
    }

    #[tokio::test]
    async fn many_deleted_files_of_one_namespace_do_not_displace_anothers() {
        keelson_base::files::raise_limit();
        for (files, bytes) in [(DELETED_FILES_MAX, 1), (300, DELETED_BYTES_MAX / 256)] {
            let dir = tempdir().unwrap();
            let largest = append(dir.path(), "c/0.log", "");
            File::create(largest).unwrap().set_len(bytes + 1).unwrap();
            for container in 0..files {
                let log = File::create(tenant_log(dir.path(), container, ""));
                log.unwrap().set_len(bytes).unwrap();
            }
            let mut tailer = start(dir.path(), Positions::new());
            for pod in ["ns_pod_uid", "tenant_pod_uid2"] {
                fs::remove_dir_all(dir.path().join(pod)).unwrap();
            }
            tailer.refresh();
            assert!(tailer.metrics.lost_bytes.get() > 0);
            assert!(tailer.positions().contains_key("ns_pod_uid/c"), "{files} files");
        }
    }
}
