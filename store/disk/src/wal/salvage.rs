//! Reads the intact frames of a damaged log, on both sides of the damage. Changes nothing.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;

use super::frame::{self, Record};
use super::scan::segment_numbers;
use super::segment_path;
use crate::fs::read_all;
use crate::{Disk, DiskError};

/// The intact records of a log. They are held in memory, which takes at most the size of its segments.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Salvaged {
    /// The record the log was created with.
    pub genesis: Option<Bytes>,
    /// The last hard state.
    pub state: Option<Bytes>,
    /// Entries by index; there may be gaps.
    pub entries: BTreeMap<u64, Bytes>,
}

/// Collects every record whose frame passes its checksum. A missing directory is an empty log.
pub fn salvage(disk: &dyn Disk, dir: &Path) -> Result<Salvaged, DiskError> {
    let mut salvaged = Salvaged::default();
    let numbers = match segment_numbers(disk, dir) {
        Err(error) if error.is_damage() => Vec::new(),
        numbers => numbers?,
    };
    for number in numbers {
        let path = segment_path(dir, number);
        let bytes = Bytes::from(read_all(disk, &path).map_err(DiskError::io("read", &path))?);
        salvaged.read_segment(&bytes);
    }
    Ok(salvaged)
}

impl Salvaged {
    fn read_segment(&mut self, bytes: &Bytes) {
        let mut offset = 0;
        while offset < bytes.len() {
            let Ok(found) = frame::check(&bytes.slice(offset..), offset as u64) else {
                offset += frame::damaged_bytes(&bytes[offset..]);
                continue;
            };
            offset += found.length;
            for record in frame::records(&found.records).flatten() {
                match record {
                    Record::Head { genesis, .. }
                        if self.genesis.as_ref().is_some_and(|own| *own != genesis) =>
                    {
                        // The segment belongs to another member.
                        return;
                    }
                    Record::Head {
                        last_index, genesis, ..
                    } => {
                        self.genesis = Some(genesis);
                        self.entries.split_off(&last_index.saturating_add(1));
                    }
                    Record::State(state) => self.state = Some(state),
                    Record::Entry { index, data } => {
                        // Raft's conflict rule.
                        self.entries.split_off(&index);
                        self.entries.insert(index, data);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::RealDisk;
    use crate::wal::{Wal, WalBatch};

    #[test]
    fn skips_a_damaged_frame_and_drops_replaced_entries() {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = Wal::create(Arc::new(RealDisk), dir.path(), "genesis".into(), "s".into(), 1).unwrap();
        for (index, data) in [
            (2, "two"),
            (3, "three"),
            (4, "four"),
            (5, "old"),
            (6, "old"),
            (5, "five"),
        ] {
            let mut batch = WalBatch::default();
            batch.entry(index, data.len(), |buffer| buffer.extend(data.as_bytes()));
            wal.append(&batch).unwrap();
        }
        let path = segment_path(dir.path(), 1);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.truncate(wal.bytes() as usize);
        let payload = bytes.windows(5).position(|part| part == b"three").unwrap();
        // In the payload, then in the header.
        for place in [payload, payload - 30] {
            let mut damaged = bytes.clone();
            damaged[place] ^= 1;
            std::fs::write(&path, damaged).unwrap();
            let entries = Vec::from_iter(salvage(&RealDisk, dir.path()).unwrap().entries);
            assert_eq!(
                entries,
                [(2, "two".into()), (4, "four".into()), (5, "five".into())]
            );
        }
    }
}
