//! Snapshot files: a bbolt database followed by a checksum (the seal).
//!
//! Snapshots for clients end with a SHA-256, as `etcdctl snapshot save` expects. Local ones use the much cheaper
//! CRC-32. Readers accept both.
//!
//! Local files are named by term and index, and are complete and durable once they have their final name. The
//! previous snapshot is kept until the newest has been verified.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::bbolt::PAGE_BYTES;
use crate::fs::temporary;
use crate::{Disk, DiskError, bbolt};

/// Bytes of the seal, of either kind.
pub const SEAL_BYTES: u64 = 32;
/// What a CRC-32 follows in a seal.
const SUM_LABEL: &[u8; 28] = b"keelson snapshot, CRC-32 is ";
/// Piece in which files are read.
const PIECE_BYTES: usize = 1 << 20;

/// What tells that a snapshot is whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seal {
    /// For this program alone.
    Crc32,
    /// For everyone: takes another reading of the file.
    Sha256,
}

/// A snapshot in a data directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFile {
    pub index: u64,
    pub term: u64,
    pub path: PathBuf,
}

/// The name of the snapshot at `index`.
pub fn path(dir: &Path, term: u64, index: u64) -> PathBuf {
    dir.join(format!("{term:016x}-{index:016x}.db"))
}

/// The name a snapshot has while it comes from another member. What this member is writing itself has another one, so that
/// neither is taken for the other.
pub fn part(path: &Path) -> PathBuf {
    path.with_extension("db.part")
}

/// Index and term in a snapshot's name.
fn numbers(name: &str) -> Option<(u64, u64)> {
    let (term, index) = name.strip_suffix(".db")?.split_once('-')?;
    let number = |hex: &str| u64::from_str_radix(hex, 16).ok();
    Some((number(index)?, number(term)?))
}

/// Complete snapshots, newest first.
pub fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<SnapshotFile>, DiskError> {
    let mut found = Vec::new();
    for name in disk.list(dir).map_err(DiskError::io("list", dir))? {
        let Some((index, term)) = numbers(&name) else {
            continue;
        };
        found.push(SnapshotFile {
            index,
            term,
            path: dir.join(name),
        });
    }
    found.sort_by(|a, b| b.cmp(a));
    Ok(found)
}

/// Writes a snapshot under its final name, durable and sealed. `fill` writes the buckets.
pub fn write(
    disk: &dyn Disk,
    path: &Path,
    seal: Seal,
    fill: impl FnOnce(&mut bbolt::Writer) -> Result<(), DiskError>,
) -> Result<u64, DiskError> {
    let unfinished = temporary(path);
    let write = || {
        let file = disk
            .open(&unfinished, true)
            .map_err(DiskError::io("create", &unfinished))?;
        let mut writer = bbolt::Writer::new(file, &unfinished)?;
        fill(&mut writer)?;
        let written = writer.finish()?;
        let file = disk
            .open(&unfinished, false)
            .map_err(DiskError::io("open", &unfinished))?;
        let seal = match seal {
            Seal::Crc32 => seal_of(written.sum),
            Seal::Sha256 => hash(file.as_ref(), &unfinished, written.bytes)?,
        };
        file.write_at(&seal, written.bytes)
            .map_err(DiskError::io("write", &unfinished))?;
        file.sync().map_err(DiskError::io("sync", &unfinished))?;
        Ok(written.bytes + SEAL_BYTES)
    };
    let size = match write() {
        Ok(size) => size,
        Err(error) => {
            // Nothing refers to an unfinished file; leaving it would only keep the disk full.
            let _ = disk.remove(&unfinished);
            return Err(error);
        }
    };
    install(disk, &unfinished, path)?;
    Ok(size)
}

