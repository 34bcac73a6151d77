//! Keeps the server from using a store of another cluster, or one that has lost acknowledged writes.
//!
//! Every new connection is checked before it carries a request, and every response is checked again. The cluster ID is
//! pinned by a file or by the first response. The highest revision seen catches a store that was emptied or rolled back
//! but kept its ID, as etcd does.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use keelson_proto::etcd::etcdserverpb::ResponseHeader;
use parking_lot::Mutex;

/// Names the file that holds the store's cluster ID.
pub(crate) const ID_FILE_VARIABLE: &str = "KEELSON_STORE_ID_FILE";
/// A refused endpoint is not contacted again for this long.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why an endpoint is not used.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "the store at {url} belongs to cluster {found:x}, not to {pinned:x} ({origin}): run `kubeadm repair member` on \
         that store's node; if it was restored on purpose, {acceptance}",
        origin = .file.as_ref().map_or("seen first".to_owned(), |file| format!("from {}", file.display())),
        acceptance = .file.as_ref().map_or("restart the API server",
            |_| "write its ID to that file and restart the API server"),
    )]
    OtherCluster {
        url: String,
        found: u64,
        pinned: u64,
        file: Option<PathBuf>,
    },
    #[error(
        "the store at {url} went back from revision {seen} to {found} and has lost writes: run `kubeadm repair member` \
         on that store's node; if it was restored on purpose, restart the API server"
    )]
    RolledBack { url: String, seen: i64, found: i64 },
    #[error(transparent)]
    File(#[from] IdFileError),
}

