//! Rewrites a closed log without compression, for a downgrade.

use std::path::Path;

use bytes::Bytes;

use super::scan::{is_room, segment_numbers};
use super::{frame, segment_path};
use crate::fs::{read_all, temporary, write_all};
use crate::{Disk, DiskError};

/// Replaces each segment that has compressed frames, atomically. The log must have been recovered, and be closed.
pub fn decompress(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    for number in segment_numbers(disk, dir)? {
        let path = segment_path(dir, number);
        let stored = Bytes::from(read_all(disk, &path).map_err(DiskError::io("read", &path))?);
        let (mut plain, mut sealed) = (Vec::new(), Vec::new());
        let (mut offset, mut saved) = (0, 0);
        while !is_room(&stored[offset..]) {
            let found = frame::check(&stored.slice(offset..), offset as u64)
                .map_err(|broken| DiskError::corrupt(&path, offset as u64, broken.what()))?;
            frame::seal(&mut sealed, plain.len() as u64, found.number, &found.records);
            plain.extend_from_slice(&sealed);
            offset += found.length;
            saved += found.saved;
        }
        if saved > 0
            && let Err(error) = write_all(disk, &path, &plain)
        {
            // It would keep a full disk full.
            let _ = disk.remove(&temporary(&path));
            return Err(DiskError::io("write", &path)(error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::RealDisk;
    use crate::wal::{Wal, WalBatch, recover, salvage};

    fn entry(index: u64) -> Vec<u8> {
        format!("entry {index} ").repeat(200).into_bytes()
    }

    fn write(dir: &Path, compresses: impl Fn(u64) -> bool) -> Wal {
        let wal = Wal::create(Arc::new(RealDisk), dir, "genesis".into(), "state".into(), 0);
        let mut wal = wal.unwrap().with_segment_bytes_max(10_000);
        for index in 1..=20 {
            let (mut batch, data) = (WalBatch::default(), entry(index));
            batch.entry(index, data.len(), |buffer| buffer.extend(&data));
            batch.state(format!("state {index}").into());
            wal.set_compression(compresses(index));
            wal.append(&batch).unwrap();
        }
        wal
    }

    fn segments(dir: &Path) -> Vec<Vec<u8>> {
        drop(recover(Arc::new(RealDisk), dir).unwrap());
        let names = RealDisk.list(dir).unwrap();
        names
            .iter()
            .map(|name| std::fs::read(dir.join(name)).unwrap())
            .collect()
    }

    #[test]
    fn reads_and_salvages_a_log_of_both_forms() {
        let dir = tempfile::tempdir().unwrap();
        let plain_bytes = write(dir.path(), |index| index % 5 != 0).plain_bytes();
        let wal = recover(Arc::new(RealDisk), dir.path()).unwrap().wal;
        assert!(wal.bytes() < plain_bytes / 3);
        assert_eq!(wal.plain_bytes(), plain_bytes);
        assert_eq!(wal.state(), "state 20");
        let expected: Vec<_> = (1..=20).map(|index| (index, entry(index).into())).collect();
        assert_eq!(wal.read(1, 21, u64::MAX).unwrap(), expected);
        let salvaged = salvage(&RealDisk, dir.path()).unwrap();
        assert_eq!(salvaged.entries.into_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn gives_the_bytes_of_a_log_that_was_never_compressed() {
        let (mixed, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        write(mixed.path(), |index| index % 5 != 0);
        write(plain.path(), |_| false);
        assert_ne!(segments(mixed.path()), segments(plain.path()));
        decompress(&RealDisk, mixed.path()).unwrap();
        assert_eq!(segments(mixed.path()), segments(plain.path()));
    }
}
