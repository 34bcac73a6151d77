//! Flushes state to the storage engine, loads it, and reclaims space.
//!
//! `Backend` is the engine's only writer and stores checksums in the same batch as the data. Opening verifies
//! everything except records, which `Check` and each snapshot verify.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use keelson_store_disk::{Batch, DiskError, Engine};

use crate::block::Record;
use crate::changes::{Changes, Sums, sum_of};
use crate::compression::{Compression, VERSION_KEY};
use crate::heads::{self, BlockHeads};
use crate::history::BlockInfo;
use crate::rows::{self, Dirty, Table};
use crate::scan_ahead::scan_ahead;
use crate::{Revision, image};

/// Why stored state cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "the applied state is damaged: {what}; it can be rebuilt from snapshot and log: restart the member"
    )]
    Damaged { what: String },
}

impl ReadError {
    /// Whether what is stored is not what was written; anything else may pass.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_damage(),
            Self::Damaged { .. } => true,
        }
    }

    /// Damage, as a `map_err` argument.
    pub fn damaged(what: impl Into<String>) -> Self {
        Self::Damaged { what: what.into() }
    }
}

/// What the engine's content stands for.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Meta {
    /// Index and term of the last command whose effects are included.
    #[prost(uint64, tag = "1")]
    pub applied_index: u64,
    #[prost(uint64, tag = "2")]
    pub applied_term: u64,
    #[prost(int64, tag = "3")]
    pub revision: i64,
    #[prost(int64, tag = "4")]
    pub compacted: i64,
    /// Raft's configuration at the applied index, encoded by the Raft layer.
    #[prost(bytes = "bytes", tag = "5")]
    pub conf_state: Bytes,
    /// Sum over everything but the blocks.
    #[prost(fixed64, tag = "6")]
    pub rows_sum: u64,
    /// CRC-32 of all the above, set by `seal`.
    #[prost(fixed32, tag = "7")]
    pub check: u32,
    /// Sum over all blocks.
    #[prost(fixed64, tag = "8")]
    pub blocks_sum: u64,
}

impl Meta {
    /// The sums over what is stored.
    pub fn sums(&self) -> Sums {
        Sums {
            rows: self.rows_sum,
            blocks: self.blocks_sum,
        }
    }

    /// The same with other sums.
    pub fn with_sums(self, sums: Sums) -> Self {
        Self {
            rows_sum: sums.rows,
            blocks_sum: sums.blocks,
            ..self
        }
    }

    /// The stored form, with its checksum: no sum over the data covers this.
    pub fn seal(&self) -> Vec<u8> {
        let mut whole = Self {
            check: 0,
            ..self.clone()
        };
        whole.check = crc32fast::hash(&prost::Message::encode_to_vec(&whole));
        prost::Message::encode_to_vec(&whole)
    }

    /// Reads and checks the stored form.
    pub fn unseal(bytes: &[u8]) -> Result<Self, ReadError> {
        let whole: Self =
            prost::Message::decode(bytes).map_err(|error| ReadError::damaged(error.to_string()))?;
        if whole.seal() != bytes {
            return Err(ReadError::damaged("metadata checksum mismatch"));
        }
        Ok(whole)
    }
}

/// What one flush writes; taken from the state at one applied index.
#[derive(Debug)]
pub struct FlushJob {
    pub meta: Meta,
    pub upto: Revision,
    pub records: Vec<(Revision, Record)>,
    pub rows: Dirty,
}

/// One step of reclaiming: lists of dead records to store, blocks to rewrite.
#[derive(Debug, Default)]
pub struct ReclaimJob {
    pub dead: Vec<(Revision, Vec<Revision>)>,
    pub blocks: Vec<Revision>,
}

/// Blocks that were rewritten and are not stored yet.
#[derive(Debug)]
pub struct Rewritten {
    batch: Batch,
    meta: Meta,
    blocks: Vec<(Revision, BlockInfo)>,
}

/// The engine's writer.
pub struct Backend {
    engine: Arc<dyn Engine>,
    meta: Meta,
}

impl Backend {
    /// A writer that continues from what the engine holds.
    pub fn new(engine: Arc<dyn Engine>) -> Result<Self, ReadError> {
        let meta = read_meta(engine.as_ref())?.unwrap_or_default();
        Ok(Self { engine, meta })
    }

    /// The engine.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// What was last written.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Writes a job in one batch; gives the new blocks for `Mvcc::flushed`.
    pub fn flush(&mut self, job: &FlushJob) -> Result<Vec<(Revision, BlockInfo)>, ReadError> {
        let mut changes = self.changes()?;
        if let Some(version) = job.rows.get(Table::Cluster, VERSION_KEY) {
            changes = changes.with_compression(Compression::of(version));
        }
        let blocks = changes.add_blocks(&job.records)?;
        for (key, value) in job.rows.clone().into_rows() {
            changes.set_row(key, value)?;
        }
        let (batch, sums) = changes.finish()?;
        self.commit(batch, job.meta.clone().with_sums(sums))?;
        Ok(blocks)
    }

