//! Blocks: neighbouring records stored as one value of the state engine. Pure.
//!
//! One engine write per record would cost more than everything else in a put; a block spreads it. Layout: number of
//! records (4), per record main (8), sub with the deletion flag in its top bit (4), length (4), CRC-32 (4), then the
//! records, each an encoded `mvccpb.KeyValue`. Little-endian. A record's CRC is over its bytes, main and sub.
//!
//! A compressed block starts with a count of zero, followed by the compressed form of the above.

use bytes::Bytes;
use keelson_proto::etcd::mvccpb::KeyValue;
use keelson_store_disk::compression;
use prost::Message;

use crate::Revision;

const ELEMENT_BYTES: usize = 20;
const TOMBSTONE: u32 = 1 << 31;
const COMPRESSED: [u8; 4] = [0; 4];

/// A change as it is kept: the pair after it, or only the key if it was deleted.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub kv: KeyValue,
    pub tombstone: bool,
}

impl Record {
    /// Bytes it takes in memory and on disk, about.
    pub fn bytes(&self) -> usize {
        self.kv.key.len() + self.kv.value.len() + 64
    }
}

/// Encodes records, which are in order of revisions.
pub fn encode(records: &[(Revision, Record)]) -> Bytes {
    let lengths: Vec<usize> = records
        .iter()
        .map(|(_, record)| record.kv.encoded_len())
        .collect();
    let head = 4 + ELEMENT_BYTES * records.len();
    let mut bytes = vec![0; head];
    bytes.reserve(lengths.iter().sum());
    bytes[..4].copy_from_slice(&(records.len() as u32).to_le_bytes());
    for (number, (revision, record)) in records.iter().enumerate() {
        let start = bytes.len();
        record.kv.encode(&mut bytes).expect("a vector takes any length");
        let flag = if record.tombstone { TOMBSTONE } else { 0 };
        let at = 4 + ELEMENT_BYTES * number;
        bytes[at..at + 8].copy_from_slice(&revision.main.to_le_bytes());
        bytes[at + 8..at + 12].copy_from_slice(&(revision.sub | flag).to_le_bytes());
        let sum = sum(&bytes[start..], &bytes[at..at + 12]);
        bytes[at + 12..at + 16].copy_from_slice(&(lengths[number] as u32).to_le_bytes());
        bytes[at + 16..at + 20].copy_from_slice(&sum.to_le_bytes());
    }
    bytes.into()
}

/// The compressed form of an encoded block, or the block itself if that is about as short.
pub fn compress(encoded: Bytes) -> Bytes {
    compression::compress(&COMPRESSED, &encoded).map_or(encoded, Bytes::from)
}

fn sum(record: &[u8], revision: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(record);
    hasher.update(revision);
    hasher.finalize()
}

/// A block being read.
#[derive(Debug, Clone)]
pub struct Block {
    bytes: Bytes,
    count: usize,
}

impl Block {
    /// Takes a stored value; records are checked as they are read.
    pub fn new(bytes: Bytes) -> Result<Self, String> {
        let bytes = match bytes.strip_prefix(&COMPRESSED) {
            Some(compressed) => compression::decompress(compressed).map_err(|error| error.to_string())?,
            None => bytes,
        };
        let count = bytes
            .get(..4)
            .and_then(|word| word.try_into().ok())
            .map(u32::from_le_bytes);
        let count = count.ok_or("a block is too short")? as usize;
        if count == 0 || bytes.len() < 4 + ELEMENT_BYTES.saturating_mul(count) {
            return Err("a block has an invalid record count".to_owned());
        }
        Ok(Self { bytes, count })
    }

    /// The record of a revision.
    pub fn get(&self, revision: Revision) -> Result<Option<Record>, String> {
        self.find(revision).map(|number| self.record(number)).transpose()
    }

    /// The pair of a revision as it is stored: an encoded `mvccpb.KeyValue`, checked.
    pub fn stored(&self, revision: Revision) -> Result<Option<Bytes>, String> {
        self.find(revision)
            .map(|number| self.bytes_of(number))
            .transpose()
    }

    fn find(&self, revision: Revision) -> Option<usize> {
        let mut low = 0;
        let mut high = self.count;
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.revision(middle).0.cmp(&revision) {
                std::cmp::Ordering::Equal => return Some(middle),
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }

    /// All records, in order.
    pub fn records(&self) -> impl Iterator<Item = Result<(Revision, Record), String>> + '_ {
        (0..self.count).map(|number| Ok((self.revision(number).0, self.record(number)?)))
    }

