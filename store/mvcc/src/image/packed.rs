//! The `key` bucket of a packed image: runs of blocks, as the engine stores them.
//!
//! A run's key is the engine key of its first block. That is no revision, so 0.2.0 and etcd fail on it instead of
//! finding an empty store. Its value has, for each block, the list of dead records and then the block, each after its
//! length (4, little-endian). Runs are long because bbolt pads each to whole pages.

use bytes::Bytes;
use keelson_store_disk::DiskError;
use keelson_store_disk::bbolt::Writer;

use super::damaged_image;
use crate::{Revision, rows};

/// A run ends when it has passed this size.
const RUN_BYTES: usize = 256 << 10;

/// The run being written.
#[derive(Default)]
pub(super) struct Run {
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Run {
    /// Adds a block, and writes the run if it is full.
    pub fn add(
        &mut self,
        key: &[u8],
        block: &[u8],
        dead: &[Revision],
        writer: &mut Writer,
    ) -> Result<(), DiskError> {
        if self.value.is_empty() {
            key.clone_into(&mut self.key);
        }
        for part in [&rows::encode_dead(dead)[..], block] {
            self.value.extend_from_slice(&(part.len() as u32).to_le_bytes());
            self.value.extend_from_slice(part);
        }
        if self.value.len() >= RUN_BYTES {
            self.finish(writer)?;
        }
        Ok(())
    }

    /// Writes the blocks that were added.
    pub fn finish(&mut self, writer: &mut Writer) -> Result<(), DiskError> {
        if !self.value.is_empty() {
            writer.put(&self.key, &self.value)?;
            self.value.clear();
        }
        Ok(())
    }
}

/// Whether a key of the bucket is that of a run.
pub(super) fn is_run(key: &[u8]) -> bool {
    key.first() == Some(&rows::BLOCK) && key.len() == rows::block_key(Revision::default()).len()
}

/// Visits each block of a run with its dead records.
pub(super) fn scan(
    mut run: &[u8],
    mut visit: impl FnMut(Bytes, &[Revision]) -> Result<(), DiskError>,
) -> Result<(), DiskError> {
    while !run.is_empty() {
        let dead = rows::decode_dead(take_part(&mut run)?).map_err(damaged_image)?;
        visit(Bytes::copy_from_slice(take_part(&mut run)?), &dead)?;
    }
    Ok(())
}

fn take_part<'a>(run: &mut &'a [u8]) -> Result<&'a [u8], DiskError> {
    let (part, rest) = run
        .split_first_chunk()
        .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize))
        .ok_or_else(|| damaged_image("a run of blocks is truncated"))?;
    *run = rest;
    Ok(part)
}
