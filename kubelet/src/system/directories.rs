//! Waits for changes in directories, by inotify.

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;

/// How often a directory is read without an event. inotify misses renamed directories, mounts and the targets of links.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// Changes from now on; none where a directory cannot be watched (it may not exist yet).
pub fn watch<P: AsRef<Path>>(directories: &[P], flags: AddWatchFlags) -> Option<Receiver> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
    for directory in directories {
        inotify.add_watch(directory.as_ref(), flags).ok()?;
    }
    Receiver::from_owned_fd_unchecked(OwnedFd::from(inotify)).ok()
}

/// Waits for a change, at most for the polling interval.
pub async fn changed(watch: Option<Receiver>) {
    tokio::select! {
        Some(()) = async { watch.as_ref()?.readable().await.ok() } => {}
        () = tokio::time::sleep(POLL_INTERVAL) => {}
    }
}
