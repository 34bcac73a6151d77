//! Resolves a path one component at a time, so that root can change what it found without a race.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, openat, readlinkat};
use nix::sys::stat::Mode;

const ACCESS_LIST: &str = "system.posix_acl_access";
/// The kernel's limits.
const LINKS_MAX: usize = 40;
const ATTRIBUTE_BYTES_MAX: usize = 1 << 16;

/// A file or directory that was found on a path.
pub struct Inode {
    open: File,
    /// For messages.
    pub path: PathBuf,
    /// Whether the path ends here.
    pub is_target: bool,
    /// The owners of the symbolic links that led here.
    pub link_owners: Vec<u32>,
}

/// The directories that opening an absolute path searches, and then its target, as far as they exist.
pub fn resolve(path: &Path) -> io::Result<Vec<Inode>> {
    let (mut found, mut link_owners) = (Vec::<Inode>::new(), Vec::new());
    let mut rest: Vec<PathBuf> = path.iter().rev().map(PathBuf::from).collect();
    while let Some(name) = rest.pop() {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let (opened, path) = match found.last() {
            Some(dir) => (
                openat(&dir.open, &name, flags, Mode::empty()),
                dir.path.join(&name),
            ),
            None => (openat(AT_FDCWD, &name, flags, Mode::empty()), name),
        };
        let open = match opened {
            Err(Errno::ENOENT | Errno::ENAMETOOLONG) => break,
            opened => File::from(opened?),
        };
        let metadata = open.metadata()?;
        if metadata.is_symlink() {
            if link_owners.len() == LINKS_MAX {
                return Err(Errno::ELOOP.into());
            }
            link_owners.push(metadata.uid());
            rest.extend(Path::new(&readlinkat(&open, "")?).iter().rev().map(PathBuf::from));
        } else if metadata.is_dir() || metadata.is_file() && rest.is_empty() {
            found.push(Inode {
                open,
                path,
                is_target: rest.is_empty(),
                link_owners: link_owners.clone(),
            });
        } else {
            break;
        }
    }
    Ok(found)
}

impl Inode {
    /// A path that keeps naming this inode.
    fn pinned(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.open.as_raw_fd()).into()
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.open.metadata()
    }

    /// Empty if there is none.
    pub fn access_list(&self) -> io::Result<Vec<u8>> {
        let mut list = Vec::with_capacity(ATTRIBUTE_BYTES_MAX);
        match rustix::fs::getxattr(
            self.pinned(),
            ACCESS_LIST,
            rustix::buffer::spare_capacity(&mut list),
        ) {
            Ok(_) | Err(rustix::io::Errno::NODATA | rustix::io::Errno::NOTSUP) => Ok(list),
            Err(error) => Err(error.into()),
        }
    }

    pub fn set_access_list(&self, list: &[u8]) -> io::Result<()> {
        Ok(rustix::fs::setxattr(
            self.pinned(),
            ACCESS_LIST,
            list,
            rustix::fs::XattrFlags::empty(),
        )?)
    }

    /// Keeps the set-ID and sticky bits.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        let mode = self.metadata()?.mode() & 0o7000 | mode;
        fs::set_permissions(self.pinned(), std::os::unix::fs::PermissionsExt::from_mode(mode))
    }

    pub fn set_owner(&self, user: u32) -> io::Result<()> {
        std::os::unix::fs::chown(self.pinned(), Some(user), None)
    }
}
