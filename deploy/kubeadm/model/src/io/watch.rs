//! Lists a directory that people edit, and waits for its next change.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::inotify::AddWatchFlags;

use super::changes::Changes;
use super::files;

/// How long nothing must have changed before the files count as completely written.
const QUIET: Duration = Duration::from_secs(1);
const DEPTH_MAX: usize = 8;
const ENTRIES_MAX: usize = 4096;
const CONTENT: AddWatchFlags = AddWatchFlags::IN_MODIFY
    .union(AddWatchFlags::IN_ATTRIB)
    .union(AddWatchFlags::IN_CREATE)
    .union(AddWatchFlags::IN_DELETE)
    .union(AddWatchFlags::IN_MOVE)
    .union(AddWatchFlags::IN_DELETE_SELF)
    .union(AddWatchFlags::IN_MOVE_SELF);

/// The files below a directory. Every change after the listing is noticed.
pub struct Listing {
    /// Sorted, without hidden files and editors' temporary files. A dangling link is included.
    pub files: Vec<PathBuf>,
    /// The [`identity`] of the directory and its subdirectories.
    pub directories: BTreeMap<PathBuf, String>,
    changes: Changes,
}

impl Listing {
    /// Creates the directory for root alone if it is missing.
    pub fn of(dir: &Path) -> anyhow::Result<Self> {
        Self::with_changes(dir, Changes::new())
    }

    fn with_changes(dir: &Path, mut changes: Changes) -> anyhow::Result<Self> {
        files::create_private_dir(dir)?;
        let (mut files, mut directories) = (Vec::new(), BTreeMap::new());
        walk(dir, 0, &mut 0, &mut |path, is_dir| {
            if is_dir {
                changes.watch(path, CONTENT)?;
                directories.extend(identity(path).map(|identity| (path.to_owned(), identity)));
                return Ok(());
            }
            if path.is_symlink() {
                // This fails for a dangling link, which the caller reports when it reads it.
                _ = changes.watch(path, CONTENT);
            } else {
                changes.include(path);
            }
            files.push(path.to_owned());
            Ok(())
        })
        .with_context(|| format!("list {}", dir.display()))?;
        files.sort();
        Ok(Self {
            files,
            directories,
            changes,
        })
    }

    /// Whether a directory has been exchanged. A new mount does that without an event.
    pub fn is_displaced(&self) -> bool {
        self.directories
            .iter()
            .any(|(dir, known)| identity(dir).as_ref() != Some(known))
    }

    /// Lists nothing. It notices new owners, modes and directory entries of those paths that exist.
    pub fn of_permissions<'a>(paths: impl IntoIterator<Item = &'a Path>) -> anyhow::Result<Self> {
        let mut changes = Changes::new();
        let flags = AddWatchFlags::IN_ATTRIB | AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO;
        for path in paths.into_iter().filter(|path| path.exists()) {
            let added = changes.watch(path, flags);
            added.with_context(|| format!("watch {}", path.display()))?;
        }
        Ok(Self {
            files: Vec::new(),
            directories: BTreeMap::new(),
            changes,
        })
    }

    /// Waits for a change, or at most for `limit`. After a change, it also waits until the writing has stopped.
    /// Returns whether something changed.
    pub async fn changes_within(&self, limit: Duration) -> std::io::Result<bool> {
        let (mut limit, mut changed) = (limit, false);
        while let Ok(event) = tokio::time::timeout(limit, self.next_event()).await {
            event?;
            (limit, changed) = (QUIET, true);
        }
        Ok(changed)
    }

    pub async fn next_event(&self) -> std::io::Result<()> {
        self.changes.next(is_temporary).await
    }
}

/// The files of a [`Listing`], without watching them.
pub fn files_below(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    walk(dir, 0, &mut 0, &mut |path, is_dir| {
        files.extend((!is_dir).then(|| path.to_owned()));
        Ok(())
    })?;
    Ok(files)
}

/// Tells a directory from a copy, a successor with the same inode, and what is mounted over it. `None` if the file
/// system records no creation times.
fn identity(dir: &Path) -> Option<String> {
    let found = dir.metadata().ok()?;
    let created = found.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(format!("{}-{}", found.ino(), created.as_nanos()))
}

/// Visits a directory, with `true`, before it reads its entries.
fn walk(
    dir: &Path,
    depth: usize,
    count: &mut usize,
    visit: &mut impl FnMut(&Path, bool) -> nix::Result<()>,
) -> anyhow::Result<()> {
    ensure!(
        depth <= DEPTH_MAX,
        "it has more than {DEPTH_MAX} levels of directories"
    );
    visit(dir, true)?;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        *count += 1;
        ensure!(*count <= ENTRIES_MAX, "it has more than {ENTRIES_MAX} entries");
        match entry.path() {
            _ if is_temporary(&entry.file_name().to_string_lossy()) => {}
            path if path.is_dir() => walk(&path, depth + 1, count, visit)?,
            path => visit(&path, false)?,
        }
    }
    Ok(())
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
    async fn notices_writes_and_deletions_without_inotify() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sub/a.yaml");
        files::write_public(&file, "x").unwrap();
        let listing = Listing::with_changes(dir.path(), Changes::polled()).unwrap();
        assert!(!listing.changes_within(Duration::from_millis(50)).await.unwrap());
        std::fs::write(&file, "longer").unwrap();
        assert!(listing.changes_within(Duration::from_secs(60)).await.unwrap());
        assert!(!listing.changes_within(Duration::from_millis(50)).await.unwrap());
        std::fs::remove_file(&file).unwrap();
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
