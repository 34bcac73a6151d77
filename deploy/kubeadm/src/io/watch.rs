//! Lists a directory that people edit, and waits for its next change.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::unix::AsyncFd;

use super::files;

/// How long nothing must have changed before the files count as completely written.
const QUIET: Duration = Duration::from_secs(1);
const DEPTH_MAX: usize = 8;
const ENTRIES_MAX: usize = 4096;

/// The files below a directory. Every change after the listing is noticed.
pub(crate) struct Listing {
    /// Sorted, without hidden files and editors' temporary files. A dangling link is included.
    pub files: Vec<PathBuf>,
    inotify: Inotify,
    readiness: AsyncFd<OwnedFd>,
}

impl Listing {
    /// Creates the directory for root alone if it is missing.
    pub(crate) fn of(dir: &Path) -> anyhow::Result<Self> {
        files::create_private_dir(dir)?;
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)
            .with_context(|| format!("watch {}", dir.display()))?;
        #[expect(deprecated, reason = "its replacement is unsafe, and an OwnedFd stays valid")]
        let readiness = AsyncFd::new(inotify.as_fd().try_clone_to_owned()?)?;
        let mut listing = Self {
            files: Vec::new(),
            inotify,
            readiness,
        };
        listing
            .add_dir(dir, 0, &mut 0)
            .with_context(|| format!("list {}", dir.display()))?;
        listing.files.sort();
        Ok(listing)
    }

    fn watch(&self, path: &Path) -> nix::Result<()> {
        let changes = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_ATTRIB
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVE
            | AddWatchFlags::IN_DELETE_SELF
            | AddWatchFlags::IN_MOVE_SELF;
        self.inotify.add_watch(path, changes).map(drop)
    }

    fn add_dir(&mut self, dir: &Path, depth: usize, count: &mut usize) -> anyhow::Result<()> {
        ensure!(
            depth <= DEPTH_MAX,
            "it has more than {DEPTH_MAX} levels of directories"
        );
        self.watch(dir)?;
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            *count += 1;
            ensure!(*count <= ENTRIES_MAX, "it has more than {ENTRIES_MAX} entries");
            let path = entry.path();
            if is_temporary(&entry.file_name().to_string_lossy()) {
                continue;
            }
            if path.is_dir() {
                self.add_dir(&path, depth + 1, count)?;
                continue;
            }
            if path.is_symlink() {
                // This fails for a dangling link, which the caller reports when it reads it.
                _ = self.watch(&path);
            }
            self.files.push(path);
        }
        Ok(())
    }

    /// Waits for a change, or at most for `limit`. After a change, it also waits until the writing has stopped.
    /// Returns whether something changed.
    pub(crate) async fn changes_within(&self, limit: Duration) -> std::io::Result<bool> {
        let (mut limit, mut changed) = (limit, false);
        while let Ok(event) = tokio::time::timeout(limit, self.next_event()).await {
            event?;
            (limit, changed) = (QUIET, true);
        }
        Ok(changed)
    }

    async fn next_event(&self) -> std::io::Result<()> {
        loop {
            let read = |_: &OwnedFd| Ok(self.inotify.read_events()?);
            let events = self
                .readiness
                .async_io(tokio::io::Interest::READABLE, read)
                .await?;
            let mut names = events
                .iter()
                .map(|event| event.name.as_deref().unwrap_or_default());
            if names.any(|name| !is_temporary(&name.to_string_lossy())) {
                return Ok(());
            }
        }
    }
}

/// Hidden files, and the lock, backup and autosave files of editors.
fn is_temporary(name: &str) -> bool {
    name.starts_with(['.', '#', '~']) || name.ends_with('~')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn notices_changes_in_subdirectories_but_not_to_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str| files::write_public(&dir.path().join(name), "x").unwrap();
        for name in [
            "b.yaml",
            "sub/a.yaml",
            ".b.yaml.swp",
            "#b.yaml#",
            "b.yaml~",
            ".git/c.yaml",
        ] {
            write(name);
        }
        let listing = Listing::of(dir.path()).unwrap();
        assert_eq!(
            listing.files,
            ["b.yaml", "sub/a.yaml"].map(|name| dir.path().join(name))
        );
        write(".b.yaml.swp");
        assert!(!listing.changes_within(Duration::from_millis(50)).await.unwrap());
        write("sub/a.yaml");
        assert!(listing.changes_within(Duration::from_secs(60)).await.unwrap());
    }

    #[tokio::test]
    async fn refuses_a_loop_of_links() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("loop")).unwrap();
        let error = Listing::of(dir.path()).err().unwrap();
        assert!(format!("{error:#}").contains("levels of directories"));
    }
}
