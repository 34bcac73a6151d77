//! Measures the deleted files that a pod holds open. No walk of its directories finds them.

use crate::rules::eviction::rank::Disk;
use crate::settings::limits;
use rustix::fs::{AtFlags, CWD, Statx, StatxFlags};
use std::collections::HashSet;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const BLOCK_BYTES: u64 = 512;

/// The deleted files of these processes on the file system of `directory`, and in their root file systems if
/// `with_layers`. Blocks.
pub(super) fn measure(processes: &[u32], directory: &Path, with_layers: bool) -> Disk {
    let device = |stat: &Statx| (stat.stx_dev_major, stat.stx_dev_minor);
    let short = stat(directory).as_ref().map(device);
    let (mut counted, mut total, mut budget) = (HashSet::new(), Disk::default(), limits::OPEN_FILES_MAX);
    for pid in processes {
        let process = Path::new("/proc").join(pid.to_string());
        let layer = stat(&process.join("root"))
            .filter(|_| with_layers)
            .as_ref()
            .map(device);
        for entry in fs::read_dir(process.join("fd"))
            .into_iter()
            .flatten()
            .flatten()
            .take(budget)
        {
            budget -= 1;
            let link = entry.path();
            let is_deleted =
                fs::read_link(&link).is_ok_and(|name| name.as_os_str().as_bytes().ends_with(b" (deleted)"));
            if is_deleted
                && let Some(file) = stat(&link).filter(|file| file.stx_nlink == 0)
                && [short, layer].contains(&Some(device(&file)))
                && counted.insert((device(&file), file.stx_ino))
            {
                let bytes = file.stx_blocks.saturating_mul(BLOCK_BYTES);
                total = total + Disk { bytes, inodes: 1 };
            }
        }
    }
    total
}

/// Uses cached attributes, so that a file server that is down cannot block eviction.
fn stat(path: &Path) -> Option<Statx> {
    rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::BASIC_STATS).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn counts_a_deleted_file_once_and_only_on_its_file_system() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, vec![1; 1 << 20]).unwrap();
        let open = || Stdio::from(fs::File::open(&path).unwrap());
        let mut holder = Command::new("sleep")
            .arg("600")
            .stdin(open())
            .stdout(open())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let before = measure(&[holder.id()], directory.path(), false);
        fs::remove_file(&path).unwrap();
        let after = measure(&[holder.id()], directory.path(), false);
        let elsewhere = measure(&[holder.id()], "/proc".as_ref(), false);
        holder.kill().unwrap();
        holder.wait().unwrap();
        assert_eq!((before, elsewhere), Default::default());
        assert_eq!(after.inodes, 1);
        assert!((1 << 20..2 << 20).contains(&after.bytes), "{after:?}");
    }
}
