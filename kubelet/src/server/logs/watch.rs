//! Waits for a log to grow or to be rotated: by inotify while instances are free, and otherwise by polling.

use crate::settings::limits;
use crate::system::directories;
use nix::sys::inotify::AddWatchFlags;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{Semaphore, SemaphorePermit};

static INSTANCES: Semaphore = Semaphore::const_new(limits::LOG_INOTIFY_INSTANCES_MAX);

pub(super) enum Watch {
    /// An inotify descriptor reads like a pipe.
    Notified {
        events: Receiver,
        _instance: SemaphorePermit<'static>,
    },
    Polled {
        path: PathBuf,
        last: Option<(u64, u64)>,
    },
}

impl Watch {
    /// Notices the changes from now on.
    pub(super) fn new(path: &Path) -> Self {
        Self::within(&INSTANCES, path)
    }

    fn within(instances: &'static Semaphore, path: &Path) -> Self {
        let flags = AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO;
        let notified = || {
            Some(Self::Notified {
                _instance: instances.try_acquire().ok()?,
                events: directories::watch(&[path.parent()?], flags)?,
            })
        };
        notified().unwrap_or_else(|| Self::Polled {
            path: path.into(),
            last: inode_and_length(path),
        })
    }

    /// Cancel safe.
    pub(super) async fn changed(&mut self) -> std::io::Result<()> {
        match self {
            Self::Notified { events, .. } => {
                events.readable().await?;
                // Which change it was does not matter: the file is read either way.
                let mut buffer = [0; 4096];
                while events.try_read(&mut buffer).is_ok_and(|n| n > 0) {}
            }
            Self::Polled { path, last } => loop {
                tokio::time::sleep(limits::LOG_POLL_INTERVAL).await;
                let now = inode_and_length(path);
                if std::mem::replace(last, now) != now {
                    break;
                }
            },
        }
        Ok(())
    }
}

fn inode_and_length(path: &Path) -> Option<(u64, u64)> {
    let file = path.metadata().ok()?;
    Some((file.ino(), file.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polls_when_no_instance_is_free() {
        static NONE: Semaphore = Semaphore::const_new(0);
        let directory = tempfile::tempdir().unwrap();
        let (path, next) = (directory.path().join("0.log"), directory.path().join("next"));
        std::fs::write(&path, "").unwrap();
        let mut watch = Watch::within(&NONE, &path);
        assert!(matches!(watch, Watch::Polled { .. }));
        std::fs::write(&path, "a").unwrap();
        watch.changed().await.unwrap();
        // A follower checks its container only while the log is quiet.
        let quiet = tokio::time::timeout(2 * limits::LOG_POLL_INTERVAL, watch.changed());
        assert!(quiet.await.is_err());
        std::fs::write(&next, "b").unwrap();
        keelson_base::durable::rename_unsynced(&next, &path).unwrap();
        watch.changed().await.unwrap();
    }
}
