//! Unmounting, and deleting directories without ever descending into a mounted file system.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use nix::mount::{MntFlags, umount2};

use crate::io::files;

const MOUNT_TABLE: &str = "/proc/self/mounts";

/// Unmounts everything below a directory. The directory itself may be a disk of its own and stays mounted.
pub fn unmount_below(dir: &Path) -> anyhow::Result<()> {
    for path in mounts_below(dir, &std::fs::read(MOUNT_TABLE)?).iter().rev() {
        // Some mounts disappear together with others; `remove_dir` checks what is left.
        _ = umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
    Ok(())
}

/// What a kubelet keeps in a root directory that the operator chose, and that may hold other things.
pub(super) fn of_kubelet(root: &Path) -> [PathBuf; 4] {
    ["pods", "plugins", "plugins_registry", "pod-resources"].map(|name| root.join(name))
}

/// Deletes a directory's contents, and the directory unless it is a mount point.
pub fn remove_dir(dir: &Path) -> anyhow::Result<()> {
    remove_dir_except(dir, &[])
}

/// As [`remove_dir`], but leaves the paths in `except`, which begin with `dir`.
pub(super) fn remove_dir_except(dir: &Path, except: &[PathBuf]) -> anyhow::Result<()> {
    remove_unless_mounted(dir, except, &std::fs::read(MOUNT_TABLE)?)
}

fn remove_unless_mounted(dir: &Path, except: &[PathBuf], table: &[u8]) -> anyhow::Result<()> {
    let is_kept = |mount: &Path| {
        except
            .iter()
            .flat_map(|path| path.canonicalize())
            .any(|path| mount.starts_with(path))
    };
    if let Some(mount) = mounts_below(dir, table).iter().find(|mount| !is_kept(mount)) {
        bail!(
            "not deleting {}: {} is still mounted",
            dir.display(),
            mount.display()
        );
    }
    for path in files::entries(dir)
        .into_iter()
        .filter(|path| !except.contains(path))
    {
        if except.iter().any(|kept| kept.starts_with(&path)) {
            remove_unless_mounted(&path, except, table)?;
            continue;
        }
        keelson_base::untrusted::remove(&path).with_context(|| format!("remove {}", path.display()))?;
    }
    _ = std::fs::remove_dir(dir);
    Ok(())
}

/// In the order they were mounted.
fn mounts_below(dir: &Path, table: &[u8]) -> Vec<PathBuf> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let points = table
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.split(|byte| *byte == b' ').nth(1));
    points
        .map(unescape)
        .filter(|path| path.starts_with(&dir) && *path != dir)
        .collect()
}

/// The kernel writes white space and backslashes as `\ooo`.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        path.push(digits.iter().fold(0, |byte, digit| (byte << 3) | (digit & 7)));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_deletes_through_a_mount() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("kubelet root");
        let data = dir.join("volume/data");
        files::write_public(&data, "x").unwrap();
        let table = format!(
            "nfs {}/kubelet\\040root/volume nfs rw 0 0\n",
            root.path().display()
        );
        assert!(
            remove_unless_mounted(&dir, &[], table.as_bytes())
                .unwrap_err()
                .to_string()
                .contains("still mounted")
        );
        assert!(data.exists());
        remove_unless_mounted(&dir, &[], b"").unwrap();
        assert!(!dir.exists());
    }
}
