//! bbolt database files, the format of etcd's backend and of its snapshots: a bulk writer and a reader.
//!
//! The writer takes buckets one after another with keys in order and lays pages out sequentially, so a snapshot of any
//! size needs memory for one page per tree level. The reader walks pages in place. Nothing is ever changed in a file.
//! Left out: nested buckets (etcd has none), free pages (a fresh file has none).

#[cfg(test)]
mod generated_tests;
mod page;
mod reader;
mod writer;

pub use reader::Reader;
pub use writer::{Writer, Written};

/// Page size of files we write; any power of two is read.
pub const PAGE_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::{Disk, RealDisk};

    fn write(path: &std::path::Path, buckets: &BTreeMap<&str, BTreeMap<Vec<u8>, Vec<u8>>>) {
        let file = RealDisk.open(path, true).unwrap();
        let mut writer = Writer::new(file, path).unwrap();
        for (name, pairs) in buckets {
            writer.bucket(name.as_bytes()).unwrap();
            for (key, value) in pairs {
                writer.put(key, value).unwrap();
            }
        }
        writer.finish().unwrap();
    }

    #[test]
    fn round_trips_deep_trees_and_long_values() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let mut buckets = BTreeMap::new();
        buckets.insert("empty", BTreeMap::new());
        buckets.insert("meta", BTreeMap::from([(b"a".to_vec(), b"1".to_vec())]));
        let many: BTreeMap<_, _> = (0u32..40_000)
            .map(|number| {
                let length = if number % 5000 == 0 {
                    70_000
                } else {
                    number as usize % 97
                };
                (number.to_be_bytes().to_vec(), vec![number as u8; length])
            })
            .collect();
        buckets.insert("key", many);
        write(&path, &buckets);
        assert_eq!(std::fs::metadata(&path).unwrap().len() % PAGE_BYTES as u64, 0);
        let reader = Reader::open(&RealDisk, &path).unwrap();
        let names: Vec<_> = reader.buckets().unwrap();
        assert_eq!(
            names,
            ["empty", "key", "meta"].map(|name| name.as_bytes().to_vec())
        );
        for (name, pairs) in &buckets {
            let mut seen = BTreeMap::new();
            let mut last: Option<Vec<u8>> = None;
            reader
                .scan(name.as_bytes(), &mut |key, value| {
                    assert!(last.as_deref().is_none_or(|last| last < key));
                    last = Some(key.to_vec());
                    seen.insert(key.to_vec(), value.to_vec());
                    Ok(())
                })
                .unwrap();
            assert!(&seen == pairs, "bucket {name}");
        }
        assert!(reader.scan(b"nosuch", &mut |_, _| panic!("no keys")).is_ok());
        let _: Arc<dyn Disk> = Arc::new(RealDisk);
    }

    #[test]
    fn a_damaged_file_is_refused_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let pairs = (0u32..300)
            .map(|number| (number.to_be_bytes().to_vec(), vec![1; 50]))
            .collect();
        write(&path, &BTreeMap::from([("key", pairs)]));
        let whole = std::fs::read(&path).unwrap();
        for place in (0..whole.len()).step_by(7) {
            let mut bytes = whole.clone();
            bytes[place] ^= 0xff;
            std::fs::write(&path, &bytes).unwrap();
            // Content is protected by the trailer's hash; here the reader must only end, without panic or endless loop.
            if let Ok(reader) = Reader::open(&RealDisk, &path) {
                let _ = reader.scan(b"key", &mut |_, _| Ok(()));
            }
        }
    }

    fn little_endian(bytes: &[u8]) -> usize {
        bytes
            .iter()
            .rev()
            .fold(0, |number, byte| number * 256 + usize::from(*byte))
    }

    /// The pairs under a page, by bbolt's layout alone. No element may reach past the page's overflow pages.
    fn pairs_under(file: &[u8], id: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let page = &file[id * 4096..];
        let page = &page[..4096 * (1 + little_endian(&page[12..16]))];
        assert_eq!(little_endian(&page[..8]), id);
        let mut pairs = Vec::new();
        for index in 0..little_endian(&page[10..12]) {
            let element = &page[16 + 16 * index..];
            let word = |number: usize| little_endian(&element[4 * number..][..4]);
            if page[8] == 1 {
                let below = pairs_under(file, little_endian(&element[8..16]));
                assert_eq!(below[0].0, element[word(0)..][..word(1)]);
                pairs.extend(below);
            } else {
                let (key, rest) = element[word(1)..].split_at(word(2));
                pairs.push((key.to_vec(), rest[..word(3)].to_vec()));
            }
        }
        pairs
    }

    #[test]
    fn values_of_any_size_and_entropy_follow_the_layout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        // Two values fill a page, and then one fills one, two and sixteen. The rest is the header, element and key.
        let boundaries = [
            0,
            2_020,
            PAGE_BYTES - 36,
            2 * PAGE_BYTES - 36,
            16 * PAGE_BYTES - 36,
        ];
        let keys = (0_u32..).map(|number| number.to_be_bytes().to_vec());
        let pairs: Vec<_> = keys.zip(keelson_testkit::sweep::bytes(&boundaries, 3)).collect();
        write(&path, &BTreeMap::from([("key", pairs.iter().cloned().collect())]));
        let file = std::fs::read(&path).unwrap();
        let buckets = pairs_under(&file, little_endian(&file[32..40]));
        assert!(pairs_under(&file, little_endian(&buckets[0].1[..8])) == pairs);
        let mut read = Vec::new();
        Reader::open(&RealDisk, &path)
            .unwrap()
            .scan(b"key", &mut |key, value| {
                read.push((key.to_vec(), value.to_vec()));
                Ok(())
            })
            .unwrap();
        assert!(read == pairs);
    }
}
