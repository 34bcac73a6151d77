//! The proof, kept outside the data directory, that this member has run and in which cluster.
//!
//! `KEELSON_STORE_ID_FILE` names a file with the cluster ID, which the API server reads too. Beside it, `FILE.member`
//! holds the member's progress at its last start or clean stop.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use keelson_store_disk::{DiskError, RealDisk};

use crate::member::progress::Progress;

const VARIABLE: &str = "KEELSON_STORE_ID_FILE";
/// Bytes of the file that are read.
const READ_BYTES: u64 = 64;

/// Why a data directory contradicts the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error(
        "the data directory is empty, but {} shows that this member has run before, so it does not found a new cluster",
        .0.display()
    )]
    Emptied(PathBuf),
    #[error(
        "the data belongs to cluster {found:x}, but this node belongs to cluster {expected:x} (if you restored it on \
         purpose, delete {} and restart the API server)",
        path.display()
    )]
    Cluster {
        path: PathBuf,
        found: u64,
        expected: u64,
    },
    #[error("the data directory belongs to member {found:x}, but this is member {expected:x}")]
    Member { found: u64, expected: u64 },
    #[error(
        "the data directory is an old copy: it ends at entry {last}, but this member has applied entry {applied}"
    )]
    OldCopy { last: u64, applied: u64 },
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The ID file, if one is configured. Without one, every check passes and nothing is recorded.
#[derive(Debug, Clone)]
pub(crate) struct IdFile(Option<PathBuf>);

impl IdFile {
    pub fn from_environment() -> Self {
        Self(
            std::env::var_os(VARIABLE)
                .filter(|path| !path.is_empty())
                .map(Into::into),
        )
    }

    /// Fails if a member has run here.
    pub fn check_first_start(&self) -> Result<(), Mismatch> {
        match &self.0 {
            Some(path) if path.try_exists().map_err(DiskError::io("read", path))? => {
                Err(Mismatch::Emptied(path.clone()))
            }
            _ => Ok(()),
        }
    }

    /// The recorded cluster ID; `None` if the file is missing or malformed.
    pub fn cluster_id(&self) -> Result<Option<u64>, DiskError> {
        let Some(path) = &self.0 else { return Ok(None) };
        let mut bytes = Vec::new();
        match std::fs::File::open(path).and_then(|file| file.take(READ_BYTES).read_to_end(&mut bytes)) {
            Ok(_) => Ok(u64::from_str_radix(String::from_utf8_lossy(&bytes).trim(), 16).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::io("read", path)(error)),
        }
    }

    /// The recorded progress, if it belongs to the recorded cluster.
    pub fn progress(&self) -> Result<Option<Progress>, DiskError> {
        let (Some(path), Some(cluster_id)) = (&self.0, self.cluster_id()?) else {
            return Ok(None);
        };
        let progress = Progress::read(&RealDisk, &member_file(path))?;
        Ok(progress.filter(|progress| progress.cluster_id == cluster_id))
    }

    /// Fails if another cluster is recorded.
    pub fn check_cluster(&self, found: u64) -> Result<(), Mismatch> {
        match (&self.0, self.cluster_id()?) {
            (Some(path), Some(expected)) if expected != found => Err(Mismatch::Cluster {
                path: path.clone(),
                found,
                expected,
            }),
            _ => Ok(()),
        }
    }

    /// Fails unless a data directory whose log ends at `last` is this member's, and no older than the record.
    pub fn check(&self, cluster_id: u64, member_id: u64, last: u64) -> Result<(), Mismatch> {
        self.check_cluster(cluster_id)?;
        match self.progress()? {
            Some(recorded) if recorded.member_id != member_id => Err(Mismatch::Member {
                found: member_id,
                expected: recorded.member_id,
            }),
            Some(Progress { applied, .. }) if applied > last => Err(Mismatch::OldCopy { last, applied }),
            _ => Ok(()),
        }
    }

    /// Records the member durably. Its recorded progress never decreases, although it replays its log after a crash.
    pub fn record(&self, progress: &Progress) -> Result<(), DiskError> {
        let Some(path) = &self.0 else { return Ok(()) };
        let is_current = |recorded: Progress| {
            (recorded.cluster_id, recorded.member_id) == (progress.cluster_id, progress.member_id)
                && recorded.applied >= progress.applied
        };
        if self.progress()?.is_some_and(is_current) {
            return Ok(());
        }
        if self.cluster_id()? != Some(progress.cluster_id) {
            replace(path, &format!("{:x}\n", progress.cluster_id))?;
        }
        replace(&member_file(path), &progress.encode())
    }
}

fn member_file(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".member");
    name.into()
}

/// Replaces a file atomically. It is world-readable, because the API server runs as another user.
fn replace(path: &Path, text: &str) -> Result<(), DiskError> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    let write = || {
        std::fs::create_dir_all(dir)?;
        let mut staged = tempfile::NamedTempFile::new_in(dir)?;
        staged.write_all(text.as_bytes())?;
        staged
            .as_file()
            .set_permissions(std::fs::Permissions::from_mode(0o644))?;
        keelson_base::durable::persist([(staged, path)])
    };
    write().map_err(DiskError::io("write", path))
}
