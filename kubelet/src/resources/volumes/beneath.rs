//! Resolves paths inside a volume with `openat2` (Linux 5.6), so that no symbolic link can lead outside, even in a race.

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::{Mode, fchmod, mkdirat};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// Attempts to resolve a path during concurrent renames.
const TRIES_MAX: usize = 32;

/// Opens `relative` below `base`, as a place to mount from. Directories that are missing are made, with `mode`.
pub fn open_or_make(base: &Path, relative: &Path, mode: u32) -> io::Result<OwnedFd> {
    let root = open(base, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
    let find = |path: &Path| match resolve(&root, path, OFlag::O_PATH) {
        Err(Errno::ENOENT) => make(&root, path, Mode::from_bits_truncate(mode)),
        found => found,
    };
    let found = match find(relative) {
        // The kernel refuses every absolute link. The second lookup is confined too, so a swapped link gains nothing.
        Err(Errno::EXDEV) => without_links(base, relative).map_or(Err(Errno::EXDEV), |path| find(&path)),
        found => found,
    };
    found.map_err(|errno| match errno {
        Errno::EXDEV => io::Error::other("the path resolves outside the volume"),
        other => other.into(),
    })
}

/// `relative` with the links in its existing part resolved; `None` if they lead outside `base`.
fn without_links(base: &Path, relative: &Path) -> Option<PathBuf> {
    let base = base.canonicalize().ok()?;
    let existing = relative.ancestors().find(|part| base.join(part).exists())?;
    let real = base.join(existing).canonicalize().ok()?;
    let inside = real.strip_prefix(&base).ok()?.components();
    let missing = relative.strip_prefix(existing).ok()?.components();
    Some(
        [std::path::Component::CurDir]
            .into_iter()
            .chain(inside)
            .chain(missing)
            .collect(),
    )
}

/// An `O_PATH` handle of `relative` below `base`. Really opening a FIFO or a device could block or have side effects.
pub fn locate(base: &Path, relative: &Path) -> io::Result<File> {
    let base = open(base, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
    Ok(resolve(&base, relative, OFlag::O_PATH)?.into())
}

/// Reads the regular file `relative` below `base`.
pub fn read(base: &Path, relative: &Path, bytes_max: u64) -> io::Result<String> {
    let bytes = keelson_base::untrusted::read(locate(base, relative)?, bytes_max)?;
    String::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Descends from each directory to the next, so that the work is linear in the depth.
fn make(base: &OwnedFd, relative: &Path, mode: Mode) -> Result<OwnedFd, Errno> {
    let mut path = PathBuf::from(".");
    let mut parent = resolve(base, &path, OFlag::O_PATH)?;
    for name in relative.iter().map(Path::new) {
        path.push(name);
        let child = |flags| resolve_with(&parent, name, flags, ResolveFlag::RESOLVE_NO_SYMLINKS);
        let mut found = child(OFlag::O_PATH);
        if matches!(found, Err(Errno::ENOENT)) {
            match mkdirat(&parent, name, mode) {
                // The umask has removed bits. What is opened here is a directory in `parent`, even after a swap.
                Ok(()) => fchmod(child(OFlag::O_RDONLY | OFlag::O_DIRECTORY)?, mode)?,
                Err(Errno::EEXIST) => {}
                Err(other) => return Err(other),
            }
            found = child(OFlag::O_PATH);
        }
        parent = match found {
            // A link may lead above its directory. The kernel follows at most 40 in one path.
            Err(Errno::ELOOP | Errno::EXDEV) => resolve(base, &path, OFlag::O_PATH)?,
            found => found?,
        };
    }
    // A directory on the way may have been moved meanwhile.
    resolve(base, &path, OFlag::O_PATH)
}

fn resolve(base: &OwnedFd, path: &Path, flags: OFlag) -> Result<OwnedFd, Errno> {
    resolve_with(base, path, flags, ResolveFlag::RESOLVE_NO_MAGICLINKS)
}

fn resolve_with(base: &OwnedFd, path: &Path, flags: OFlag, links: ResolveFlag) -> Result<OwnedFd, Errno> {
    let how = OpenHow::new()
        .flags(flags | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | links);
    let mut result = Err(Errno::EAGAIN);
    for _ in 0..TRIES_MAX {
        result = openat2(base, path, how);
        if !matches!(result, Err(Errno::EAGAIN)) {
            break;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::fd::AsRawFd;

    use std::os::unix::fs::{PermissionsExt, symlink};

    fn opened(base: &Path, relative: &str) -> io::Result<PathBuf> {
        let fd = open_or_make(base, Path::new(relative), 0o2777)?;
        fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd()))
    }

    #[test]
    fn links_lead_nowhere_outside_and_nothing_is_made_there() {
        let (volume, host) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (base, host) = (volume.path().canonicalize().unwrap(), host.path());
        symlink(host, base.join("out")).unwrap();
        symlink("../..", base.join("up")).unwrap();
        for path in ["out", "out/new", "up/new", "up"] {
            let error = opened(&base, path).unwrap_err().to_string();
            assert_eq!(error, "the path resolves outside the volume", "{path}");
        }
        assert_eq!(fs::read_dir(host).unwrap().count(), 0);
    }

    #[test]
    fn what_is_missing_is_made_inside() {
        let volume = tempfile::tempdir().unwrap();
        let base = volume.path().canonicalize().unwrap();
        fs::create_dir(base.join("real")).unwrap();
        symlink("real", base.join("link")).unwrap();
        assert_eq!(opened(&base, "link/a/b").unwrap(), base.join("real/a/b"));
        let mode = fs::metadata(base.join("real/a/b")).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o2777);
        fs::write(base.join("real/file"), "").unwrap();
        assert_eq!(opened(&base, "real/file").unwrap(), base.join("real/file"));
        assert!(opened(&base, "real/file/below").is_err());
    }

    #[test]
    fn follows_links_that_end_inside_the_volume() {
        let volume = tempfile::tempdir().unwrap();
        let base = volume.path().canonicalize().unwrap();
        fs::create_dir(base.join("real")).unwrap();
        fs::write(base.join("real/file"), "").unwrap();
        symlink(base.join("real"), base.join("absolute")).unwrap();
        symlink(
            Path::new("..").join(base.file_name().unwrap()).join("real"),
            base.join("around"),
        )
        .unwrap();
        for (path, real) in [
            ("absolute", "real"),
            ("absolute/file", "real/file"),
            ("absolute/new/dir", "real/new/dir"),
            ("around/file", "real/file"),
        ] {
            assert_eq!(opened(&base, path).unwrap(), base.join(real), "{path}");
        }
    }

    #[test]
    fn creates_a_deep_path_behind_a_link_to_a_higher_directory() {
        let volume = tempfile::tempdir().unwrap();
        let base = volume.path().canonicalize().unwrap();
        fs::create_dir_all(base.join("a/b")).unwrap();
        symlink("../..", base.join("a/b/top")).unwrap();
        symlink("missing", base.join("dangling")).unwrap();
        let deep = ["d"; 200].join("/");
        assert_eq!(
            opened(&base, &format!("a/b/top/{deep}")).unwrap(),
            base.join(deep)
        );
        assert!(opened(&base, "dangling/new").is_err() && !base.join("missing").exists());
    }
}