/// The ID file exists but cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{path} ({ID_FILE_VARIABLE}) {problem}: write the cluster ID to it in hexadecimal, as `kube-store \
     status` prints it for an intact member"
)]
pub(crate) struct IdFileError {
    path: PathBuf,
    problem: String,
}

/// What this server knows about its store.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    file: Option<PathBuf>,
    pinned: Mutex<Option<u64>>,
    revision_max: AtomicI64,
    /// By endpoint URL.
    refusals: Mutex<BTreeMap<String, (Instant, Refusal)>>,
}

impl Identity {
    /// Pins the ID in `file`. If the file is missing, the first ID seen is recorded there.
    pub(crate) fn from_file(file: PathBuf) -> Result<Self, IdFileError> {
        Ok(Self {
            pinned: Mutex::new(read_id(&file)?),
            file: Some(file),
            ..Self::default()
        })
    }

    /// The highest revision that any response has carried.
    pub(super) fn revision_max(&self) -> i64 {
        self.revision_max.load(Ordering::Relaxed)
    }

    /// Checks the header of any response, and remembers its revision.
    pub(super) fn check_response(&self, url: &str, header: &ResponseHeader) -> Result<(), Refusal> {
        self.check_cluster(url, header.cluster_id)?;
        self.revision_max.fetch_max(header.revision, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn check_cluster(&self, url: &str, found: u64) -> Result<(), Refusal> {
        match self.pin(found) {
            Ok(pinned) if pinned == found => Ok(()),
            Ok(pinned) => {
                let refusal = Refusal::OtherCluster {
                    url: url.to_owned(),
                    found,
                    pinned,
                    file: self.file.clone(),
                };
                Err(self.refuse(url, refusal))
            }
            Err(error) => Err(self.refuse(url, error.into())),
        }
    }

    /// Accepts an endpoint whose current revision is `found`, unless `seen` was reached before it was asked.
    pub(super) fn check_history(&self, url: &str, seen: i64, found: i64) -> Result<(), Refusal> {
        if found < seen {
            let url = url.to_owned();
            return Err(self.refuse(&url.clone(), Refusal::RolledBack { url, seen, found }));
        }
        self.refusals.lock().remove(url);
        Ok(())
    }

    /// A refusal that needs no new check. After a rollback it stands until another endpoint shows progress: other
    /// clients could otherwise push the diverged store past the revision that this server's caches hold.
    pub(super) fn standing_refusal(&self, url: &str) -> Option<Refusal> {
        let refusals = self.refusals.lock();
        let (at, refusal) = refusals.get(url)?;
        let is_stuck = matches!(refusal, Refusal::RolledBack { seen, .. } if *seen >= self.revision_max());
        (is_stuck || at.elapsed() < RECHECK_INTERVAL).then(|| refusal.clone())
    }

    /// The refusal of any endpoint that has not been accepted since.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.refusals
            .lock()
            .values()
            .next()
            .map(|(_, refusal)| refusal.clone())
    }

    fn refuse(&self, url: &str, refusal: Refusal) -> Refusal {
        let earlier = self
            .refusals
            .lock()
            .insert(url.to_owned(), (Instant::now(), refusal.clone()));
        if earlier.is_none() {
            tracing::error!("{refusal}");
        }
        refusal
    }

    fn pin(&self, found: u64) -> Result<u64, IdFileError> {
        let mut pinned = self.pinned.lock();
        let id = match (*pinned, &self.file) {
            (Some(id), _) => id,
            (None, None) => found,
            (None, Some(file)) => read_or_record_id(file, found)?,
        };
        Ok(*pinned.insert(id))
    }
}

/// `None` if the file does not exist.
fn read_id(path: &Path) -> Result<Option<u64>, IdFileError> {
    let error = |problem: String| IdFileError {
        path: path.to_owned(),
        problem,
    };
    let bytes = match fs::read(path) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|cause| error(format!("cannot be read ({cause})")))?,
    };
    let digits = str::from_utf8(bytes.trim_ascii())
        .ok()
        .filter(|text| !text.starts_with('+'));
    let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    id.map(Some).ok_or_else(|| error("is damaged".to_owned()))
}

/// The store may have written the file since this server started, or may do so at this moment.
fn read_or_record_id(path: &Path, found: u64) -> Result<u64, IdFileError> {
    if read_id(path)?.is_none()
        && let Err(error) = record_id(path, found)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        let path = path.display();
        tracing::error!(%error, %path, "cannot record the store's cluster ID; it is pinned only until this \
            process ends");
    }
    Ok(read_id(path)?.unwrap_or(found))
}

/// Durable, and never replaces an existing file.
fn record_id(path: &Path, id: u64) -> io::Result<()> {
    let temporary = path.with_added_extension("apiserver.tmp");
    let mut file = File::create(&temporary)?;
    let linked = file
        .write_all(format!("{id:x}\n").as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::hard_link(&temporary, path));
    fs::remove_file(&temporary)?;
    linked?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: 7,
            revision,
            ..Default::default()
        }
    }

    #[test]
    fn damaged_file_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in [
            &b""[..],
            b"\n",
            b"\0\0\0\0",
            b"+1\n",
            b"1\n2\n",
            b"\xff",
            b"10000000000000000\n",
        ] {
            fs::write(&file, content).unwrap();
            let error = Identity::from_file(file.path().to_owned()).unwrap_err();
            assert!(error.to_string().contains("is damaged"), "{content:?}");
        }
    }

    #[test]
    fn file_written_after_the_start_wins() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::from_file(dir.path().join("id")).unwrap();
        fs::write(dir.path().join("id"), "ab\n").unwrap();
        assert!(identity.check_cluster("a", 7).is_err());
        assert!(identity.check_cluster("b", 0xab).is_ok());
    }

    #[test]
    fn unwritable_file_still_pins_the_first_id() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::from_file(dir.path().join("missing/id")).unwrap();
        assert!(identity.check_cluster("a", 7).is_ok());
        assert!(identity.check_cluster("a", 8).is_err());
    }

    #[test]
    fn rollback_stands_until_another_endpoint_makes_progress() {
        let identity = Identity::default();
        identity.check_response("a", &header(20)).unwrap();
        assert!(identity.check_history("a", 20, 19).is_err());
        identity.refusals.lock().get_mut("a").unwrap().0 -= RECHECK_INTERVAL;
        assert!(identity.standing_refusal("a").is_some());
        identity.check_response("b", &header(21)).unwrap();
        assert!(identity.standing_refusal("a").is_none());
        identity.check_history("a", 21, 21).unwrap();
        assert!(identity.refusal().is_none());
    }
}
