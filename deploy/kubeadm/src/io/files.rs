//! Atomic, durable file updates.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;

/// Reads a text file; the error names it.
pub fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Writes a file that only its owner can read.
pub fn write_secret(path: &Path, text: &str) -> anyhow::Result<()> {
    replace(path, 0o600, |file| Ok(file.write_all(text.as_bytes())?))
}

/// Writes a world-readable file.
pub fn write_public(path: &Path, text: &str) -> anyhow::Result<()> {
    replace(path, 0o644, |file| Ok(file.write_all(text.as_bytes())?))
}

/// Replaces a file atomically. The owner is kept, so that a running non-root service can read the new content.
pub fn replace(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    replace_staged(None, path, mode, fill)
}

/// As [`replace`], with the incomplete file in `staging`, which must be on the same file system.
pub(crate) fn replace_staged(
    staging: Option<&Path>,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let write = || -> anyhow::Result<()> {
        let path = std::path::absolute(path)?;
        let parent = path.parent().context("not a file name")?;
        fs::create_dir_all(parent)?;
        let mut staged = tempfile::NamedTempFile::new_in(staging.unwrap_or(parent))?;
        fill(staged.as_file_mut())?;
        staged.as_file().set_permissions(Permissions::from_mode(mode))?;
        if let Ok(old) = fs::metadata(&path) {
            std::os::unix::fs::fchown(staged.as_file(), Some(old.uid()), Some(old.gid()))?;
        }
        staged.as_file().sync_all()?;
        staged.persist(&path)?;
        Ok(File::open(parent)?.sync_all()?)
    };
    write().with_context(|| format!("write {}", path.display()))
}

/// Removes a file if it exists.
pub fn remove_file(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome.with_context(|| format!("remove {}", path.display())),
    }
}

/// The entries of a directory, sorted; none if it cannot be read.
pub fn entries(dir: &Path) -> Vec<std::path::PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

/// The last component of a path.
pub fn name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}
