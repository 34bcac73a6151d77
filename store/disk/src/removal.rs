//! Removes files without stalling the log's syncs.
//!
//! A file system frees a removed file's blocks when it is last closed, and other files' syncs can wait for that. A thread
//! therefore keeps a large file open and shortens it in steps.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

const STEP_BYTES: u64 = 4 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// Removed files that wait for the thread. Any further one is freed at once.
const WAITING_FILES_MAX: usize = 64;

/// Takes removed files with their former directories. Without the thread every send fails, which closes the file.
static REMOVED: LazyLock<mpsc::SyncSender<(File, PathBuf)>> = LazyLock::new(|| {
    let (sender, removed) = mpsc::sync_channel::<(File, PathBuf)>(WAITING_FILES_MAX);
    let _ = std::thread::Builder::new()
        .name("removal".to_owned())
        .spawn(move || {
            for (file, dir) in removed {
                // After an error, closing the file frees the rest.
                let _ = shrink(&file, &dir);
            }
        });
    sender
});

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    let is_large = path.symlink_metadata().is_ok_and(|file| file.len() > STEP_BYTES);
    let open = is_large.then(|| File::options().write(true).open(path));
    std::fs::remove_file(path)?;
    if let (Some(Ok(file)), Some(dir)) = (open, path.parent()) {
        let _ = REMOVED.try_send((file, dir.to_owned()));
    }
    Ok(())
}

/// Empties a removed file, unless it has another name or is still being read.
fn shrink(file: &File, dir: &Path) -> io::Result<()> {
    // A crash must not bring the name back with a shortened file.
    File::open(dir)?.sync_all()?;
    // The caller may be about to close its own descriptor.
    std::thread::sleep(STEP_PAUSE);
    let metadata = file.metadata()?;
    if metadata.nlink() == 0 && is_open_only_here(file) {
        for step in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
            file.set_len(step * STEP_BYTES)?;
            std::thread::sleep(STEP_PAUSE);
        }
    }
    Ok(())
}

/// The kernel grants a write lease only on a file that is not open elsewhere.
#[expect(unsafe_code, reason = "leases have no safe form in std")]
fn is_open_only_here(file: &File) -> bool {
    // SAFETY: the file is open while the call lasts, and no memory is handed over.
    let set_lease = |kind: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) == 0 };
    set_lease(libc::F_WRLCK) && set_lease(libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinks_a_file_only_without_names_and_readers() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        let file = File::create(&path).unwrap();
        file.set_len(STEP_BYTES + 1).unwrap();
        let left = || {
            shrink(&file, dir.path()).unwrap();
            file.metadata().unwrap().len()
        };
        assert_eq!(left(), STEP_BYTES + 1);
        let reader = File::open(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(left(), STEP_BYTES + 1);
        drop(reader);
        assert_eq!(left(), 0);
    }
}
