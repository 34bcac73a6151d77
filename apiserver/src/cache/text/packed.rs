//! The part of an object's JSON that follows its metadata, compressed.
//!
//! Pods use LZ4, with a similar pod's text as the dictionary. Pods of one controller differ in a few names, addresses and
//! times, so little more than those is kept. Unrelated pods still have their field names and defaults in common.
//! CRDs are mostly prose and seldom read, so their specs use zstd, which is slower but also finds distant repetitions.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use lz4_flex::block;
use parking_lot::Mutex;
use zstd::bulk::Compressor;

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
    /// An LZ4 block, or the text that follows the zstd frame.
    own: Box<[u8]>,
    shared: Shared,
    length: usize,
}

#[derive(Debug)]
enum Shared {
    Dictionary(Arc<Dictionary>),
    Frame(Box<Bytes>),
}

/// A context takes a megabyte, which the C library would keep for each thread that has made one.
static COMPRESSOR: Mutex<Option<Compressor<'static>>> = Mutex::new(None);

fn is_gain(packed: usize, text: &[u8]) -> bool {
    packed < text.len() / 4 * 3
}

impl Packed {
    /// Compresses the first `end` bytes of a long text, without a dictionary. Texts that differ only after them can share
    /// the frame through `intern`. `None`: compression gains too little.
    pub(super) fn alone(text: &[u8], end: usize, intern: impl FnOnce(&[u8]) -> Bytes) -> Option<Self> {
        if end < PACKED_BYTES_MIN {
            return None;
        }
        let (front, rest) = text.split_at(end);
        let frame = COMPRESSOR.lock().get_or_insert_default().compress(front).ok()?;
        is_gain(frame.len(), front).then(|| Self {
            own: rest.into(),
            shared: Shared::Frame(Box::new(intern(&frame))),
            length: text.len(),
        })
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    /// Its own bytes, and its frame or its share of the dictionary.
    pub(super) fn held_bytes(&self) -> usize {
        let shared = match &self.shared {
            Shared::Dictionary(dictionary) => dictionary.0.len() / Arc::strong_count(dictionary),
            Shared::Frame(frame) => frame.len(),
        };
        size_of::<Self>() + self.own.len() + shared
    }

    pub(super) fn unpack(&self) -> Vec<u8> {
        let text = match &self.shared {
            Shared::Dictionary(dictionary) => {
                block::decompress_with_dict(&self.own, self.length, &dictionary.0).ok()
            }
            Shared::Frame(frame) => zstd::bulk::decompress(frame, self.length).ok().map(|mut text| {
                text.extend_from_slice(&self.own);
                text
            }),
        };
        text.expect("the block was compressed this way")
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
        let block = block::compress_with_dict(text, &dictionary.0);
        is_gain(block.len(), text).then(|| Packed {
            // Copied, because the allocator may not shrink a block in place.
            own: block[..].into(),
            shared: Shared::Dictionary(dictionary),
            length: text.len(),
        })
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
                assert!(one.own.len() < 100, "{}", one.own.len());
                packed.push(one);
            }
        }
        let users = |one: &Packed| match &one.shared {
            Shared::Dictionary(dictionary) => Arc::strong_count(dictionary),
            Shared::Frame(_) => 0,
        };
        assert_eq!([&packed[0], &packed[9], &unrelated].map(users), [9, 9, 1]);
    }

    #[test]
    fn long_text_stores_a_distant_repetition_once() {
        let text = noise(1, 100_000).repeat(3);
        let packed = Packed::alone(text.as_bytes(), text.len() - 7, Bytes::copy_from_slice).unwrap();
        assert_eq!(packed.unpack(), text.as_bytes());
        assert!(packed.held_bytes() < 100_000, "{}", packed.held_bytes());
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
