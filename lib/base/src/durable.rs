//! File updates that survive a crash or a power cut.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Replaces a file in one step, and creates the directories that it lacks. The umask applies to `mode`.
///
/// Two calls for one path must not overlap, because they share its [`staging_path`].
///
/// # Errors
/// The file cannot be written. It then has its old or its new content.
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    create_directories(directory, 0o777)?;
    let staged = staging_path(&path);
    // What an interrupted call has left may have another mode.
    if let Err(error) = fs::remove_file(&staged)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&staged)?;
    file.write_all(content.as_ref())?;
    file.sync_all()?;
    rename(staged, &path)
}

/// Replaces files with temporary ones, for content that is streamed or needs an owner. Calls for one path may overlap.
///
/// All are on disk before the first is renamed, so a full disk cannot split them.
///
/// # Errors
/// One of them cannot be written. Each path then has its old or its new content.
#[expect(
    clippy::disallowed_methods,
    reason = "all other renames go through this module"
)]
pub fn persist<const N: usize>(files: [(NamedTempFile, &Path); N]) -> io::Result<()> {
    files.iter().try_for_each(|(file, _)| file.as_file().sync_all())?;
    let mut paths = Vec::new();
    for (file, path) in files {
        paths.push(std::path::absolute(path)?);
        file.persist(path)?;
    }
    paths
        .iter()
        .filter_map(|path| path.parent())
        .try_for_each(sync_directory)
}

/// Renames a file, link or directory. The caller must have synced its content.
///
/// # Errors
/// It cannot be renamed, or the change cannot be written to the disk.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let (from, to) = (std::path::absolute(from)?, std::path::absolute(to)?);
    rename_unsynced(&from, &to)?;
    let source = from.parent().filter(|source| Some(*source) != to.parent());
    to.parent().into_iter().chain(source).try_for_each(sync_directory)
}

/// Renames what need not survive a power cut, such as a log, a lock, or a file that each start writes again.
///
/// # Errors
/// It cannot be renamed.
#[expect(
    clippy::disallowed_methods,
    reason = "all other renames go through this module"
)]
pub fn rename_unsynced(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    fs::rename(from, to)
}

/// The file that an interrupted [`replace`] may leave behind.
pub fn staging_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.tmp", path.file_name().unwrap_or_default().display()))
}

/// Creates a directory and its missing parents. The umask applies to `mode`.
///
/// # Errors
/// One of them cannot be created.
pub fn create_directories(directory: &Path, mode: u32) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing = Vec::from_iter(directory.ancestors().take_while(|path| !path.exists()));
    DirBuilder::new().recursive(true).mode(mode).create(&directory)?;
    missing
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(sync_directory)
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn replaces_a_file_without_using_what_an_earlier_call_left() {
        let root = tempfile::tempdir().unwrap();
        let (path, other) = (root.path().join("a/b/key"), root.path().join("other"));
        replace(&path, "old", 0o644).unwrap();
        symlink(&other, staging_path(&path)).unwrap();
        replace(&path, "new", 0o600).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(path.symlink_metadata().unwrap().mode() & 0o777, 0o600);
        assert!(!other.exists() && !staging_path(&path).exists());
    }

    #[test]
    fn failed_write_keeps_the_old_content() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        replace(&path, "old", 0o644).unwrap();
        fs::create_dir(staging_path(&path)).unwrap();
        assert!(replace(&path, "new", 0o644).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    }
}
