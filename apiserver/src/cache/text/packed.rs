//! The part of a pod's JSON that follows its metadata, compressed with a similar pod's as the dictionary.
//!
//! Pods of one controller differ in a few names, addresses and times, so little more than those is kept. Unrelated pods
//! still have their field names and defaults in common.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use lz4_flex::block;
use parking_lot::Mutex;

/// Shorter text is not worth compressing.
const PACKED_BYTES_MIN: usize = 512;
/// Every compression hashes the whole dictionary.
const DICTIONARY_BYTES_MAX: usize = 16 * 1024;
/// Groups that are remembered. Forgetting them costs one more dictionary each.
const GROUPS_MAX: usize = 8_192;

#[derive(Debug)]
struct Dictionary(Box<[u8]>);

#[derive(Debug)]
pub(super) struct Packed {
    block: Box<[u8]>,
    dictionary: Arc<Dictionary>,
    length: usize,
}

impl Packed {
    /// For a text that is long enough to need no dictionary. `None`: compression gains too little.
    pub(super) fn alone(text: &[u8]) -> Option<Self> {
        if text.len() < PACKED_BYTES_MIN {
            return None;
        }
        Self::new(text, Arc::new(Dictionary(Box::default())))
    }

    fn new(text: &[u8], dictionary: Arc<Dictionary>) -> Option<Self> {
        let block = block::compress_with_dict(text, &dictionary.0);
        (block.len() < text.len() / 4 * 3).then(|| Self {
            // Copied, because the allocator may not shrink a block in place.
            block: block.as_slice().into(),
            dictionary,
            length: text.len(),
        })
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    /// Its own bytes, and its share of the dictionary's.
    pub(super) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.block.len() + self.dictionary.0.len() / Arc::strong_count(&self.dictionary)
    }

    pub(super) fn unpack(&self) -> Vec<u8> {
        block::decompress_with_dict(&self.block, self.length, &self.dictionary.0)
            .expect("the block was compressed with this dictionary")
    }
}

/// The dictionaries in use. Each is freed with the last text that was compressed with it.
#[derive(Debug, Default)]
pub(super) struct Dictionaries(Mutex<Groups>);

#[derive(Debug, Default)]
struct Groups {
    /// The first member, and from the second one on a dictionary.
    known: HashMap<u64, (u64, Weak<Dictionary>)>,
    /// For the first member of any group.
    fallback: Weak<Dictionary>,
}

impl Dictionaries {
    /// `group` is a hash that similar objects share, and `member` tells them apart. `None`: compression gains too little.
    pub(super) fn pack(&self, text: &[u8], group: u64, member: u64) -> Option<Packed> {
        if text.len() < PACKED_BYTES_MIN {
            return None;
        }
        let dictionary = self.choose(&text[..text.len().min(DICTIONARY_BYTES_MAX)], group, member);
        Packed::new(text, dictionary)
    }

    fn choose(&self, sample: &[u8], group: u64, member: u64) -> Arc<Dictionary> {
        let Groups { known, fallback } = &mut *self.0.lock();
        if known.len() >= GROUPS_MAX {
            known.clear();
        }
        let (first, own) = known.entry(group).or_insert((member, Weak::new()));
        let slot = match *first == member && own.strong_count() == 0 {
            true => fallback,
            false => own,
        };
        // A much longer text has parts that the dictionary lacks, such as the status of a running pod.
        let is_adequate = |dictionary: &Arc<Dictionary>| sample.len() <= dictionary.0.len() / 8 * 9;
        slot.upgrade().filter(is_adequate).unwrap_or_else(|| {
            let dictionary = Arc::new(Dictionary(sample.into()));
            *slot = Arc::downgrade(&dictionary);
            dictionary
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::distr::{Alphanumeric, SampleString};
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn noise(seed: u64, length: usize) -> String {
        Alphanumeric.sample_string(&mut StdRng::seed_from_u64(seed), length)
    }

    #[test]
    fn members_of_a_group_keep_only_their_differences() {
        let dictionaries = Dictionaries::default();
        let unrelated = dictionaries.pack(noise(1, 9_000).as_bytes(), 1, 0).unwrap();
        let text =
            |member: u64, status: &str| format!("{}{member}{}{status}", noise(2, 2_000), noise(3, 2_000));
        assert!(
            dictionaries.pack(text(0, "").as_bytes(), 2, 0).is_none(),
            "nothing in common with the fallback"
        );
        let mut packed = Vec::new();
        for status in ["", &noise(4, 2_000)] {
            for member in 1..10 {
                let text = text(member, status);
                let one = dictionaries.pack(text.as_bytes(), 2, member).unwrap();
                assert_eq!(one.unpack(), text.as_bytes());
                assert!(one.block.len() < 100, "{}", one.block.len());
                packed.push(one);
            }
        }
        assert_eq!(Arc::strong_count(&packed[0].dictionary), 9);
        assert_eq!(Arc::strong_count(&packed[9].dictionary), 9);
        assert_eq!(Arc::strong_count(&unrelated.dictionary), 1);
    }

    #[test]
    fn texts_of_any_size_round_trip() {
        let (dictionaries, mut rng) = (Dictionaries::default(), StdRng::seed_from_u64(1));
        let mut packed = Vec::new();
        for member in 0..300 {
            let size = 1 << rng.random_range(6..15);
            let words = (0..rng.random_range(1..20)).map(|_| noise(rng.random_range(0..4), size));
            let text: String = words.collect();
            packed.extend(
                dictionaries
                    .pack(text.as_bytes(), member % 7, member)
                    .map(|one| (one, text)),
            );
        }
        assert!(packed.len() > 100, "{}", packed.len());
        for (one, text) in packed {
            assert_eq!(one.unpack(), text.as_bytes());
        }
    }
}
