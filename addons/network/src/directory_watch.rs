//! Waits for files in a directory to be written, renamed or deleted.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use anyhow::{Context, Result};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::unix::AsyncFd;

pub struct DirectoryWatch {
    inotify: Inotify,
    readiness: AsyncFd<OwnedFd>,
}

impl DirectoryWatch {
    /// Watches nothing yet.
    pub fn new() -> Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC);
        let inotify = inotify.context("cannot use inotify; check fs.inotify.max_user_instances")?;
        #[expect(
            deprecated,
            reason = "sound for an OwnedFd, which stays open while it is registered"
        )]
        let readiness = AsyncFd::new(inotify.as_fd().try_clone_to_owned()?)?;
        Ok(Self { inotify, readiness })
    }

    /// Creates and watches a directory. Call this before each read, in case the directory was deleted.
    pub fn follow(&self, dir: &Path) -> Result<()> {
        let events = AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_MOVE | AddWatchFlags::IN_DELETE;
        let watched = std::fs::create_dir_all(dir).and_then(|()| Ok(self.inotify.add_watch(dir, events)?));
        watched
            .map(drop)
            .with_context(|| format!("cannot watch {}", dir.display()))
    }

    /// Waits for a change. Cancel safe.
    pub async fn changed(&self) -> io::Result<()> {
        let mut guard = self.readiness.readable().await?;
        while self.inotify.read_events().is_ok() {}
        guard.clear_ready();
        Ok(())
    }
}
