//! A record of how far a member has applied its log, kept apart from the log so that a shortened log is detected.
//!
//! An entry is durable in the log before it is applied, so the record never runs ahead and needs no fsync. One that is
//! missing, stale or unreadable proves nothing and is ignored.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use keelson_store_disk::{Disk, DiskError};
use sha2::{Digest, Sha256};

use super::Shared;
use super::open::Layout;

/// Length of the record: one line, which fits a disk sector and is overwritten in place.
const RECORD_BYTES: usize = 70;

/// A member's identity and applied index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub cluster_id: u64,
    pub member_id: u64,
    pub applied: u64,
    pub sole_voter: bool,
}

impl Progress {
    /// The progress of a running member.
    pub fn of(shared: &Shared) -> Self {
        Self {
            cluster_id: shared.cluster_id,
            member_id: shared.member_id,
            applied: *shared.applied.borrow(),
            sole_voter: shared.is_sole_voter(),
        }
    }

    /// The record's place in a data directory.
    pub fn path(layout: &Layout) -> PathBuf {
        layout.state.with_file_name("progress")
    }

    /// Reads a record; `None` if it is missing or fails its checksum.
    pub fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, DiskError> {
        let mut bytes = [0; RECORD_BYTES];
        match disk
            .open(path, false)
            .and_then(|file| file.read_at(&mut bytes, 0))
        {
            Ok(()) => Ok(Self::decode(&bytes)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
            Err(error) => Err(DiskError::io("read", path)(error)),
        }
    }

    /// Overwrites the record without waiting for the disk.
    pub fn write(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        disk.open(path, true)?.write_at(self.encode().as_bytes(), 0)
    }

    /// Four hexadecimal fields and a checksum.
    pub fn encode(&self) -> String {
        let fields = format!(
            "{:016x} {:016x} {:016x} {}",
            self.cluster_id,
            self.member_id,
            self.applied,
            u8::from(self.sole_voter)
        );
        let sum = hex::encode(Sha256::digest(&fields));
        format!("{fields} {sum:.16}\n")
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut fields = text.split(' ').map(|field| u64::from_str_radix(field, 16).ok());
        let progress = Self {
            cluster_id: fields.next()??,
            member_id: fields.next()??,
            applied: fields.next()??,
            sole_voter: fields.next()?? == 1,
        };
        (progress.encode() == text).then_some(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_any_changed_byte() {
        let progress = Progress {
            cluster_id: u64::MAX,
            member_id: 2,
            applied: 300,
            sole_voter: true,
        };
        let bytes = progress.encode().into_bytes();
        assert_eq!(
            (bytes.len(), Progress::decode(&bytes)),
            (RECORD_BYTES, Some(progress))
        );
        for place in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[place] ^= 1;
            assert_eq!(Progress::decode(&changed), None, "byte {place}");
        }
    }
}
