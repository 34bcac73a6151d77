//! tmpfs and bind mounts of volumes, and their removal.

use crate::resources::threads;
use crate::system::program;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

const REMOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a call that can touch a volume's mount. A dead server blocks such a call, so it must not run on the async thread.
pub(super) async fn off_thread<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    threads::run(call).await?
}

/// Creates a directory in an existing parent. Unlike `create_dir_all`, it does not inspect what is mounted there.
pub(super) fn create_mount_point(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

/// Mounts a tmpfs on `dir` unless one is there.
pub fn tmpfs(dir: &Path, size_bytes: Option<i64>) -> io::Result<()> {
    if is_mount_point(dir) {
        return Ok(());
    }
    let size = size_bytes
        .filter(|s| *s > 0)
        .map(|s| format!("size={s}"))
        .unwrap_or_default();
    // `noswap` keeps Secrets off the disk; it needs Linux 6.4.
    virtual_filesystem("tmpfs", dir, &format!("noswap,{size}"))
        .or_else(|_| virtual_filesystem("tmpfs", dir, &size))?;
    if let Err(error) = inherit_selinux_label(dir) {
        tracing::debug!(%error, "a volume keeps its default SELinux label");
    }
    Ok(())
}

/// A new tmpfs gets a label that is private to the kubelet, which a confined runtime may not replace with the pod's.
fn inherit_selinux_label(dir: &Path) -> rustix::io::Result<()> {
    const ATTRIBUTE: &str = "security.selinux";
    const LABEL_BYTES_MAX: usize = 1024;
    let mut label = [0; LABEL_BYTES_MAX];
    match rustix::fs::getxattr(dir.join(".."), ATTRIBUTE, &mut label) {
        Err(rustix::io::Errno::NODATA | rustix::io::Errno::NOTSUP) => Ok(()),
        length => rustix::fs::setxattr(dir, ATTRIBUTE, &label[..length?], rustix::fs::XattrFlags::empty()),
    }
}

/// Mounts a file system that has no device.
pub fn virtual_filesystem(kind: &str, dir: &Path, options: &str) -> io::Result<()> {
    Ok(mount(
        Some(kind),
        dir,
        Some(kind),
        MsFlags::empty(),
        Some(options),
    )?)
}

/// Bind-mounts `source` on `target`, following no links beyond what the caller resolved.
pub fn bind(source: &Path, target: &Path) -> io::Result<()> {
    mount(
        Some(source),
        target,
        None::<&str>,
        MsFlags::MS_BIND | MsFlags::MS_REC,
        None::<&str>,
    )
    .map_err(io::Error::from)
}

/// Creates `target` and bind-mounts `source` on it, unless that is done.
pub fn ensure_bound(source: &Path, target: &Path, read_only: bool) -> io::Result<()> {
    if mounts_below(target)?.is_empty() {
        fs::create_dir_all(target)?;
        bind(source, target)?;
    }
    if read_only {
        // A remount clears the flags that it does not repeat. statvfs uses the same bits for these.
        let current = MsFlags::from_bits_truncate(nix::sys::statvfs::statvfs(target)?.flags().bits());
        let kept = current & (MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC);
        let flags = kept | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(None::<&str>, target, None::<&str>, flags, None::<&str>)?;
    }
    Ok(())
}

/// Creates `target` and bind-mounts `source` on it, unless that is done. Unmounting below `target` leaves `source` as it is.
/// Returns whether the mount is new.
pub(super) fn ensure_bound_as_slave(source: &Path, target: &Path) -> io::Result<bool> {
    let is_new = mounts_below(target)?.is_empty();
    if is_new {
        super::layout::create_private(target)?;
        bind(source, target)?;
        for propagation in [MsFlags::MS_SLAVE, MsFlags::MS_SHARED] {
            mount(
                None::<&str>,
                target,
                None::<&str>,
                propagation | MsFlags::MS_REC,
                None::<&str>,
            )?;
        }
    }
    Ok(is_new)
}

/// Adds options such as `noexec` to a bind mount. The file system's other mounts keep theirs.
pub(super) async fn add_bind_options(target: &Path, options: &[String]) -> Result<(), program::Error> {
    if !options.is_empty() {
        let options = format!("remount,bind,{}", options.join(","));
        program::run(
            "mount",
            &["-o", &options, &target.to_string_lossy()],
            REMOUNT_TIMEOUT,
        )
        .await?;
    }
    Ok(())
}

/// Whether anything is mounted on or below `dir`. This reads the whole mount table, whose length pods choose.
pub(super) async fn has_mounts_below(dir: &Path) -> io::Result<bool> {
    let dir = dir.to_owned();
    off_thread(move || Ok(!mounts_below(&dir)?.is_empty())).await
}

/// Removes the links and former mount points in `dir` without recursion: a mount that completes late makes this fail and loses no data.
pub(super) fn remove_mount_points(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .try_for_each(|entry| match entry?.path() {
            link if link.is_symlink() => fs::remove_file(link),
            mount_point => fs::remove_dir(mount_point),
        })
}

/// Removes a former mount point without recursion. A missing one, or the file of a block volume, is no error.
pub(super) fn remove_empty(dir: &Path) -> io::Result<()> {
    match fs::remove_dir(dir) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(())
        }
        removed => removed,
    }
}

