//! Where a node's binaries run from.
//!
//! Units never point into the package: its binaries are linked into one directory per release. Installing a package
//! therefore changes nothing until `kubeadm upgrade`, and the previous release stays available for a rollback.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use sha2::{Digest, Sha256};

use crate::io::files;
use crate::model::layout::{Layout, bin_dir};
use crate::model::settings::Settings;

/// Where the Debian package and the installer put the binaries.
pub(super) const PACKAGE_DIR: &str = "/usr/lib/keelson/bin";

pub(super) const PROGRAMS: [&str; 9] = [
    "kubeadm",
    "kubelet",
    "kube-proxy",
    "keelson-network",
    "cluster-dns",
    "kube-store",
    "kube-apiserver",
    "kube-scheduler",
    "kube-controller-manager",
];

fn programs() -> impl Iterator<Item = &'static str> {
    PROGRAMS
        .into_iter()
        .chain(crate::model::addons::optional::ALL.map(|addon| addon.unit))
}

/// The directory that units written by this kubeadm name.
///
/// Unpackaged binaries below /usr or /opt run in place. Elsewhere, non-root services might not reach them.
pub fn directory(layout: &Layout) -> anyhow::Result<PathBuf> {
    let source = bin_dir().context("locate kubeadm")?;
    let in_place =
        source != Path::new(PACKAGE_DIR) && (source.starts_with("/usr") || source.starts_with("/opt"));
    if layout.is_local() || in_place {
        return Ok(source);
    }
    staged_directory(layout)
}

/// The release directory for this kubeadm's programs.
pub fn staged_directory(layout: &Layout) -> anyhow::Result<PathBuf> {
    let source = bin_dir().context("locate kubeadm")?;
    let mut hash = Sha256::new();
    for file in programs().filter_map(|name| source.join(name).metadata().ok()) {
        hash.update(format!("{} {} {};", file.ino(), file.len(), file.mtime()));
    }
    let id = hex::encode(hash.finalize());
    Ok(layout
        .releases()
        .join(format!("{}-{}", env!("CARGO_PKG_VERSION"), &id[..8])))
}

/// Fills the release directory, if the node uses this kubeadm's.
pub fn stage(settings: &Settings) -> anyhow::Result<()> {
    let (source, dir) = (bin_dir()?, &settings.bin_dir);
    if *dir != directory(&settings.layout)? {
        return Ok(());
    }
    stage_from(&source, dir)
}

/// Fills a release directory with the programs in `source`.
pub fn stage_from(source: &Path, dir: &Path) -> anyhow::Result<()> {
    files::create_dirs(dir)?;
    link_programs(source, dir, |from, to| {
        // Through a link, the user who unpacked a tarball could rewrite programs that root runs.
        if from.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
            return Err(std::io::ErrorKind::PermissionDenied.into());
        }
        std::fs::hard_link(from, to)
    })?;
    if source == dir {
        Ok(())
    } else {
        super::selinux::restore_labels(dir)
    }
}

/// Links the programs into `dir`. Across file systems, an executable with several names is copied only once.
fn link_programs(
    source: &Path,
    dir: &Path,
    link: impl Fn(&Path, &Path) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    let mut staged = std::collections::BTreeMap::<_, PathBuf>::new();
    for name in programs() {
        let (Ok(from), to) = (source.join(name).canonicalize(), dir.join(name)) else {
            continue;
        };
        let identity = from.metadata().map(|file| (file.dev(), file.ino()))?;
        if !to.exists() {
            // Whoever installed the program may not have synced it.
            files::sync(&from).or_else(ignore_read_only)?;
            if link(staged.get(&identity).unwrap_or(&from), &to).is_err() {
                copy_program(&from, &to)?;
            }
        }
        staged.entry(identity).or_insert(to);
    }
    files::sync(dir).or_else(ignore_read_only)
}

/// Read-only file systems such as squashfs cannot sync, and need not.
fn ignore_read_only(error: anyhow::Error) -> anyhow::Result<()> {
    use std::io::ErrorKind::{InvalidInput, ReadOnlyFilesystem};
    match error.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        Some(InvalidInput | ReadOnlyFilesystem) => Ok(()),
        _ => Err(error),
    }
}

/// Copies an executable atomically.
pub fn copy_program(from: &Path, to: &Path) -> anyhow::Result<()> {
    files::replace(to, 0o755, |file| {
        Ok(std::io::copy(&mut std::fs::File::open(from)?, file).map(drop)?)
    })
}

/// Deletes all releases but the given ones.
pub fn prune(layout: &Layout, keep: &[&Path]) -> anyhow::Result<()> {
    for dir in files::entries(&layout.releases())
        .iter()
        .filter(|dir| !keep.contains(&dir.as_path()))
    {
        keelson_base::untrusted::remove(dir).with_context(|| format!("remove {}", dir.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_executable_is_copied_once_across_file_systems() {
        let [source, dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::fs::write(source.path().join("kubeadm"), "shared").unwrap();
        std::fs::write(source.path().join("kubelet"), "own").unwrap();
        std::os::unix::fs::symlink("kubeadm", source.path().join("cluster-dns")).unwrap();
        let link = |from: &Path, to: &Path| match from.parent() == to.parent() {
            true => std::fs::hard_link(from, to),
            false => Err(std::io::ErrorKind::CrossesDevices.into()),
        };
        link_programs(source.path(), dir.path(), link).unwrap();
        let links = |name| dir.path().join(name).metadata().unwrap().nlink();
        assert_eq!(["kubeadm", "cluster-dns", "kubelet"].map(links), [2, 2, 1]);
    }
}
