//! Applies `fsGroup` to a persistent volume.
//!
//! Other pods may write meanwhile, so each file is opened without following links and changed through its descriptor.

use crate::rules::pod;
use k8s_openapi::api::core::v1::Pod;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

/// Permission bits added to files and to directories, which also get setgid.
const FILE: u32 = 0o660;
const DIRECTORY: u32 = 0o2770;
/// Directories within each other; each takes a file descriptor.
const DEPTH_MAX: usize = 256;

/// Gives a volume to its pod's group, as the pod's `fsGroupChangePolicy` says.
pub async fn give_for(pod: &Pod, root: PathBuf, group: u32) -> Result<(), String> {
    let context = pod::spec(pod).security_context.as_ref();
    let policy = context.and_then(|context| context.fs_group_change_policy.as_deref());
    let on_mismatch = policy == Some("OnRootMismatch");
    let given = tokio::task::spawn_blocking(move || give(&root, group, on_mismatch));
    let given = given.await.map_err(|error| error.to_string())?;
    given.map_err(|error| error.to_string())
}

/// Everything at and below `root` becomes the group's; with `on_mismatch` only if the root itself is not yet.
pub fn give(root: &Path, group: u32, on_mismatch: bool) -> io::Result<()> {
    let root = open(root)?;
    let meta = root.metadata()?;
    if on_mismatch && is_given(&meta, group) {
        return Ok(());
    }
    // The root is changed last, so `OnRootMismatch` never skips an unfinished volume.
    give_below(&root, group, DEPTH_MAX)?;
    give_one(&root, &meta, group)
}

fn give_below(directory: &File, group: u32, depth: usize) -> io::Result<()> {
    if depth == 0 {
        return Err(io::Error::other(format!(
            "directories are nested more than {DEPTH_MAX} levels deep"
        )));
    }
    for entry in fs::read_dir(place(directory))? {
        let file = match open(&place(directory).join(entry?.file_name())) {
            // It was removed concurrently.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let meta = file.metadata()?;
        if meta.is_dir() {
            give_below(&file, group, depth - 1)?;
        }
        give_one(&file, &meta, group)?;
    }
    Ok(())
}

fn give_one(file: &File, meta: &Metadata, group: u32) -> io::Result<()> {
    if meta.is_symlink() || is_given(meta, group) {
        return Ok(());
    }
    chown(place(file), None, Some(group))?;
    fs::set_permissions(
        place(file),
        Permissions::from_mode(meta.mode() & 0o7777 | wanted(meta)),
    )
}

fn wanted(meta: &Metadata) -> u32 {
    if meta.is_dir() { DIRECTORY } else { FILE }
}

fn is_given(meta: &Metadata, group: u32) -> bool {
    meta.gid() == group && meta.mode() & wanted(meta) == wanted(meta)
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(path)
}

fn place(file: &File) -> PathBuf {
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
        give(volume.path(), group, false).unwrap();
        assert_eq!((mode(&directory.join("f")), mode(&secret)), (0o660, 0o600));
        assert_eq!(mode(&directory) & DIRECTORY, DIRECTORY);

        fs::set_permissions(directory.join("f"), Permissions::from_mode(0o600)).unwrap();
        give(volume.path(), group, true).unwrap();
        assert_eq!(mode(&directory.join("f")), 0o600);
        give(volume.path(), group, false).unwrap();
        assert_eq!(mode(&directory.join("f")), 0o660);
    }
}