/// Gives a complete file its final name, durably.
pub fn install(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DiskError> {
    disk.rename(from, to).map_err(DiskError::io("rename", from))?;
    let dir = to.parent().unwrap_or(Path::new("."));
    disk.sync_dir(dir).map_err(DiskError::io("sync", dir))
}

/// Checks the seal. A file without one (copied from a data directory of etcd) gives false.
pub fn check(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    let file = disk.open(path, false).map_err(DiskError::io("open", path))?;
    let length = file.len().map_err(DiskError::io("stat", path))?;
    if length % 512 != SEAL_BYTES || length < PAGE_BYTES as u64 {
        return Ok(false);
    }
    let size = length - SEAL_BYTES;
    let mut stored = [0; SEAL_BYTES as usize];
    file.read_at(&mut stored, size)
        .map_err(DiskError::io("read", path))?;
    let (found, what) = if stored.starts_with(SUM_LABEL) {
        let sum = sum(file.as_ref(), path, size)?;
        (seal_of(sum), "the snapshot's CRC-32 does not match its content")
    } else {
        let hash = hash(file.as_ref(), path, size)?;
        (hash, "the snapshot's SHA-256 does not match its content")
    };
    if found != stored {
        return Err(DiskError::corrupt(path, 0, what));
    }
    Ok(true)
}

/// Checks a snapshot of a data directory. Those are sealed, so one without has lost its end.
pub fn check_own(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    if check(disk, path)? {
        return Ok(());
    }
    Err(DiskError::corrupt(
        path,
        0,
        "the snapshot is truncated: its checksum is missing",
    ))
}

/// Removes all but the newest snapshot, also unfinished ones: nobody goes on with what is older.
pub fn purge(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let found = list(disk, dir)?;
    let Some(newest) = found.first() else {
        return Ok(());
    };
    for old in &found[1..] {
        disk.remove(&old.path)
            .map_err(DiskError::io("remove", &old.path))?;
    }
    for name in disk.list(dir).map_err(DiskError::io("list", dir))? {
        let unfinished = name.strip_suffix(".tmp").or(name.strip_suffix(".part"));
        let unfinished = unfinished.and_then(numbers);
        if unfinished.is_some_and(|(index, _)| index <= newest.index) {
            // Whoever was writing it may have removed it by now.
            let _ = disk.remove(&dir.join(name));
        }
    }
    Ok(())
}

fn seal_of(sum: u32) -> [u8; SEAL_BYTES as usize] {
    let mut seal = [0; SEAL_BYTES as usize];
    seal[..SUM_LABEL.len()].copy_from_slice(SUM_LABEL);
    seal[SUM_LABEL.len()..].copy_from_slice(&sum.to_be_bytes());
    seal
}

fn sum(file: &dyn crate::DiskFile, path: &Path, size: u64) -> Result<u32, DiskError> {
    let mut hasher = crc32fast::Hasher::new();
    read(file, path, size, |piece| hasher.update(piece))?;
    Ok(hasher.finalize())
}

fn hash(file: &dyn crate::DiskFile, path: &Path, size: u64) -> Result<[u8; 32], DiskError> {
    let mut hasher = Sha256::new();
    read(file, path, size, |piece| hasher.update(piece))?;
    Ok(hasher.finalize().into())
}

fn read(
    file: &dyn crate::DiskFile,
    path: &Path,
    size: u64,
    mut visit: impl FnMut(&[u8]),
) -> Result<(), DiskError> {
    let mut piece = vec![0; PIECE_BYTES];
    let mut offset = 0;
    while offset < size {
        let length = usize::try_from(size - offset)
            .unwrap_or(usize::MAX)
            .min(PIECE_BYTES);
        file.read_at(&mut piece[..length], offset)
            .map_err(DiskError::io("read", path))?;
        visit(&piece[..length]);
        offset += length as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealDisk;

    fn two(dir: &Path, seal: Seal) {
        for index in [5, 9] {
            write(&RealDisk, &path(dir, 2, index), seal, |writer| {
                writer.bucket(b"key")?;
                writer.put(b"a", &index.to_be_bytes())
            })
            .unwrap();
        }
    }

    #[test]
    fn a_snapshot_is_found_and_older_ones_are_purged() {
        let dir = tempfile::tempdir().unwrap();
        two(dir.path(), Seal::Crc32);
        let found = list(&RealDisk, dir.path()).unwrap();
        assert_eq!(found.iter().map(|file| file.index).collect::<Vec<_>>(), [9, 5]);
        let [old, new] = [8, 10].map(|index| path(dir.path(), 2, index));
        let [old, new] = [old, new].map(|path| [temporary(&path), part(&path)]);
        for unfinished in old.iter().chain(&new) {
            std::fs::write(unfinished, "part").unwrap();
        }
        purge(&RealDisk, dir.path()).unwrap();
        assert_eq!(list(&RealDisk, dir.path()).unwrap().len(), 1);
        assert!(old.iter().all(|path| !path.exists()) && new.iter().all(|path| path.exists()));
    }

    #[test]
    fn verifies_both_snapshot_checksums_and_reports_corruption() {
        for seal in [Seal::Crc32, Seal::Sha256] {
            let dir = tempfile::tempdir().unwrap();
            two(dir.path(), seal);
            let newest = &path(dir.path(), 2, 9);
            assert!(check(&RealDisk, newest).unwrap());
            assert!(check_own(&RealDisk, newest).is_ok());
            let whole = std::fs::read(newest).unwrap();
            let database = whole.len() - SEAL_BYTES as usize;
            for place in [0, 40, 5_000, 9_000, database, whole.len() - 1] {
                let mut flipped = whole.clone();
                flipped[place] ^= 1;
                std::fs::write(newest, flipped).unwrap();
                let outcome = check_own(&RealDisk, newest);
                assert!(
                    matches!(outcome, Err(DiskError::Corrupt { .. })),
                    "{seal:?}, byte {place}: {outcome:?}"
                );
            }
            for cut in [database, database - 7, 0] {
                std::fs::write(newest, &whole[..cut]).unwrap();
                let outcome = check_own(&RealDisk, newest);
                assert!(matches!(outcome, Err(DiskError::Corrupt { .. })), "{outcome:?}");
            }
        }
    }
}