    /// Reads blocks to be rewritten without the records `holds` denies, and what lists of dead records replace. Those
    /// must be dead by a compaction the stored meta knows of: see `Mvcc::reclaim_job`. Nothing changes before `replace`.
    pub fn rewrite(
        &self,
        job: &ReclaimJob,
        holds: &mut dyn FnMut(&[u8], Revision) -> bool,
    ) -> Result<Rewritten, ReadError> {
        let mut changes = self.changes()?;
        let mut kept = Vec::new();
        let mut blocks = Vec::new();
        for (first, dead) in &job.dead {
            changes.set_row(rows::dead_key(*first), Some(rows::encode_dead(dead)))?;
        }
        for (number, first) in job.blocks.iter().enumerate() {
            changes.set_row(rows::dead_key(*first), None)?;
            for record in changes.take_block(*first)?.records() {
                let (revision, record) = record.map_err(ReadError::damaged)?;
                if holds(&record.kv.key, revision) {
                    kept.push((revision, record));
                }
            }
            // Blocks that are not neighbours must not share a new one: another block's records lie between.
            let next_is_neighbour = job
                .blocks
                .get(number + 1)
                .is_some_and(|next| self.is_next_block(*first, *next));
            if !next_is_neighbour {
                blocks.extend(changes.add_blocks(&std::mem::take(&mut kept))?);
            }
        }
        let (batch, sums) = changes.finish()?;
        Ok(Rewritten {
            batch,
            meta: self.meta.clone().with_sums(sums),
            blocks,
        })
    }

    /// Puts rewritten blocks into the place of the old ones; gives them for `Mvcc::reclaimed`. Nothing may have been
    /// written since they were read.
    pub fn replace(&mut self, rewritten: Rewritten) -> Result<Vec<(Revision, BlockInfo)>, ReadError> {
        self.commit(rewritten.batch, rewritten.meta)?;
        Ok(rewritten.blocks)
    }

    /// Hands everything to the disk.
    pub fn sync(&self) -> Result<(), ReadError> {
        Ok(self.engine.flush()?)
    }

    fn changes(&self) -> Result<Changes<'_>, ReadError> {
        let engine = self.engine.as_ref();
        Ok(Changes::new(engine, self.meta.sums()).with_compression(Compression::stored(engine)?))
    }

    fn is_next_block(&self, first: Revision, next: Revision) -> bool {
        let mut found = None;
        let mut from = rows::block_key(first);
        from.push(0);
        let scanned = self.engine.scan(&from, &[rows::BLOCK + 1], &mut |key, _| {
            found = Revision::from_bytes(&key[1..]);
            false
        });
        scanned.is_ok() && found == Some(next)
    }

    fn commit(&mut self, mut batch: Batch, meta: Meta) -> Result<(), ReadError> {
        batch.put(vec![rows::META], meta.seal());
        self.engine.apply(batch)?;
        self.meta = meta;
        Ok(())
    }
}

/// What the engine's content stands for; `None` for an empty engine.
pub fn read_meta(engine: &dyn Engine) -> Result<Option<Meta>, ReadError> {
    match engine.get(&[rows::META])? {
        None => Ok(None),
        Some(bytes) => Meta::unseal(&bytes).map(Some),
    }
}

/// Reads everything but the records once and checks it against its sum. Heads come with the block's list of dead records.
pub fn read_rows(
    engine: &dyn Engine,
    meta: &Meta,
    mut row: impl FnMut(Table, &[u8], Bytes),
    mut visit_block: impl FnMut(BlockHeads, Vec<Revision>),
) -> Result<(), ReadError> {
    let mut sum = 0u64;
    let mut dead = read_dead(engine, &mut sum)?;
    let mut visit = |key: &[u8], value: Bytes| {
        sum = sum.wrapping_add(sum_of(key, &value));
        if key[0] == rows::HEADS {
            for block in heads::decode(value)? {
                let dead = dead.remove(&block.first()).unwrap_or_default();
                visit_block(block, dead);
            }
        } else {
            let (table, key) = Table::parse(key).ok_or("unrecognized key")?;
            row(table, key, value);
        }
        Ok(())
    };
    for table in [rows::HEADS, rows::ROW] {
        scan_ahead(engine, &[table], &[table + 1], &mut visit)?;
    }
    if sum != meta.rows_sum {
        return Err(ReadError::damaged("checksum mismatch over the stored rows"));
    }
    Ok(())
}

/// The lists of dead records, by block; adds their share of the sum.
pub fn read_dead(engine: &dyn Engine, sum: &mut u64) -> Result<BTreeMap<Revision, Vec<Revision>>, ReadError> {
    let mut dead = BTreeMap::new();
    let mut failed = None;
    engine.scan(&[rows::DEAD], &[rows::DEAD + 1], &mut |key, value| {
        *sum = sum.wrapping_add(sum_of(key, &value));
        let first =
            Revision::from_bytes(&key[1..]).ok_or_else(|| "malformed key of a dead-record list".to_owned());
        match first.and_then(|first| Ok((first, rows::decode_dead(&value)?))) {
            Ok((first, list)) => {
                dead.insert(first, list);
            }
            Err(what) => failed = Some(what),
        }
        failed.is_none()
    })?;
    failed.map_or(Ok(dead), |what| Err(ReadError::damaged(what)))
}

/// Fills an empty engine from an image file; gives what it now stands for.
pub fn fill(engine: &dyn Engine, source: &image::Source<'_>) -> Result<Meta, ReadError> {
    source.load(engine)
}
