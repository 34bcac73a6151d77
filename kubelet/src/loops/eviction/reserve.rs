//! Space and inodes that are set aside on the container runtime's file system.
//!
//! On a full disk the runtime cannot record that a container has exited, so no eviction could finish and free space.

use crate::system::machine;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FILES: usize = 16;
const FILE_BYTES: i64 = 1 << 20;

/// Unnamed files. Dropping them frees their space.
#[derive(Default)]
pub(super) struct Reserve {
    files: Vec<File>,
    /// Whether an allocation was attempted since the last release.
    is_filled: bool,
}

impl Reserve {
    pub(super) fn fill(&mut self, dir: &Path) {
        if std::mem::replace(&mut self.is_filled, true) {
            return;
        }
        self.files.clear();
        match allocate(dir) {
            Ok(files) => self.files = files,
            Err(error) => {
                tracing::warn!(%error, "cannot reserve disk space; evictions may stall on a full disk")
            }
        }
    }

    /// Only for a victim that has been killed, or it would fill this space too.
    pub(super) fn release(&mut self) {
        *self = Self::default();
    }

    /// Lets the runtime record the removal of dead containers on a full disk. The other half stays for a victim.
    pub(super) fn release_half_if_full(&mut self, dir: &Path) {
        let left = machine::filesystem(dir);
        if left.bytes_available < FILE_BYTES.unsigned_abs() || (left.inodes > 0 && left.inodes_free == 0) {
            self.files.truncate(FILES / 2);
            self.is_filled = false;
        }
    }
}

fn allocate(dir: &Path) -> io::Result<Vec<File>> {
    let allocate_one = |_| {
        let file = File::options()
            .write(true)
            .custom_flags(libc::O_TMPFILE)
            .open(dir)?;
        nix::fcntl::posix_fallocate(&file, 0, FILE_BYTES)?;
        Ok(file)
    };
    (0..FILES).map(allocate_one).collect()
}
