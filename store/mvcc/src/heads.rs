//! Record headers (heads), stored apart from the records so that startup builds the key index without reading
//! values.
//!
//! A row holds the headers of all blocks that start in one span of revisions, because page-sized rows are faster to
//! read. Headers change in the same batch as their blocks.

use bytes::Bytes;
use prost::Message;

use crate::Revision;
use crate::block::Record;
use crate::key_index::Version;
use crate::rows;

/// Revisions, and changes within them, whose blocks share a row.
const SPAN: u32 = 32;

/// A record but for its value.
#[derive(Clone, PartialEq, Message)]
pub struct Head {
    #[prost(int64, tag = "1")]
    pub main: i64,
    #[prost(uint32, tag = "2")]
    pub sub: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub key: Bytes,
    /// As in `Version`: 0 for a deletion.
    #[prost(int64, tag = "4")]
    pub created: i64,
    #[prost(int64, tag = "5")]
    pub version: i64,
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

impl Head {
    fn new(revision: Revision, record: &Record) -> Self {
        let put = !record.tombstone;
        let unless_deleted = |number: i64| if put { number } else { 0 };
        Self {
            main: revision.main,
            sub: revision.sub,
            key: record.kv.key.clone(),
            created: unless_deleted(record.kv.create_revision),
            version: unless_deleted(record.kv.version),
            lease: unless_deleted(record.kv.lease),
        }
    }

    /// The record's revision.
    pub fn revision(&self) -> Revision {
        Revision::new(self.main, self.sub)
    }

    /// The record as the key index knows it.
    pub fn version(&self) -> Version {
        Version {
            modified: self.revision(),
            created: self.created,
            version: self.version,
        }
    }
}

/// The heads of one block.
#[derive(Clone, PartialEq, Message)]
pub struct BlockHeads {
    /// Length of the block before compression, so that the quota does not depend on the format.
    #[prost(uint32, tag = "1")]
    pub bytes: u32,
    /// In order of revisions; never empty.
    #[prost(message, repeated, tag = "2")]
    pub heads: Vec<Head>,
}

impl BlockHeads {
    /// The heads of records that were stored as one block.
    pub fn new(records: &[(Revision, Record)], bytes: u32) -> Self {
        let heads = records
            .iter()
            .map(|(revision, record)| Head::new(*revision, record));
        Self {
            bytes,
            heads: heads.collect(),
        }
    }

    /// The block's first revision: its name.
    pub fn first(&self) -> Revision {
        self.heads.first().map(Head::revision).unwrap_or_default()
    }
}

/// The stored form of a row.
#[derive(Clone, PartialEq, Message)]
struct Row {
    #[prost(message, repeated, tag = "1")]
    blocks: Vec<BlockHeads>,
}

/// The engine key of the row that has the heads of a block.
pub fn row_key(first: Revision) -> Vec<u8> {
    let span = i64::from(SPAN);
    let begin = Revision::new(first.main / span * span, first.sub / SPAN * SPAN);
    let mut key = vec![rows::HEADS];
    key.extend_from_slice(&begin.to_bytes());
    key
}

/// A row as it is stored.
pub fn encode(blocks: Vec<BlockHeads>) -> Bytes {
    Row { blocks }.encode_to_vec().into()
}

/// The reverse of `encode`.
pub fn decode(row: Bytes) -> Result<Vec<BlockHeads>, String> {
    let row = Row::decode(row).map_err(|error| format!("cannot decode record headers: {error}"))?;
    if row.blocks.iter().any(|block| block.heads.is_empty()) {
        return Err("a block has no record headers".to_owned());
    }
    Ok(row.blocks)
}
