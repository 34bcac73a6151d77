//! Private directories for intermediate files. They hold keys, so those of a killed command are removed later.

use std::fs::{File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;
use tempfile::TempDir;

use crate::io::files;
use crate::model::settings::default_node_name;

const PREFIX: &str = ".kubeadm";

/// Only this host's directories are removed, because locks on a shared file system may be local to each host.
fn lock_name() -> anyhow::Result<String> {
    Ok(format!("kubeadm-scratch-{}.lock", default_node_name()?))
}

/// A directory that only its owner can enter. Dropping it removes it.
pub struct Scratch {
    // Closed first: NFS cannot remove a directory that has an open file.
    _lock: File,
    dir: TempDir,
}

impl Scratch {
    /// Creates a directory on the file system of `path`.
    pub fn beside(path: &Path) -> anyhow::Result<Self> {
        remove_abandoned(path)?;
        let dir = unlocked(path)?;
        // The lock gets its name only once it is held, so that no other command takes this directory for abandoned.
        let new = dir.path().join("lock.new");
        let lock = File::create_new(&new)?;
        // Without locks, as on some network file systems, the directory is never taken for abandoned.
        if lock.try_lock().is_ok() {
            keelson_base::durable::rename_unsynced(new, dir.path().join(lock_name()?))?;
        }
        Ok(Self { _lock: lock, dir })
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Like [`Scratch::beside`], but the directory stays if the process is killed.
pub fn unlocked(beside: &Path) -> anyhow::Result<TempDir> {
    let path = std::path::absolute(beside)?;
    let dir = path
        .ancestors()
        .skip(1)
        .find(|dir| dir.is_dir())
        .context("not a file name")?;
    tempfile::Builder::new()
        .prefix(PREFIX)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(dir)
        .with_context(|| format!("create a directory in {}", dir.display()))
}

/// Removes what killed commands left for `path`, in any directory above it.
pub fn remove_abandoned(path: &Path) -> anyhow::Result<()> {
    let (path, lock) = (std::path::absolute(path)?, lock_name()?);
    for dir in path
        .ancestors()
        .skip(1)
        .flat_map(files::entries)
        .filter(|dir| is_abandoned(dir, &lock))
    {
        // Another command may be removing it too, or it may be read-only for this one.
        if let Err(error) = keelson_base::untrusted::remove(&dir) {
            tracing::warn!(%error, dir = %dir.display(), "cannot remove the files of an interrupted command");
        }
    }
    Ok(())
}

fn is_abandoned(dir: &Path, lock: &str) -> bool {
    let is_own = |found: std::fs::Metadata| found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw();
    files::name(dir).starts_with(PREFIX)
        && dir.symlink_metadata().is_ok_and(is_own)
        && File::options()
            .write(true)
            .open(dir.join(lock))
            .is_ok_and(|lock| lock.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_directories_of_killed_commands() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("backup.tar");
        let running = Scratch::beside(&path).unwrap();
        let Scratch { dir, _lock: lock } = Scratch::beside(&path).unwrap();
        let killed = dir.keep();
        lock.unlock().unwrap();
        let foreign = root.path().join(".kubeadm-notes");
        files::write_secret(&foreign.join("lock"), "").unwrap();
        Scratch::beside(&path).unwrap();
        assert_eq!(
            [running.path(), &killed, &foreign].map(Path::exists),
            [true, false, true]
        );
    }
}
