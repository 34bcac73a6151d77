//! Notices changes to a set of paths, by inotify or else by comparing their metadata.
//!
//! A user's inotify instances and watches are limited, and pods that run as root draw on the same supply as kubeadm.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::unix::AsyncFd;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The inode, the size, and the time of the last change to the content or the attributes.
type Stamp = Option<(u64, u64, i64, i64)>;

pub(super) struct Changes {
    /// `None` once the kernel has refused an instance or a watch.
    events: Option<(Inotify, AsyncFd<OwnedFd>)>,
    stamps: Mutex<Vec<(PathBuf, Stamp)>>,
}

impl Changes {
    pub(super) fn new() -> Self {
        let events = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok();
        let events = events.and_then(|inotify| {
            #[expect(deprecated, reason = "its replacement is unsafe, and an OwnedFd stays valid")]
            let readiness = AsyncFd::new(inotify.as_fd().try_clone_to_owned().ok()?).ok()?;
            Some((inotify, readiness))
        });
        Self {
            events,
            ..Self::polled()
        }
    }

    pub(super) fn polled() -> Self {
        Self {
            events: None,
            stamps: Mutex::default(),
        }
    }

    pub(super) fn watch(&mut self, path: &Path, flags: AddWatchFlags) -> nix::Result<()> {
        self.include(path);
        match self
            .events
            .as_ref()
            .map(|(inotify, _)| inotify.add_watch(path, flags))
        {
            Some(Err(Errno::ENOSPC)) => self.events = None,
            Some(Err(error)) => return Err(error),
            Some(Ok(_)) | None => {}
        }
        Ok(())
    }

    /// Adds a file in a watched directory. The directory's metadata does not show a write to that file.
    pub(super) fn include(&mut self, path: &Path) {
        let stamps = self.stamps.get_mut().unwrap_or_else(PoisonError::into_inner);
        stamps.push((path.to_owned(), stamp(path)));
    }

    /// Waits for a change. With inotify, entries whose names are ignored do not count.
    pub(super) async fn next(&self, is_ignored: fn(&str) -> bool) -> io::Result<()> {
        let Some((inotify, readiness)) = &self.events else {
            while !self.update_stamps() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            return Ok(());
        };
        loop {
            let read = |_: &OwnedFd| Ok(inotify.read_events()?);
            let events = readiness.async_io(tokio::io::Interest::READABLE, read).await?;
            let mut names = events
                .iter()
                .map(|event| event.name.as_deref().unwrap_or_default());
            if names.any(|name| !is_ignored(&name.to_string_lossy())) {
                return Ok(());
            }
        }
    }

    /// Returns whether a path has changed since the last call.
    fn update_stamps(&self) -> bool {
        let mut stamps = self.stamps.lock().unwrap_or_else(PoisonError::into_inner);
        let mut has_changed = false;
        for (path, known) in stamps.iter_mut() {
            let current = stamp(path);
            has_changed |= std::mem::replace(known, current) != current;
        }
        has_changed
    }
}

fn stamp(path: &Path) -> Stamp {
    let found = path.metadata().ok()?;
    Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
}
