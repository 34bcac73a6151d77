//! Limits the size of a directory with a project quota, on ext4 and XFS file systems that enforce them.
//!
//! The project ID is chosen and set before a pod can use the directory. The directory's owner can change it, and
//! must not be able to point us at another volume's quota. So it is read back only to raise a limit that no other
//! volume has.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::Path;

use libc::c_int;
use parking_lot::Mutex;

/// Above the IDs that upstream's kubelet and container runtimes use. An ID without files is free.
const PROJECT_IDS: Range<u32> = 0x4b00_0000..0x4b01_0000;
/// Keeps two workers from choosing the same ID.
static ALLOCATION: Mutex<()> = Mutex::new(());

// From linux/quota.h, linux/dqblk_xfs.h and linux/fs.h.
const PRJQUOTA: c_int = 2;
const Q_XGETQSTAT: c_int = 0x5805;
const FS_QUOTA_PDQ_ENFD: u16 = 0x20;
const QUOTA_BLOCK_BYTES: u64 = 1024;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;
const FS_IOC_FSGETXATTR: libc::Ioctl = libc::_IOR::<Attributes>(b'X' as u32, 31);
const FS_IOC_FSSETXATTR: libc::Ioctl = libc::_IOW::<Attributes>(b'X' as u32, 32);

/// `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    reserved: [u32; 3],
}

/// `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
struct Quota {
    blocks_max: u64,
    blocks_soft_max: u64,
    bytes: u64,
    inodes_max: u64,
    inodes_soft_max: u64,
    inodes: u64,
    grace_periods: [u64; 2],
    valid: u32,
}

/// `struct fs_quota_stat`.
#[repr(C)]
#[derive(Default)]
struct State {
    version: i8,
    flags: u16,
    rest: [u64; 9],
}

/// A command of `quotactl`, with the structure that it reads or writes.
enum Request<'a> {
    State(&'a mut State),
    Get(u32, &'a mut Quota),
    Set(u32, &'a mut Quota),
}

/// Why a directory has no quota.
#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    #[error("the file system does not enforce project quotas")]
    Unsupported,
    #[error("the service needs CAP_SYS_ADMIN and the system call quotactl_fd to set project quotas")]
    NotPermitted,
    #[error("the data directory already belongs to a project")]
    ParentHasProject,
    #[error("all project IDs are in use")]
    Exhausted,
    #[error("another volume's directory is in the same project, {0}")]
    Shared(u32),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for QuotaError {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ESRCH | libc::ENOSYS | libc::EINVAL | libc::ENOTTY | libc::EOPNOTSUPP) => {
                Self::Unsupported
            }
            Some(libc::EPERM) => Self::NotPermitted,
            _ => Self::Io(error),
        }
    }
}

/// Limits the empty directory `path` in `parent` to `bytes`.
pub fn limit(parent: &Path, path: &Path, bytes: u64) -> Result<(), QuotaError> {
    let (parent, mut state) = (File::open(parent)?, State::default());
    // A file system that only counts usage accepts limits too.
    quotactl(&parent, Request::State(&mut state))?;
    if state.flags & FS_QUOTA_PDQ_ENFD == 0 {
        return Err(QuotaError::Unsupported);
    }
    // A directory of another project could not be renamed there, and would escape the administrator's limit.
    if attributes(&parent)?.flags & FS_XFLAG_PROJINHERIT != 0 {
        return Err(QuotaError::ParentHasProject);
    }
    let (directory, _allocation) = (File::open(path)?, ALLOCATION.lock());
    let project = free_project(&directory)?;
    let mut quota = Quota {
        // Zero would mean no limit.
        blocks_max: bytes.div_ceil(QUOTA_BLOCK_BYTES).max(1),
        valid: libc::QIF_LIMITS,
        ..Quota::default()
    };
    quotactl(&directory, Request::Set(project, &mut quota))?;
    let mut wanted = attributes(&directory)?;
    (wanted.project, wanted.flags) = (project, wanted.flags | FS_XFLAG_PROJINHERIT);
    ioctl(&directory, FS_IOC_FSSETXATTR, &mut wanted)?;
    Ok(directory.sync_all()?)
}

