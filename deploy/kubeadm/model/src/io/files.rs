//! Atomic, durable file updates.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use keelson_base::durable::{self, create_directories};
use tempfile::NamedTempFile;

/// Reads a text file; the error names it.
pub fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Reads a file or pipe of limited size; the error names it.
pub fn read_at_most(path: &Path, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .with_context(|| format!("read {}", path.display()))?;
    ensure!(
        bytes.len() as u64 <= bytes_max,
        "{} is larger than {bytes_max} bytes",
        path.display()
    );
    Ok(bytes)
}

/// Reads a state file, if it exists. The error does not quote the content, which may be secret.
pub fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    const BYTES_MAX: u64 = 16 << 20;
    if !path.exists() {
        return Ok(None);
    }
    let parsed = serde_json::from_slice(&read_at_most(path, BYTES_MAX)?).ok();
    parsed
        .with_context(|| format!("{} is damaged", path.display()))
        .map(Some)
}

/// Writes a file that only its owner can read.
pub fn write_secret(path: &Path, text: &str) -> anyhow::Result<()> {
    replace(path, 0o600, |file| Ok(file.write_all(text.as_bytes())?))
}

/// Writes a world-readable file.
pub fn write_public(path: &Path, text: &str) -> anyhow::Result<()> {
    replace(path, 0o644, |file| Ok(file.write_all(text.as_bytes())?))
}

/// Writes a file at a path that the user named. It belongs to the caller, whoever owned the previous one.
pub fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    replace_private(None, path, |file| Ok(file.write_all(text.as_bytes())?))
}

/// Replaces a file atomically. The owner is kept, so that a running non-root service can read the new content, unless
/// another user could have created the previous file.
pub fn replace(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    commit(stage(None, path, mode, service_owner(path), fill)?, path)
}

/// As [`write_private`]. The incomplete file is in `staging`, which must be on the same file system.
pub fn replace_private(
    staging: Option<&Path>,
    path: &Path,
    fill: impl FnOnce(&mut File) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    commit(stage(staging, path, 0o600, None, fill)?, path)
}

/// Replaces a key and its certificate. Both are on disk before either is renamed, so a full disk cannot split them.
/// After a power cut between the renames, the agent completes the pair.
pub(crate) fn write_pair(key: (&Path, &str), cert: (&Path, &str)) -> anyhow::Result<()> {
    let staged = |(path, text): (&Path, &str), mode| {
        stage(None, path, mode, service_owner(path), |file| {
            Ok(file.write_all(text.as_bytes())?)
        })
    };
    durable::persist([(staged(key, 0o600)?, key.0), (staged(cert, 0o644)?, cert.0)])
        .with_context(|| format!("write {} and {}", key.0.display(), cert.0.display()))
}

fn stage(
    staging: Option<&Path>,
    path: &Path,
    mode: u32,
    owner: Option<(u32, u32)>,
    fill: impl FnOnce(&mut File) -> anyhow::Result<()>,
) -> anyhow::Result<NamedTempFile> {
    let write = || -> anyhow::Result<NamedTempFile> {
        let path = std::path::absolute(path)?;
        let parent = path.parent().context("not a file name")?;
        create_dirs(parent)?;
        let mut staged = NamedTempFile::new_in(staging.unwrap_or(parent))?;
        fill(staged.as_file_mut())?;
        staged.as_file().set_permissions(Permissions::from_mode(mode))?;
        if let Some((user, group)) = owner {
            std::os::unix::fs::fchown(staged.as_file(), Some(user), Some(group))?;
        }
        Ok(staged)
    };
    write().with_context(|| format!("write {}", path.display()))
}

fn commit(staged: NamedTempFile, path: &Path) -> anyhow::Result<()> {
    durable::persist([(staged, path)]).with_context(|| format!("write {}", path.display()))
}

/// Makes a file's content, or a directory's entries, survive a power cut.
pub fn sync(path: &Path) -> anyhow::Result<()> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .with_context(|| format!("sync {}", path.display()))
}

/// Makes the creation, renaming or removal of a path survive a power cut.
pub fn sync_entry(path: &Path) -> anyhow::Result<()> {
    std::path::absolute(path)?.parent().map_or(Ok(()), sync)
}

