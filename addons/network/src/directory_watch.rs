//! Waits for files in a directory to be written, renamed or deleted.
//!
//! Pods that run as root can use up root's inotify instances and watches. The directories are then polled.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The name, length and modification time of each file.
type Listing = BTreeSet<(OsString, u64, SystemTime)>;

pub struct DirectoryWatch {
    inotify: Option<(Inotify, AsyncFd<OwnedFd>)>,
    /// The directories that inotify does not watch.
    polled: Mutex<BTreeMap<PathBuf, Listing>>,
    polled_at: Mutex<Instant>,
}

impl DirectoryWatch {
    /// Watches nothing yet.
    pub fn new() -> Self {
        Self::with(open_inotify())
    }

    fn with(inotify: io::Result<(Inotify, AsyncFd<OwnedFd>)>) -> Self {
        if let Err(error) = &inotify {
            tracing::warn!(%error, "polling directories; check fs.inotify.max_user_instances");
        }
        Self {
            inotify: inotify.ok(),
            polled: Mutex::default(),
            polled_at: Instant::now().into(),
        }
    }

    /// Creates and watches a directory. Call this before each read, in case the directory was deleted.
    pub fn follow(&self, dir: &Path) -> Result<()> {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot watch {}", dir.display()))?;
        let events = AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_MOVE | AddWatchFlags::IN_DELETE;
        let mut polled = self.polled.lock();
        match &self.inotify {
            Some((inotify, _)) if inotify.add_watch(dir, events).is_ok() => polled.remove(dir),
            _ => polled.insert(dir.into(), list(dir)),
        };
        Ok(())
    }

    /// Waits for a change. Cancel safe.
    pub async fn changed(&self) -> io::Result<()> {
        tokio::select! {
            notified = self.notified() => notified,
            () = self.poll() => Ok(()),
        }
    }

    async fn notified(&self) -> io::Result<()> {
        let Some((inotify, readiness)) = &self.inotify else {
            return std::future::pending().await;
        };
        let mut guard = readiness.readable().await?;
        while inotify.read_events().is_ok() {}
        guard.clear_ready();
        Ok(())
    }

    async fn poll(&self) {
        if self.polled.lock().is_empty() {
            return std::future::pending().await;
        }
        let mut has_changed = false;
        while !has_changed {
            // The deadline outlives the call, which a busy caller cancels often.
            let due = *self.polled_at.lock() + POLL_INTERVAL;
            tokio::time::sleep_until(due).await;
            *self.polled_at.lock() = Instant::now();
            for (dir, last) in self.polled.lock().iter_mut() {
                has_changed |= std::mem::replace(last, list(dir)) != *last;
            }
        }
    }
}

fn open_inotify() -> io::Result<(Inotify, AsyncFd<OwnedFd>)> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    #[expect(
        deprecated,
        reason = "sound for an OwnedFd, which stays open while it is registered"
    )]
    let readiness = AsyncFd::new(inotify.as_fd().try_clone_to_owned()?)?;
    Ok((inotify, readiness))
}

fn list(dir: &Path) -> Listing {
    let describe = |entry: std::fs::DirEntry| {
        let file = entry.metadata().ok()?;
        Some((entry.file_name(), file.len(), file.modified().ok()?))
    };
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn notices_changes_with_and_without_inotify() {
        for inotify in [open_inotify(), Err(nix::Error::EMFILE.into())] {
            let (dir, watch) = (tempfile::tempdir().unwrap(), DirectoryWatch::with(inotify));
            watch.follow(dir.path()).unwrap();
            std::fs::write(dir.path().join("file"), "").unwrap();
            watch.changed().await.unwrap();
            assert!(
                tokio::time::timeout(2 * POLL_INTERVAL, watch.changed())
                    .await
                    .is_err()
            );
            std::fs::remove_file(dir.path().join("file")).unwrap();
            watch.changed().await.unwrap();
        }
    }
}
