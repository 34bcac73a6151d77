//! Reads, measures and deletes files that a pod can write. No program does so by other means.
//!
//! A pod chooses how deep, wide and sparse its files are, and may change them meanwhile. These functions therefore never
//! recurse, follow no link, open no pipe or device, and hold at most about 80 descriptors and 4 MiB. They block, so they do
//! not belong on an async thread.

mod walker;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Instant;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, unlinkat};
use rustix::io::Errno;

pub use walker::Entry;
use walker::{Step, Walker, open_directory};

/// Directories that wait for a walker of their own, because they are deeper than one walker goes.
const WAITING_MAX: usize = 16;

/// Why a tree was visited only in part.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalkError {
    #[error(
        "more than {WAITING_MAX} branches are nested over {} levels deep",
        walker::DEPTH_MAX
    )]
    TooDeep,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<WalkError> for io::Error {
    fn from(error: WalkError) -> Self {
        match error {
            WalkError::Io(error) => error,
            other => Self::other(other),
        }
    }
}

/// Visits everything below the directory `root`. It enters the directories for which `visit` returns true.
///
/// # Errors
/// The first error of the file system or of `visit`. An entry that vanishes is no error.
pub fn walk(root: &Path, mut visit: impl FnMut(&Entry<'_>) -> io::Result<bool>) -> Result<(), WalkError> {
    let mut waiting = vec![open_directory(CWD, root).map_err(io::Error::from)?];
    while let Some(directory) = waiting.pop() {
        let mut walker = Walker::new(directory)?;
        while let Some(step) = walker.step()? {
            let Step::Found(name) = step else { continue };
            let Some(entry) = walker.entry(&name)? else {
                continue;
            };
            if !(visit(&entry)? && entry.is_directory()) {
                continue;
            }
            if !walker.is_full() {
                walker.enter(name)?;
            } else if waiting.len() < WAITING_MAX {
                waiting.extend(walker.open(&name)?);
            } else {
                return Err(WalkError::TooDeep);
            }
        }
    }
    Ok(())
}

/// The space that files take on their disk. Holes do not count, and a file with several links counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// Each link adds its share of the file, so that no list of seen files is needed.
    bytes: f64,
    inodes: f64,
}

impl Usage {
    pub fn bytes(&self) -> u64 {
        self.bytes.round() as u64
    }

    pub fn inodes(&self) -> u64 {
        self.inodes.round() as u64
    }

    /// Adds `path` and what is below it, without mounts. A missing path adds nothing.
    ///
    /// # Errors
    /// As [`walk`], or `deadline` has passed. What was counted until then is kept.
    pub fn add(&mut self, path: &Path, deadline: Option<Instant>) -> Result<(), WalkError> {
        let name = c_string(path)?;
        let Some(root) = Entry::find(CWD, &name)? else {
            return Ok(());
        };
        self.count(&root);
        if !root.is_directory() {
            return Ok(());
        }
        walk(path, |entry| {
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if !entry.is_mount() {
                self.count(entry);
            }
            Ok(!entry.is_mount())
        })
    }

    fn count(&mut self, entry: &Entry<'_>) {
        let links = f64::from(entry.links());
        self.bytes += entry.disk_bytes() as f64 / links;
        self.inodes += 1.0 / links;
    }
}

/// Removes `path` and everything below it. A missing path is no error.
///
/// # Errors
/// The first entry that cannot be removed. A mount is one, and nothing in it is touched.
pub fn remove(path: &Path) -> io::Result<()> {
    // A trailing slash would make the kernel follow a link.
    let name = c_string(path.components().as_path())?;
    let Some(root) = Entry::find(CWD, &name)? else {
        return Ok(());
    };
    if remove_unless_directory(&root)? {
        return Ok(());
    }
    // Each is below the one before, and is emptied first.
    let mut roots = vec![open_directory(CWD, &name)?];
    while let Some(root) = roots.last() {
        match empty(open_directory(root, c".")?)? {
            Some(deeper) => roots.push(deeper),
            None => drop(roots.pop()),
        }
        if roots.len() > WAITING_MAX {
            // A forgotten one is found again from the one above it.
            roots = roots.into_iter().step_by(2).collect();
        }
    }
    ignore_missing(unlinkat(CWD, &name, AtFlags::REMOVEDIR))
}

/// Empties a directory, or returns one below it that must be emptied first because the tree is too deep.
fn empty(directory: OwnedFd) -> io::Result<Option<OwnedFd>> {
    let mut walker = Walker::new(directory)?.rereading();
    while let Some(step) = walker.step()? {
        match step {
            Step::Left(name) => ignore_missing(unlinkat(walker.directory()?, &name, AtFlags::REMOVEDIR))?,
            Step::Found(name) => {
                let Some(entry) = walker.entry(&name)? else {
                    continue;
                };
                if remove_unless_directory(&entry)? {
                    continue;
                }
                if walker.is_full() {
                    return walker.halfway().map(Some);
                }
                walker.enter(name)?;
            }
        }
    }
    Ok(None)
}

/// Returns whether the entry is gone.
fn remove_unless_directory(entry: &Entry<'_>) -> io::Result<bool> {
    if entry.is_mount() {
        let message = format!("{:?} is still mounted", entry.name);
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
    }
    if !entry.is_directory() {
        ignore_missing(unlinkat(entry.parent, entry.name, AtFlags::empty()))?;
    }
    Ok(!entry.is_directory())
}

/// The last `bytes_max` bytes of a regular file.
///
/// # Errors
/// The file cannot be read, or is of another kind.
pub fn read_tail(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let handle = rustix::fs::open(
        path,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let mut file = open_regular(handle)?;
    let start = file.metadata()?.len().saturating_sub(bytes_max as u64);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The whole of a regular file, given by an `O_PATH` handle.
///
/// # Errors
/// The file cannot be read, is of another kind, or has more than `bytes_max` bytes.
pub fn read(handle: impl AsFd, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_regular(handle)?
        .take(bytes_max.saturating_add(1))
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let message = format!("the file has more than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Opening a pipe or a device could block or have side effects. So could a file on which a pod holds a lease.
fn open_regular(handle: impl AsFd) -> io::Result<File> {
    if !rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(&handle)?.st_mode).is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let path = format!("/proc/self/fd/{}", handle.as_fd().as_raw_fd());
    Ok(rustix::fs::open(
        path,
        OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    )?
    .into())
}

fn c_string(path: &Path) -> io::Result<std::ffi::CString> {
    Ok(std::ffi::CString::new(path.as_os_str().as_encoded_bytes())?)
}

fn ignore_missing(outcome: Result<(), Errno>) -> io::Result<()> {
    match outcome {
        Err(Errno::NOENT) => Ok(()),
        other => Ok(other?),
    }
}

#[cfg(test)]
mod tests;