/// The mount points at or below `dir`, deepest first.
pub fn mounts_below(dir: &Path) -> io::Result<Vec<String>> {
    // The kernel lists real paths. The last component is not resolved, because it may be a hung mount.
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let dir = match parent.canonicalize() {
        Ok(parent) => parent.join(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut points: Vec<String> = mount_points()?
        .into_iter()
        .filter(|p| Path::new(p).starts_with(&dir))
        .collect();
    points.sort_by_key(|p| std::cmp::Reverse(p.len()));
    Ok(points)
}

/// Unmounts everything at or below `dir`. The sources of bind mounts keep the mounts inside them.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    let points = mounts_below(dir)?;
    let mut sorted = Vec::from_iter(points.iter().map(Path::new));
    sorted.sort();
    sorted.dedup();
    let mut rest = sorted.as_slice();
    while let [outermost, later @ ..] = rest {
        let inside = later
            .iter()
            .take_while(|point| point.starts_with(outermost))
            .count();
        // A bind mount is a peer of its source, so unmounting inside it would unmount there as well.
        if inside > 0 {
            let flags = MsFlags::MS_SLAVE | MsFlags::MS_REC;
            mount(None::<&str>, *outermost, None::<&str>, flags, None::<&str>)?;
        }
        rest = &later[inside..];
    }
    // A busy mount does not keep the others.
    let results = Vec::from_iter(points.iter().map(|point| unmount(point)));
    results.into_iter().collect()
}

/// A busy mount is an error. Detached, it would look free while its user still writes to it.
fn unmount(point: &str) -> io::Result<()> {
    match umount2(point, MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) => Ok(()),
        Err(nix::errno::Errno::EBUSY) => {
            let message = format!("cannot unmount {point:?}: a process still uses it");
            Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
        }
        Err(_) => Ok(umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?),
    }
}

pub fn is_mount_point(dir: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let (Ok(own), Some(Ok(parent))) = (fs::symlink_metadata(dir), dir.parent().map(fs::symlink_metadata))
    else {
        return false;
    };
    own.dev() != parent.dev()
}

/// The other mount points that show what is mounted on `dir`.
pub(super) fn references(dir: &Path) -> io::Result<Vec<String>> {
    match mounts_below(dir)?.last() {
        Some(outermost) => Ok(references_in(&mount_table()?, outermost)),
        None => Ok(Vec::new()),
    }
}

fn references_in(table: &str, point: &str) -> Vec<String> {
    // The device, the directory in its file system, and the mount point.
    let mounts = Vec::from_iter(table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        Some((fields.next()?, fields.next()?, unescape(fields.next()?)))
    }));
    let Some(own) = mounts.iter().rfind(|mount| mount.2 == point) else {
        return Vec::new();
    };
    let others = mounts
        .iter()
        .filter(|mount| mount.0 == own.0 && mount.1 == own.1 && mount.2 != point);
    others.map(|mount| mount.2.clone()).collect()
}

fn mount_table() -> io::Result<String> {
    // A subPath's line holds names that a pod has chosen, which need not be UTF-8.
    Ok(String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned())
}

fn mount_points() -> io::Result<Vec<String>> {
    Ok(mount_table()?
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(unescape)
        .collect())
}

/// Spaces and the like are octal escapes in mountinfo.
pub(super) fn unescape(path: &str) -> String {
    path.replace("\\040", " ")
        .replace("\\011", "\t")
        .replace("\\012", "\n")
        .replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mounts_below_a_symlinked_root_directory() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/", dir.path().join("root")).unwrap();
        assert!(
            mounts_below(&dir.path().join("root/proc"))
                .unwrap()
                .contains(&"/proc".to_owned())
        );
    }

    #[test]
    fn finds_other_mounts_of_the_same_directory() {
        let table = "1 0 8:0 / / rw\n\
                     2 1 8:16 / /staged rw\n\
                     3 1 8:16 / /my\\040backup rw\n\
                     4 1 8:16 /part /part rw\n";
        assert_eq!(references_in(table, "/staged"), ["/my backup"]);
        assert_eq!(references_in(table, "/unmounted").len(), 0);
    }

    #[test]
    fn teardown_never_deletes_files_in_a_mount_point() {
        let volumes = tempfile::tempdir().unwrap();
        let data = volumes.path().join("v/data");
        fs::create_dir_all(&data).unwrap();
        assert!(remove_mount_points(volumes.path()).is_err());
        assert!(data.exists());
    }
}
