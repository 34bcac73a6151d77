//! Builds one engine batch, including record headers and checksums.

use std::collections::BTreeMap;

use bytes::Bytes;
use keelson_store_disk::{Batch, Engine};

use crate::Revision;
use crate::backend::ReadError;
use crate::block::{self, Block, Record};
use crate::compression::Compression;
use crate::heads::{self, BlockHeads};
use crate::history::BlockInfo;
use crate::limits::{BLOCK_BYTES, COMPRESSED_BLOCK_BYTES, COMPRESSED_BLOCK_RECORDS};
use crate::rows;

/// Sums over everything stored: records apart from the rest, because a start does not read them all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sums {
    pub rows: u64,
    pub blocks: u64,
}

/// A batch being made.
pub struct Changes<'a> {
    engine: &'a dyn Engine,
    batch: Batch,
    sums: Sums,
    /// Rows of heads that change, as they will be.
    heads: BTreeMap<Vec<u8>, Vec<BlockHeads>>,
    compresses: bool,
}

impl<'a> Changes<'a> {
    /// Changes of an engine whose content has these sums.
    pub fn new(engine: &'a dyn Engine, sums: Sums) -> Self {
        Self {
            engine,
            batch: Batch::default(),
            sums,
            heads: BTreeMap::new(),
            compresses: false,
        }
    }

    /// Selects the form of new blocks.
    pub fn with_compression(mut self, setting: Compression) -> Self {
        self.compresses = setting == Compression::On;
        self
    }

    /// Stores a row, or removes it.
    pub fn set_row(&mut self, key: Vec<u8>, value: Option<Bytes>) -> Result<(), ReadError> {
        let stored = self.engine.get(&key)?;
        let old = stored.map_or(0, |stored| sum_of(&key, &stored));
        self.sums.rows = self.sums.rows.wrapping_sub(old);
        match value {
            Some(value) => {
                self.sums.rows = self.sums.rows.wrapping_add(sum_of(&key, &value));
                self.batch.put(key, value);
            }
            None => self.batch.delete(key),
        }
        Ok(())
    }

    /// Cuts records, which are in order, into blocks.
    pub fn add_blocks(
        &mut self,
        records: &[(Revision, Record)],
    ) -> Result<Vec<(Revision, BlockInfo)>, ReadError> {
        let mut blocks = Vec::new();
        let mut start = 0;
        let mut bytes = 0;
        for end in 1..=records.len() {
            bytes += records[end - 1].1.bytes();
            let next = records.get(end).map_or(BLOCK_BYTES, |(_, record)| record.bytes());
            let grows = self.compresses && end - start < COMPRESSED_BLOCK_RECORDS;
            let bytes_max = if grows {
                COMPRESSED_BLOCK_BYTES
            } else {
                BLOCK_BYTES
            };
            if end < records.len() && bytes + next <= bytes_max {
                continue;
            }
            blocks.push(self.add_block(&records[start..end])?);
            start = end;
            bytes = 0;
        }
        Ok(blocks)
    }

    fn add_block(&mut self, records: &[(Revision, Record)]) -> Result<(Revision, BlockInfo), ReadError> {
        let encoded = block::encode(records);
        let heads = BlockHeads::new(records, encoded.len() as u32);
        let (first, count) = (heads.first(), records.len() as u32);
        let info = BlockInfo {
            records: count,
            live: count,
            bytes: heads.bytes,
        };
        self.heads(first)?.push(heads);
        let key = rows::block_key(first);
        let stored = if self.compresses {
            block::compress(encoded)
        } else {
            encoded
        };
        self.sums.blocks = self.sums.blocks.wrapping_add(sum_of(&key, &stored));
        self.batch.put(key, stored);
        Ok((first, info))
    }

    /// Removes a block and gives what it holds.
    pub fn take_block(&mut self, first: Revision) -> Result<Block, ReadError> {
        let key = rows::block_key(first);
        let stored = self.engine.get(&key)?;
        let stored = stored.ok_or_else(|| ReadError::damaged("a block is missing"))?;
        self.sums.blocks = self.sums.blocks.wrapping_sub(sum_of(&key, &stored));
        self.batch.delete(key);
        self.heads(first)?.retain(|block| block.first() != first);
        Block::new(stored).map_err(ReadError::damaged)
    }

    /// The row that has the heads of a block.
    fn heads(&mut self, first: Revision) -> Result<&mut Vec<BlockHeads>, ReadError> {
        let key = heads::row_key(first);
        if !self.heads.contains_key(&key) {
            let stored = self.engine.get(&key)?.map(heads::decode).transpose();
            let stored = stored.map_err(ReadError::damaged)?.unwrap_or_default();
            self.heads.insert(key.clone(), stored);
        }
        Ok(self.heads.entry(key).or_default())
    }

    /// The batch, and the sums once it is applied.
    pub fn finish(mut self) -> Result<(Batch, Sums), ReadError> {
        for (key, blocks) in std::mem::take(&mut self.heads) {
            let row = (!blocks.is_empty()).then(|| heads::encode(blocks));
            self.set_row(key, row)?;
        }
        Ok((self.batch, self.sums))
    }
}

/// A pair's share of a sum.
pub fn sum_of(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(value);
    let low = hasher.clone().finalize();
    hasher.update(key);
    let high = hasher.finalize();
    (u64::from(high) << 32 | u64::from(low)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}
