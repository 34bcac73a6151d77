//! Waits for changes in directories, by inotify.

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;

/// How often a directory is read without an event. inotify misses renamed directories, mounts and the targets of links.
const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// The events that are read after a change. Later ones are dropped with the watch.
const EVENT_BYTES_MAX: usize = 16 * 1024;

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
    wait(watch.as_ref()).await;
}

/// Waits like [`changed`], and returns the names that were deleted or moved away. They may exist again by now.
pub(crate) async fn removed(watch: Option<Receiver>) -> Vec<OsString> {
    wait(watch.as_ref()).await;
    let mut buffer = vec![0; EVENT_BYTES_MAX];
    let length = watch.and_then(|watch| watch.try_read(&mut buffer).ok());
    let mut events = &buffer[..length.unwrap_or(0)];
    let removal = AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_FROM;
    std::iter::from_fn(|| next_event(&mut events))
        .filter(|(mask, _)| mask & removal.bits() != 0)
        .map(|(_, name)| name)
        .collect()
}

async fn wait(watch: Option<&Receiver>) {
    tokio::select! {
        Some(()) = async { watch?.readable().await.ok() } => {}
        () = tokio::time::sleep(POLL_INTERVAL) => {}
    }
}

/// Takes one `struct inotify_event` and returns its mask and name.
fn next_event(events: &mut &[u8]) -> Option<(u32, OsString)> {
    let (header, rest) = events.split_first_chunk::<16>()?;
    let &[_, mask, _, length] = header.as_chunks().0 else {
        return None;
    };
    let (padded, rest) = rest.split_at_checked(u32::from_ne_bytes(length) as usize)?;
    *events = rest;
    let name = padded.split(|byte| *byte == 0).next()?;
    Some((u32::from_ne_bytes(mask), OsStr::from_bytes(name).into()))
}
