//! Finds out whether a user other than root can change a file or put another in its place.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::files;

/// The first file, link or directory on the way to `path` that another user controls. `trusted` and the directories
/// above it do not count.
pub fn controlled_by_others(path: &Path, trusted: &Path) -> std::io::Result<Option<PathBuf>> {
    // This fails for a loop of links, so the recursion ends.
    let file = fs::metadata(path)?;
    let has_other_names = file.is_file() && file.nlink() > 1;
    let trusted = trusted.canonicalize()?;
    for part in path.ancestors() {
        if let (Ok(target), Some(dir)) = (fs::read_link(part), part.parent()) {
            let planted = files::is_planted(part).then(|| part.to_owned());
            if let Some(found) = planted.or(controlled_by_others(&dir.join(target), &trusted)?) {
                return Ok(Some(found));
            }
        }
        let real = part.canonicalize()?;
        let is_closed = |dir| own_directory_mode(dir).is_some_and(|mode| mode & 0o011 == 0);
        let is_out_of_reach = real.ancestors().skip(1).any(is_closed) && !(has_other_names && part == path);
        let is_sticky = own_directory_mode(&real).is_some_and(|mode| mode & 0o1000 != 0);
        if !(files::is_exclusive(&real) || is_out_of_reach || is_sticky || trusted.starts_with(&real)) {
            return Ok(Some(real));
        }
    }
    Ok(None)
}

fn own_directory_mode(dir: &Path) -> Option<u32> {
    let found = fs::metadata(dir).ok()?;
    (found.is_dir() && [0, nix::unistd::geteuid().as_raw()].contains(&found.uid())).then(|| found.mode())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn follows_links_to_what_others_can_write() {
        let root = tempfile::tempdir_in("/tmp").unwrap();
        let at = |name: &str| root.path().join(name);
        let chmod = |name, mode| fs::set_permissions(at(name), fs::Permissions::from_mode(mode)).unwrap();
        let found = |name| controlled_by_others(&at(name), root.path()).unwrap();
        for name in ["private/copied", "open/file"] {
            files::write_public(&at(name), "").unwrap();
        }
        symlink("../open/file", at("private/link")).unwrap();
        for (name, mode) in [
            ("", 0o755),
            ("open", 0o755),
            ("private", 0o700),
            ("private/copied", 0o666),
        ] {
            chmod(name, mode);
        }
        assert_eq!((found("private/copied"), found("private/link")), (None, None));
        for name in ["open", "open/file"] {
            chmod(name, 0o777);
            assert_eq!(found("private/link"), Some(at(name)));
        }
    }
}