    /// All records as they are stored, in order: revision, whether it is a deletion, and the checked bytes.
    pub(crate) fn stored_records(
        &self,
    ) -> impl Iterator<Item = Result<(Revision, bool, Bytes), String>> + '_ {
        (0..self.count).map(|number| {
            let (revision, tombstone) = self.revision(number);
            Ok((revision, tombstone, self.bytes_of(number)?))
        })
    }

    fn word(&self, at: usize) -> u32 {
        let word = &self.bytes[at..at + 4];
        u32::from_le_bytes([word[0], word[1], word[2], word[3]])
    }

    fn revision(&self, number: usize) -> (Revision, bool) {
        let at = 4 + ELEMENT_BYTES * number;
        let main = u64::from(self.word(at)) | u64::from(self.word(at + 4)) << 32;
        let sub = self.word(at + 8);
        (Revision::new(main as i64, sub & !TOMBSTONE), sub & TOMBSTONE != 0)
    }

    fn bytes_of(&self, number: usize) -> Result<Bytes, String> {
        let length = |number: usize| self.word(4 + ELEMENT_BYTES * number + 12) as usize;
        let start = 4 + ELEMENT_BYTES * self.count + (0..number).map(length).sum::<usize>();
        let end = start + length(number);
        if end > self.bytes.len() {
            return Err("a record lies outside its block".to_owned());
        }
        let stored = self.bytes.slice(start..end);
        let at = 4 + ELEMENT_BYTES * number;
        if sum(&stored, &self.bytes[at..at + 12]) != self.word(at + 16) {
            return Err(format!(
                "the record of revision {} does not match its checksum",
                self.revision(number).0.main
            ));
        }
        Ok(stored)
    }

    fn record(&self, number: usize) -> Result<Record, String> {
        let (_, tombstone) = self.revision(number);
        let kv = KeyValue::decode(self.bytes_of(number)?).map_err(|error| error.to_string())?;
        Ok(Record { kv, tombstone })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records() -> Vec<(Revision, Record)> {
        (2..9)
            .map(|main| {
                let kv = KeyValue {
                    key: format!("key {main}").into(),
                    value: vec![main as u8; main as usize * 3].into(),
                    mod_revision: main,
                    ..Default::default()
                };
                (
                    Revision::new(main, main as u32 % 3),
                    Record {
                        kv,
                        tombstone: main == 5,
                    },
                )
            })
            .collect()
    }

    #[test]
    fn records_are_found_in_a_block() {
        let block = Block::new(encode(&records())).unwrap();
        for (revision, record) in records() {
            assert_eq!(block.get(revision).unwrap(), Some(record));
        }
        assert_eq!(block.get(Revision::new(4, 0)).unwrap(), None);
        assert_eq!(block.records().map(Result::unwrap).collect::<Vec<_>>(), records());
    }

    #[test]
    fn no_damaged_byte_gives_a_wrong_record() {
        let whole = encode(&records());
        for place in 0..whole.len() {
            let mut bytes = whole.to_vec();
            bytes[place] ^= 0x20;
            let Ok(block) = Block::new(bytes.into()) else {
                continue;
            };
            for (revision, record) in records() {
                if let Ok(Some(found)) = block.get(revision) {
                    assert_eq!(found, record, "byte {place}");
                }
            }
        }
    }

    /// Reads the documented layout by hand. Compression has its own sweep.
    #[test]
    fn records_of_any_size_and_entropy_follow_the_layout() {
        let number = |bytes: &[u8]| {
            bytes
                .iter()
                .rev()
                .fold(0, |all: usize, byte| all * 256 + usize::from(*byte))
        };
        for value in keelson_testkit::sweep::bytes(&[0, 128, 250, 16_384, 65_530], 4) {
            let mut written = records();
            written[2].1.kv.value = value.into();
            let block = encode(&written);
            let (elements, mut rest) = block[4..].split_at(20 * number(&block[..4]));
            assert_eq!(elements.len(), 20 * written.len());
            for (element, (revision, record)) in elements.chunks(20).zip(&written) {
                let (stored, after) = rest.split_at(number(&element[12..16]));
                let sum = crc32fast::hash(&[stored, &element[..12]].concat());
                let sub = revision.sub as usize + (usize::from(record.tombstone) << 31);
                assert_eq!(
                    [&element[..8], &element[8..12], &element[16..]].map(number),
                    [revision.main as usize, sub, sum as usize]
                );
                assert!(KeyValue::decode(stored).unwrap() == record.kv);
                rest = after;
            }
            assert!(rest.is_empty());
            let read = Block::new(compress(block.clone())).unwrap();
            assert!(read.records().map(Result::unwrap).eq(written));
        }
    }
}
