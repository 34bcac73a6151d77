//! Makes one directory hold the standard CNI plugins and those that other pod networks install.
//!
//! Calico, Cilium and Flannel install into `/opt/cni/bin`, while Debian's containerd looks only in `/usr/lib/cni`.

use std::path::Path;
use std::{fs, io};

use crate::io::output::warn;
use crate::model::layout::Layout;

const USUAL: &str = "/opt/cni/bin";
/// Debian's and RHEL's directories. The final dot tells this link from one that an administrator made.
const PACKAGED: [&str; 2] = ["/usr/lib/cni/.", "/usr/libexec/cni/."];

/// Where this distribution has the standard plugins.
pub fn packaged() -> &'static Path {
    let [debian, rhel] = PACKAGED.map(Path::new);
    if !debian.is_dir() && rhel.is_dir() {
        rhel
    } else {
        debian
    }
}

/// The directory whose content `dir` has after [`create`].
pub fn resolve(dir: &Path) -> &Path {
    if dir == Path::new(USUAL) && is_unused(dir) {
        packaged()
    } else {
        dir
    }
}

/// Links `/opt/cni/bin` to the distribution's plugins, unless it is in use.
pub fn create(layout: &Layout) {
    if !layout.is_local()
        && let Err(error) = link(USUAL.as_ref(), packaged())
    {
        warn(format!(
            "cannot link {USUAL} to the standard plugins; other pod networks may not work: {error}"
        ));
    }
}

/// Creates the link again if nothing is in its place. Returns whether it did.
#[doc(hidden)]
pub fn restore(layout: &Layout) -> io::Result<bool> {
    if layout.is_local() {
        return Ok(false);
    }
    link_if_missing(USUAL.as_ref(), packaged())
}

/// An empty directory stays, because someone may be about to fill it.
fn link_if_missing(usual: &Path, packaged: &Path) -> io::Result<bool> {
    if usual.is_symlink() || usual.exists() {
        return Ok(false);
    }
    link(usual, packaged).map(|()| usual.is_symlink())
}

/// Removes the link that [`create`] made. The plugins stay.
pub fn remove(layout: &Layout) -> io::Result<()> {
    if layout.is_local() {
        return Ok(());
    }
    PACKAGED
        .iter()
        .try_for_each(|dir| unlink(USUAL.as_ref(), dir.as_ref()))
}

/// Whether plugins installed into `/opt/cni/bin` arrive in `dir`, now or after [`create`].
pub fn reaches(dir: &Path) -> bool {
    let target = resolve(USUAL.as_ref());
    matches!((target.canonicalize(), dir.canonicalize()), (Ok(a), Ok(b)) if a == b)
}

fn is_unused(usual: &Path) -> bool {
    !usual.is_symlink() && (!usual.exists() || fs::read_dir(usual).is_ok_and(|mut all| all.next().is_none()))
}

fn link(usual: &Path, packaged: &Path) -> io::Result<()> {
    if !packaged.is_dir() || !is_unused(usual) {
        return Ok(());
    }
    if usual.exists() {
        fs::remove_dir(usual)?;
    }
    usual.parent().map_or(Ok(()), fs::create_dir_all)?;
    std::os::unix::fs::symlink(packaged, usual)
}

fn unlink(usual: &Path, packaged: &Path) -> io::Result<()> {
    if fs::read_link(usual).is_ok_and(|target| target.as_os_str() == packaged.as_os_str()) {
        fs::remove_file(usual)?;
        // This fails if the parent has other content.
        _ = usual.parent().map(fs::remove_dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_plugins_land_beside_the_standard_ones() {
        let root = tempfile::tempdir().unwrap();
        let [usual, packaged] = ["cni/bin", "lib/."].map(|name| root.path().join(name));
        link(&usual, &packaged).unwrap();
        assert!(!usual.is_symlink(), "there are no packaged plugins");
        fs::create_dir(root.path().join("lib")).unwrap();
        fs::create_dir_all(&usual).unwrap();
        for _ in 0..2 {
            link(&usual, &packaged).unwrap();
        }
        fs::write(usual.join("flannel"), "").unwrap();
        unlink(&usual, &packaged).unwrap();
        assert!(packaged.join("flannel").exists() && !root.path().join("cni").exists());
    }

    #[test]
    fn restores_only_a_link_whose_place_is_free() {
        let root = tempfile::tempdir().unwrap();
        let [usual, empty, packaged] = ["cni/bin", "empty", "lib"].map(|name| root.path().join(name));
        for dir in [&empty, &packaged] {
            fs::create_dir(dir).unwrap();
        }
        let restored = [&usual, &usual, &empty].map(|path| link_if_missing(path, &packaged).unwrap());
        assert_eq!(restored, [true, false, false]);
    }

    #[test]
    fn keeps_an_administrators_directory_or_link() {
        let root = tempfile::tempdir().unwrap();
        let [own_dir, own_link, packaged] = ["bin", "link", "lib/."].map(|name| root.path().join(name));
        fs::create_dir(root.path().join("lib")).unwrap();
        fs::create_dir_all(own_dir.join("plugin")).unwrap();
        std::os::unix::fs::symlink(root.path().join("lib"), &own_link).unwrap();
        for usual in [&own_dir, &own_link] {
            link(usual, &packaged).unwrap();
            unlink(usual, &packaged).unwrap();
        }
        assert!(own_dir.join("plugin").exists() && own_link.is_symlink());
    }
}
