//! A depth-first walk over directories with bounded memory and descriptors.
//!
//! Only the deepest levels and every `ANCHOR_INTERVAL`th stay open. The others are opened again by name from the nearest open
//! level above. The walk never opens `..`, so a directory that is moved meanwhile cannot lead it out of the tree.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Statx, StatxAttributes, StatxFlags, openat, statx};
use rustix::io::Errno;

/// Levels of one walker: twice as many as the longest legal path has.
pub(super) const DEPTH_MAX: usize = 4096;
const ANCHOR_INTERVAL: usize = 128;
/// The deepest levels that stay open.
const RECENT_MAX: usize = 32;

/// A name in an open directory, and what it was when it was found.
pub struct Entry<'a> {
    pub(super) parent: BorrowedFd<'a>,
    pub(super) name: &'a CStr,
    status: Statx,
}

impl<'a> Entry<'a> {
    pub(super) fn find(parent: BorrowedFd<'a>, name: &'a CStr) -> io::Result<Option<Self>> {
        // A hung network mount must not be asked.
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
        let wanted = StatxFlags::TYPE | StatxFlags::NLINK | StatxFlags::BLOCKS;
        let status = unless_changed(statx(parent, name, flags, wanted))?;
        Ok(status.map(|status| Self { parent, name, status }))
    }

    pub fn is_directory(&self) -> bool {
        FileType::from_raw_mode(self.status.stx_mode.into()) == FileType::Directory
    }

    /// An `O_PATH` handle of what has this name now; of a link itself, not its target. `None` if it has vanished.
    ///
    /// # Errors
    /// The file system's.
    pub fn locate(&self) -> io::Result<Option<OwnedFd>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        unless_changed(openat(self.parent, self.name, flags, Mode::empty()))
    }

    /// Linux reports this since 5.8, also for a bind mount from the same file system.
    pub(super) fn is_mount(&self) -> bool {
        self.status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.status.stx_blocks.saturating_mul(512)
    }

    /// How many names the file has.
    pub(super) fn links(&self) -> u32 {
        if self.is_directory() {
            1
        } else {
            self.status.stx_nlink.max(1)
        }
    }
}

/// What happened in [`Walker::directory`].
pub(super) enum Step {
    Found(CString),
    /// Everything in this subdirectory was found.
    Left(CString),
}

struct Level {
    /// Its name in the level above.
    name: CString,
    /// Where reading continues after it is opened again.
    position: i64,
    open: Option<Dir>,
}

pub(super) struct Walker {
    /// From the root to the current directory, which is open between calls.
    levels: Vec<Level>,
    keeps_positions: bool,
}

impl Walker {
    pub(super) fn new(root: OwnedFd) -> io::Result<Self> {
        let mut walker = Self {
            levels: Vec::new(),
            keeps_positions: true,
        };
        walker.push(CString::default(), root)?;
        Ok(walker)
    }

    /// Reads a directory from its start when it is opened again. On some file systems, removals invalidate positions.
    pub(super) fn rereading(self) -> Self {
        Self {
            keeps_positions: false,
            ..self
        }
    }

    pub(super) fn step(&mut self) -> io::Result<Option<Step>> {
        while let Some(level) = self.levels.last_mut() {
            let Some(found) = level.open.as_mut().and_then(Dir::read).transpose()? else {
                let name = std::mem::take(&mut level.name);
                self.levels.pop();
                if self.reopen()? {
                    return Ok(Some(Step::Left(name)));
                }
                continue;
            };
            if self.keeps_positions {
                level.position = found.offset();
            }
            if ![c".", c".."].contains(&found.file_name()) {
                return Ok(Some(Step::Found(found.file_name().to_owned())));
            }
        }
        Ok(None)
    }

    /// The current directory.
    pub(super) fn directory(&self) -> io::Result<BorrowedFd<'_>> {
        self.level(self.levels.len() - 1)
    }

    pub(super) fn entry<'a>(&'a self, name: &'a CStr) -> io::Result<Option<Entry<'a>>> {
        Entry::find(self.directory()?, name)
    }

    /// Opens a subdirectory of the current one, unless it has vanished or is now something else.
    pub(super) fn open(&self, name: &CStr) -> io::Result<Option<OwnedFd>> {
        unless_changed(open_directory(self.directory()?, name))
    }

    /// Whether no further directory can be entered.
    pub(super) fn is_full(&self) -> bool {
        self.levels.len() >= DEPTH_MAX
    }

    pub(super) fn enter(&mut self, name: CString) -> io::Result<()> {
        self.open(&name)?.map_or(Ok(()), |opened| self.push(name, opened))
    }

    /// The directory halfway down of a full walker.
    pub(super) fn halfway(&self) -> io::Result<OwnedFd> {
        self.level(DEPTH_MAX / 2)?.try_clone_to_owned()
    }

    fn level(&self, depth: usize) -> io::Result<BorrowedFd<'_>> {
        Ok(self.levels[depth].open.as_ref().ok_or(Errno::BADF)?.fd()?)
    }

    fn push(&mut self, name: CString, directory: OwnedFd) -> io::Result<()> {
        self.levels.push(Level {
            name,
            position: 0,
            open: Some(Dir::new(directory)?),
        });
        self.close_far_above(self.levels.len() - 1);
        Ok(())
    }

    fn close_far_above(&mut self, depth: usize) {
        let above = depth.saturating_sub(RECENT_MAX);
        if !above.is_multiple_of(ANCHOR_INTERVAL) {
            self.levels[above].open = None;
        }
    }

    /// Makes sure that the current directory is open. Returns false if it is gone; the walk then continues further up.
    fn reopen(&mut self) -> io::Result<bool> {
        let Some(nearest) = self.levels.iter().rposition(|level| level.open.is_some()) else {
            return Ok(false);
        };
        for depth in nearest + 1..self.levels.len() {
            let opened = open_directory(self.level(depth - 1)?, self.levels[depth].name.as_c_str());
            let Some(opened) = unless_changed(opened)? else {
                self.levels.truncate(depth);
                return Ok(false);
            };
            let mut directory = Dir::new(opened)?;
            directory.seek(self.levels[depth].position)?;
            self.levels[depth].open = Some(directory);
            self.close_far_above(depth);
        }
        Ok(true)
    }
}

pub(super) fn open_directory(parent: impl AsFd, name: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

/// `None` if the entry was removed, or replaced by a file or a link.
fn unless_changed<T>(outcome: Result<T, Errno>) -> io::Result<Option<T>> {
    match outcome {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        other => Ok(Some(other?)),
    }
}