/// Creates a directory and its missing parents durably.
pub fn create_dirs(dir: &Path) -> anyhow::Result<()> {
    create_directories(dir, 0o777).with_context(|| format!("create {}", dir.display()))
}

/// Like `create_dirs`, with mode 0700 for the directory itself. An existing one is left as it is.
pub fn create_private_dir(dir: &Path) -> anyhow::Result<()> {
    dir.parent().map_or(Ok(()), create_dirs)?;
    create_directories(dir, 0o700).with_context(|| format!("create {}", dir.display()))
}

/// Renames a file or directory durably.
pub fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    durable::rename(from, to).with_context(|| format!("move {} to {}", from.display(), to.display()))
}

/// The user and group of an existing file, if only root or the caller can have put it there.
fn service_owner(path: &Path) -> Option<(u32, u32)> {
    let old = fs::metadata(path).ok()?;
    is_exclusive(std::path::absolute(path).ok()?.parent()?).then(|| (old.uid(), old.gid()))
}

/// Whether only root and the caller can create and rename entries in a directory.
pub(super) fn is_exclusive(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|dir| {
        let others = if dir.gid() == 0 { 0o002 } else { 0o022 };
        [0, nix::unistd::geteuid().as_raw()].contains(&dir.uid()) && dir.mode() & others == 0
    })
}

/// Whether another user created the entry in a directory that everyone can write, such as `/tmp`.
pub fn is_planted(path: &Path) -> bool {
    let is_shared = |dir: &Path| fs::metadata(dir).is_ok_and(|dir| dir.mode() & 0o1002 == 0o1002);
    path.parent().is_some_and(is_shared)
        && path
            .symlink_metadata()
            .is_ok_and(|file| file.uid() != nix::unistd::geteuid().as_raw())
}

/// A directory of ours, under a path that the owner of a directory above it cannot redirect.
pub struct Pinned {
    _open: File,
    pub path: PathBuf,
}

impl Pinned {
    /// Fails if the directory has already been exchanged for someone else's.
    pub fn new(dir: &Path) -> anyhow::Result<Self> {
        let open = File::open(dir).with_context(|| format!("open {}", dir.display()))?;
        if dir.ancestors().all(is_exclusive) {
            return Ok(Self {
                _open: open,
                path: dir.to_owned(),
            });
        }
        // Unlike /proc/self, this also works in a child process.
        let process = Path::new("/proc").join(fs::read_link("/proc/self").context("read /proc/self")?);
        let path = process.join(format!("fd/{}", open.as_raw_fd()));
        // A network file system may map the caller to another user, so compare with a new file.
        let (own, found) = (
            NamedTempFile::new_in(&path)?.as_file().metadata()?,
            open.metadata()?,
        );
        ensure!(
            own.uid() == found.uid() && !dir.is_symlink(),
            "{} was replaced by another user",
            dir.display()
        );
        Ok(Self { _open: open, path })
    }
}

/// Removes a file durably, if it exists.
pub fn remove_file(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("remove {}", path.display())),
        Ok(()) => sync_entry(path),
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn keeps_no_owner_in_a_shared_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "").unwrap();
        for (mode, is_kept) in [(0o755, true), (0o1777, false)] {
            fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
            assert_eq!(service_owner(&path).is_some(), is_kept);
        }
    }

    #[test]
    fn replaces_a_link_instead_of_its_target() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        fs::write(&target, "other").unwrap();
        symlink(&target, &link).unwrap();
        write_private(&link, "secret").unwrap();
        assert!(!link.is_symlink() && read(&target).unwrap() == "other");
    }

    #[test]
    fn pinned_directory_survives_an_exchange() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), Permissions::from_mode(0o777)).unwrap();
        let (dir, moved) = (root.path().join("scratch"), root.path().join("moved"));
        fs::create_dir(&dir).unwrap();
        let pinned = Pinned::new(&dir).unwrap();
        rename(&dir, &moved).unwrap();
        fs::create_dir(&dir).unwrap();
        write_secret(&pinned.path.join("key"), "secret").unwrap();
        assert!(entries(&dir).is_empty() && moved.join("key").exists());
    }
}
