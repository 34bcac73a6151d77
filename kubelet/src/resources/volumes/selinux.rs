//! Reads from the mount table which SELinux label a volume has, and whether the runtime may give it a pod's.

use std::path::Path;

use super::mount::unescape;
use super::mount_label;

pub(super) fn is_enabled() -> bool {
    Path::new("/sys/fs/selinux/enforce").exists()
}

/// A `hostPath` PersistentVolume is not mounted in the pod's directory, and keeps its labels.
pub(super) fn may_relabel(pod_dir: &Path, volume: &Path) -> bool {
    is_enabled() && volume.starts_with(pod_dir) && inspect(volume, takes_labels) == Some(true)
}

/// The label that a volume is mounted with, if any.
pub(super) fn label_of_mount(volume: &Path) -> Option<String> {
    let label =
        |table: &str, path: &Path| Some(mount_label::in_options(innermost(table, path)?.1)?.to_owned());
    is_enabled().then(|| inspect(volume, label)?)?
}

/// Calls `look` with the mount table and the volume's real path.
fn inspect<T>(volume: &Path, look: impl Fn(&str, &Path) -> T) -> Option<T> {
    // The last component is not resolved, because it may be a hung mount.
    let real = volume.parent()?.canonicalize().ok()?.join(volume.file_name()?);
    let table = std::fs::read("/proc/self/mounts").ok()?;
    Some(look(&String::from_utf8_lossy(&table), &real))
}

/// The type and the options of the mount that holds a path.
fn innermost<'a>(mount_table: &'a str, path: &Path) -> Option<(&'a str, &'a str)> {
    let mounts = mount_table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((unescape(fields.next()?), fields.next()?, fields.next()?))
    });
    let (_, kind, options) = mounts
        .filter(|(point, ..)| path.starts_with(point))
        .max_by_key(|(point, ..)| point.len())?;
    Some((kind, options))
}

/// Other machines share an NFS export, and the option `context` fixes the labels.
fn takes_labels(mount_table: &str, path: &Path) -> bool {
    innermost(mount_table, path).is_some_and(|(kind, options)| {
        let has = |name| {
            options
                .split(',')
                .any(|option| option.split('=').next() == Some(name))
        };
        has("rw") && has("seclabel") && !has("context") && !kind.starts_with("nfs")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relabels_only_writable_file_systems_that_store_labels() {
        for (mount, expected) in [
            ("ext4 rw,seclabel,relatime", true),
            ("ext4 ro,seclabel", false),
            (
                "xfs rw,context=system_u:object_r:container_file_t:s0,seclabel",
                false,
            ),
            ("nfs4 rw,seclabel", false),
            ("fuse rw", false),
        ] {
            let table = format!("/dev/a / xfs rw,seclabel 0 0\n/dev/b /k/a\\040b {mount} 0 0");
            assert_eq!(takes_labels(&table, Path::new("/k/a b")), expected, "{mount}");
        }
    }
}