/// Raises the limit of the directory `path` in `parent` to at least `bytes`, if it has one of ours.
pub(crate) fn raise(parent: &Path, path: &Path, bytes: u64) -> Result<(), QuotaError> {
    let (directory, _allocation) = (File::open(path)?, ALLOCATION.lock());
    let (mut current, mut quota) = (attributes(&directory)?, Quota::default());
    let project = current.project;
    if !PROJECT_IDS.contains(&project) {
        return Ok(());
    }
    match quotactl(&directory, Request::Get(project, &mut quota)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ if quota.blocks_max == 0 => return Ok(()),
        _ => {}
    }
    if is_shared(parent, path, project)? {
        return Err(QuotaError::Shared(project));
    }
    quota.blocks_max = quota.blocks_max.max(bytes.div_ceil(QUOTA_BLOCK_BYTES));
    quota.valid = libc::QIF_LIMITS;
    quotactl(&directory, Request::Set(project, &mut quota))?;
    // Changes the inode after the quota, so that syncing it commits the journal with both.
    ioctl(&directory, FS_IOC_FSSETXATTR, &mut current)?;
    Ok(directory.sync_all()?)
}

/// Whether a directory in `parent` besides `path` belongs to the project.
fn is_shared(parent: &Path, path: &Path, project: u32) -> io::Result<bool> {
    for entry in std::fs::read_dir(parent)? {
        let other = entry?.path();
        if other == path || !other.is_dir() {
            continue;
        }
        match File::open(&other) {
            Ok(other) if attributes(&other)?.project == project => return Ok(true),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

fn free_project(directory: &File) -> Result<u32, QuotaError> {
    for project in PROJECT_IDS {
        let mut quota = Quota::default();
        match quotactl(directory, Request::Get(project, &mut quota)) {
            // XFS has no record of an ID that was never used.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ if quota.inodes == 0 => return Ok(project),
            _ => {}
        }
    }
    Err(QuotaError::Exhausted)
}

fn attributes(file: &File) -> io::Result<Attributes> {
    let mut attributes = Attributes::default();
    ioctl(file, FS_IOC_FSGETXATTR, &mut attributes).map(|()| attributes)
}

#[expect(unsafe_code, reason = "no crate in use wraps this ioctl")]
fn ioctl(file: &File, request: libc::Ioctl, attributes: &mut Attributes) -> io::Result<()> {
    // SAFETY: both requests take a pointer to one `struct fsxattr`, which outlives the call.
    match unsafe { libc::ioctl(file.as_raw_fd(), request, std::ptr::from_mut(attributes)) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Needs Linux 5.14. Unlike `quotactl`, it needs no access to the block device.
#[expect(unsafe_code, reason = "no crate in use wraps this system call")]
fn quotactl(file: &File, request: Request<'_>) -> io::Result<()> {
    let (command, project, data): (_, u32, *mut libc::c_void) = match request {
        Request::State(state) => (Q_XGETQSTAT, 0, std::ptr::from_mut(state).cast()),
        Request::Get(project, quota) => (libc::Q_GETQUOTA, project, std::ptr::from_mut(quota).cast()),
        Request::Set(project, quota) => (libc::Q_SETQUOTA, project, std::ptr::from_mut(quota).cast()),
    };
    let command = libc::QCMD(command, PRJQUOTA);
    // SAFETY: `data` points to the structure that the command takes, which outlives the call.
    match unsafe { libc::syscall(libc::SYS_quotactl_fd, file.as_raw_fd(), command, project, data) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use super::*;

    /// Root may exceed quotas on ext4, so another user writes.
    fn can_write(directory: &Path, size: &str) -> bool {
        let file = File::create(directory.join(size)).unwrap();
        let user = file.metadata().unwrap().uid().max(1);
        let mut head = Command::new("head");
        head.args(["-c", size, "/dev/zero"]).uid(user).stdout(file);
        head.output().unwrap().status.success()
    }

    /// Set `TMPDIR` to a file system with project quotas to cover enforcement.
    #[test]
    fn writes_stop_exactly_where_a_limit_was_confirmed() {
        let root = tempfile::tempdir().unwrap();
        for name in ["first", "second"] {
            let path = root.path().join(name);
            std::fs::create_dir(&path).unwrap();
            let outcome = limit(root.path(), &path, 1 << 20);
            println!("{name}: {outcome:?}");
            assert!(!matches!(outcome, Err(QuotaError::Io(_))));
            assert!(can_write(&path, "900K"));
            assert_eq!(can_write(&path, "2M"), outcome.is_err());
            if outcome.is_ok() {
                // The second call must not lower the limit.
                raise(root.path(), &path, 8 << 20).unwrap();
                raise(root.path(), &path, 1 << 20).unwrap();
                assert!(can_write(&path, "4M") && !can_write(&path, "8M"));
            }
        }
    }
}
