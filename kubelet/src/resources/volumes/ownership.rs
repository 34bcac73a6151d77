//! Applies `fsGroup` to a persistent volume.
//!
//! Other pods may write meanwhile, so each file is opened without following links and changed through its descriptor.

use crate::resources::threads;
use crate::rules::pod;
use k8s_openapi::api::core::v1::Pod;
use keelson_base::untrusted;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use tokio_util::sync::CancellationToken;

/// Permission bits added to files and to directories, which also get setgid.
const FILE: u32 = 0o660;
const DIRECTORY: u32 = 0o2770;

/// Applies a pod's `fsGroup` to a volume, as the pod's `fsGroupChangePolicy` says.
/// Cancelling this stops at the next file.
pub(crate) async fn apply_for_pod(pod: &Pod, root: PathBuf, group: u32) -> io::Result<()> {
    let context = pod::spec(pod).security_context.as_ref();
    let policy = context.and_then(|context| context.fs_group_change_policy.as_deref());
    let on_mismatch = policy == Some("OnRootMismatch");
    let cancelled = CancellationToken::new();
    let _guard = cancelled.clone().drop_guard();
    let applied = threads::change(pod::uid(pod), move || {
        apply_until(&root, group, on_mismatch, &cancelled)
    });
    applied.await.map_err(io::Error::other)?
}

/// Applies the group to `root` and everything below it; with `on_mismatch` only if the root lacks it.
pub fn apply(root: &Path, group: u32, on_mismatch: bool) -> io::Result<()> {
    apply_until(root, group, on_mismatch, &CancellationToken::new())
}

fn apply_until(root: &Path, group: u32, on_mismatch: bool, cancelled: &CancellationToken) -> io::Result<()> {
    let handle = open(root)?;
    let meta = handle.metadata()?;
    if on_mismatch && is_applied(&meta, group) {
        return Ok(());
    }
    let mut refused = 0;
    untrusted::walk(&proc_path(&handle).join("."), |entry| {
        if cancelled.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        if let Some(file) = entry.locate()?.map(File::from) {
            count_refusal(apply_one(&file, &file.metadata()?, group), &mut refused)?;
        }
        Ok(true)
    })?;
    // The root is changed last, so `OnRootMismatch` never skips an unfinished volume.
    count_refusal(apply_one(&handle, &meta, group), &mut refused)?;
    if refused > 0 {
        tracing::warn!(volume = %root.display(), group, files = refused, "the file system refused fsGroup");
    }
    Ok(())
}

/// Immutable files, snapshot directories and exports that squash root refuse the change. A retry would not help.
fn count_refusal(outcome: io::Result<()>, refused: &mut usize) -> io::Result<()> {
    let code = outcome.as_ref().err().and_then(io::Error::raw_os_error);
    if matches!(
        code,
        Some(libc::EPERM | libc::EACCES | libc::EROFS | libc::EOPNOTSUPP | libc::ENOSYS | libc::EINVAL)
    ) {
        *refused += 1;
        return Ok(());
    }
    outcome
}

fn apply_one(file: &File, meta: &Metadata, group: u32) -> io::Result<()> {
    if meta.is_symlink() || is_applied(meta, group) {
        return Ok(());
    }
    chown(proc_path(file), None, Some(group))?;
    fs::set_permissions(
        proc_path(file),
        Permissions::from_mode(meta.mode() & 0o7777 | wanted(meta)),
    )
}

fn wanted(meta: &Metadata) -> u32 {
    if meta.is_dir() { DIRECTORY } else { FILE }
}

fn is_applied(meta: &Metadata, group: u32) -> bool {
    meta.gid() == group && meta.mode() & wanted(meta) == wanted(meta)
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(path)
}

fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn files_become_the_groups_and_links_are_not_followed() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (directory, secret) = (volume.path().join("d"), outside.path().join("secret"));
        fs::create_dir(&directory).unwrap();
        for file in [&directory.join("f"), &secret] {
            fs::write(file, "").unwrap();
            fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
        }
        std::os::unix::fs::symlink(&secret, directory.join("link")).unwrap();
        // The group files have anyway: giving them to another one takes rights.
        let group = fs::metadata(&secret).unwrap().gid();
        apply(volume.path(), group, false).unwrap();
        assert_eq!((mode(&directory.join("f")), mode(&secret)), (0o660, 0o600));
        assert_eq!(mode(&directory) & DIRECTORY, DIRECTORY);

        fs::set_permissions(directory.join("f"), Permissions::from_mode(0o600)).unwrap();
        apply(volume.path(), group, true).unwrap();
        assert_eq!(mode(&directory.join("f")), 0o600);
        apply(volume.path(), group, false).unwrap();
        assert_eq!(mode(&directory.join("f")), 0o660);
    }

    #[test]
    fn reaches_files_in_a_deep_tree() {
        let volume = tempfile::tempdir().unwrap();
        let deepest = volume.path().join("d/".repeat(500));
        fs::create_dir_all(&deepest).unwrap();
        apply(volume.path(), fs::metadata(&deepest).unwrap().gid(), false).unwrap();
        assert_eq!(mode(&deepest) & DIRECTORY, DIRECTORY);
    }

    #[test]
    fn skips_files_that_refuse_the_group() {
        let mut refused = 0;
        for (code, is_skipped) in [(libc::EPERM, true), (libc::EROFS, true), (libc::EIO, false)] {
            let outcome = count_refusal(Err(io::Error::from_raw_os_error(code)), &mut refused);
            assert_eq!(outcome.is_ok(), is_skipped, "{code}");
        }
        assert_eq!(refused, 2);
    }

    #[test]
    fn cancelled_change_leaves_the_files_and_the_root() {
        let volume = tempfile::tempdir().unwrap();
        let file = volume.path().join("f");
        fs::write(&file, "").unwrap();
        let before = (mode(volume.path()), mode(&file));
        let cancelled = CancellationToken::new();
        cancelled.cancel();
        apply_until(
            volume.path(),
            fs::metadata(&file).unwrap().gid(),
            false,
            &cancelled,
        )
        .unwrap_err();
        assert_eq!((mode(volume.path()), mode(&file)), before);
    }
}
