//! Space and inodes that are set aside on the container runtime's file system.
//!
//! On a full disk the runtime cannot record that a container has exited, so no eviction could finish and free space.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FILES: usize = 16;
const FILE_BYTES: i64 = 1 << 20;

/// Allocates unnamed files in `dir`. Dropping them frees the space.
pub(super) fn allocate(dir: &Path) -> io::Result<Vec<File>> {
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
