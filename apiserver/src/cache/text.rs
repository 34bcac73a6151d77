//! An object's JSON with its `managedFields` field sets interned.
//!
//! Objects from one controller have identical field sets, which are often half of their size.
//! For example, `A{..}B{..}C` is stored as `ABC` plus `(1, {..})` and `(2, {..})`. What follows the metadata can be compressed.

mod packed;

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::storage::codec;
use crate::wire::Rope;
use packed::{Dictionaries, Packed};

/// Shorter stretches are not worth a reference.
const SHARED_BYTES_MIN: usize = 64;

/// A text with shared stretches.
#[derive(Debug)]
pub struct Text {
    own: Bytes,
    shared: Box<[SharedRange]>,
    /// The end of the text, after `own`.
    tail: Option<Arc<Packed>>,
    length: usize,
}

#[derive(Debug)]
struct SharedRange {
    /// Where in `own` it belongs before.
    at: usize,
    bytes: Bytes,
}

impl Text {
    /// A text that shares nothing.
    pub fn whole(bytes: Bytes) -> Self {
        Self {
            length: bytes.len(),
            own: bytes,
            shared: Box::default(),
            tail: None,
        }
    }

    /// An object's JSON, whose metadata stand at `metadata`.
    pub fn of(json: Bytes, metadata: Range<usize>, stretches: &Interner) -> Self {
        let places: Vec<Range<usize>> = codec::owned_fields(&json, metadata)
            .into_iter()
            .filter(|place| place.len() >= SHARED_BYTES_MIN)
            .collect();
        if places.is_empty() {
            return Self::whole(json);
        }
        let saved: usize = places.iter().map(Range::len).sum();
        let mut own = Vec::with_capacity(json.len() - saved);
        let mut shared = Vec::with_capacity(places.len());
        let mut taken = 0;
        for place in places {
            own.extend_from_slice(&json[taken..place.start]);
            taken = place.end;
            shared.push(SharedRange {
                at: own.len(),
                bytes: stretches.of(&json[place]),
            });
        }
        own.extend_from_slice(&json[taken..]);
        Self {
            own: own.into(),
            shared: shared.into(),
            tail: None,
            length: json.len(),
        }
    }

    /// A copy without the `managedFields` of the metadata that start at `metadata`; `None` if there are none.
    pub(super) fn without_managed_fields(&self, metadata: usize) -> Option<Self> {
        // Every interned range is inside that member, whose brackets also match without them.
        let member = codec::whole_member(&self.own, metadata, "managedFields")?;
        let own = [&self.own[..member.start], &self.own[member.end..]].concat();
        Some(Self {
            length: own.len() + self.tail.as_deref().map_or(0, Packed::len),
            own: own.into(),
            shared: Box::default(),
            tail: self.tail.clone(),
        })
    }

    /// Compresses what follows the metadata, like other objects of the namespace with the same `generateName`.
    pub(super) fn compress(
        &mut self,
        metadata: Range<usize>,
        namespace: &str,
        name: &str,
        interner: &Interner,
    ) {
        assert!(self.tail.is_none(), "the text is compressed already");
        let (front, rest) = self.own.split_at(self.own.len() - (self.length - metadata.end));
        let prefix = codec::member(front, metadata.start, "generateName").map(|range| &front[range]);
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let (group, member) = (hasher.hash_one((namespace, prefix)), hasher.hash_one(name));
        if let Some(packed) = interner.dictionaries.pack(rest, group, member) {
            self.own = Bytes::copy_from_slice(front);
            self.tail = Some(Arc::new(packed));
        }
    }

    /// Compresses the spec that follows the metadata, which end at `metadata_end`. Revisions with equal specs share it.
    pub(super) fn compress_spec(&mut self, metadata_end: usize, interner: &Interner) {
        assert!(self.tail.is_none(), "the text is compressed already");
        let (front, rest) = self.own.split_at(self.own.len() - (self.length - metadata_end));
        let end = codec::member_after(rest, 0, "spec").map_or(rest.len(), |spec| spec.end);
        if let Some(packed) = Packed::alone(rest, end, |frame| interner.of(frame)) {
            self.own = Bytes::copy_from_slice(front);
            self.tail = Some(Arc::new(packed));
        }
    }

    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.tail.is_some()
    }

    /// The memory that it holds beside `successor`. A stretch that only other objects share is counted too.
    pub(super) fn held_bytes(&self, successor: Option<&Self>) -> usize {
        let mut kept: Vec<_> = successor
            .into_iter()
            .flat_map(Self::stretches)
            .map(|bytes| bytes.as_ptr())
            .collect();
        kept.sort_unstable();
        let alone = self
            .stretches()
            .filter(|bytes| kept.binary_search(&bytes.as_ptr()).is_err());
        self.own.len()
            + size_of_val(&*self.shared)
            + alone.map(Bytes::len).sum::<usize>()
            + self.tail.as_deref().map_or(0, Packed::held_bytes)
    }

    /// The text before the first interned or compressed part.
    pub fn front(&self) -> &[u8] {
        let end = self.shared.first().map_or(self.own.len(), |stretch| stretch.at);
        &self.own[..end]
    }

    /// The shared stretches, in the order they stand in the text.
    pub fn stretches(&self) -> impl Iterator<Item = &Bytes> {
        self.shared.iter().map(|stretch| &stretch.bytes)
    }

    /// A copy that has something else in the place of each shared stretch.
    pub fn with_stretches_as(&self, other: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.own.len() + self.shared.len() * other.len());
        let mut taken = 0;
        for stretch in &self.shared {
            out.extend_from_slice(&self.own[taken..stretch.at]);
            out.extend_from_slice(other);
            taken = stretch.at;
        }
        out.extend_from_slice(&self.own[taken..]);
        self.unpack(0..self.length, |tail| out.extend_from_slice(tail));
        out
    }

    /// Everything as one.
    pub fn joined(&self) -> Bytes {
        match self.shared.is_empty() && self.tail.is_none() {
            true => self.own.clone(),
            false => self.part(0..self.length).into(),
        }
    }

    /// A copy of a part.
    pub fn part(&self, range: Range<usize>) -> Vec<u8> {
        let mut out = Vec::with_capacity(range.len());
        self.each_piece(range.clone(), |piece, within| {
            out.extend_from_slice(&piece[within])
        });
        self.unpack(range, |tail| out.extend_from_slice(tail));
        out
    }

    /// Appends a part.
    pub fn write(&self, range: Range<usize>, out: &mut Rope) {
        self.each_piece(range.clone(), |piece, within| out.share(piece.slice(within)));
        self.unpack(range, |tail| out.put(tail));
    }

    /// Whether the bytes stand somewhere in one of the pieces; what spans two is not found.
    pub fn mentions(&self, wanted: &[u8]) -> bool {
        let mut found = false;
        self.each_piece(0..self.length, |piece, within| {
            found |= memchr::memmem::find(&piece[within], wanted).is_some();
        });
        self.unpack(0..self.length, |tail| {
            found |= memchr::memmem::find(tail, wanted).is_some()
        });
        found
    }

    /// Passes on the compressed bytes within a part of the text, if it has any.
    fn unpack(&self, range: Range<usize>, take: impl FnOnce(&[u8])) {
        let Some(tail) = &self.tail else { return };
        let start = self.length - tail.len();
        if range.end > start {
            take(&tail.unpack()[range.start.saturating_sub(start)..range.end - start]);
        }
    }

    /// The uncompressed pieces that a part of the text is made of.
    fn each_piece(&self, range: Range<usize>, mut take: impl FnMut(&Bytes, Range<usize>)) {
        // Where in the whole text the next piece starts.
        let mut place = 0;
        let mut piece = |bytes: &Bytes, within: Range<usize>| {
            let start = range.start.max(place);
            let end = range.end.min(place + within.len());
            if start < end {
                take(bytes, within.start + start - place..within.start + end - place);
            }
            place += within.len();
        };
        let mut taken = 0;
        for stretch in &self.shared {
            piece(&self.own, taken..stretch.at);
            piece(&stretch.bytes, 0..stretch.bytes.len());
            taken = stretch.at;
        }
        piece(&self.own, taken..self.own.len());
    }
}

/// The stretches and label sets that objects share; those that no text has any more are forgotten in time.
#[derive(Debug, Default)]
pub struct Interner {
    known: Mutex<Known>,
    dictionaries: Dictionaries,
}

#[derive(Debug, Default)]
struct Known {
    texts: HashSet<Bytes>,
    /// Times to be asked before forgotten ones are looked for again.
    inserts_until_sweep: usize,
}

/// Fewer stretches than this are not looked through for forgotten ones.
const SWEEP_MIN: usize = 1_024;

impl Interner {
    /// The one copy of this text.
    pub(super) fn of(&self, text: &[u8]) -> Bytes {
        let mut known = self.known.lock();
        match known.inserts_until_sweep.checked_sub(1) {
            Some(left) => known.inserts_until_sweep = left,
            None => {
                known.texts.retain(|text| !text.is_unique());
                // As often as there are texts to look through: asking costs no more the more there are.
                known.inserts_until_sweep = known.texts.len().max(SWEEP_MIN);
            }
        }
        if let Some(found) = known.texts.get(text) {
            return found.clone();
        }
        let made = Bytes::copy_from_slice(text);
        known.texts.insert(made.clone());
        made
    }

    /// Number of stretches that are held.
    pub fn len(&self) -> usize {
        self.known.lock().texts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[doc(hidden)]
pub use Interner as Stretches;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_share_a_compressed_spec() {
        let (interner, front) = (Interner::default(), r#"{"metadata":{}"#);
        let texts = [("a", 1), ("a", 2), ("b", 2)].map(|(letter, status)| {
            let json = format!(r#"{front},"spec":"{}","status":{status}}}"#, letter.repeat(1_000));
            let mut text = Text::whole(json.clone().into());
            text.compress_spec(front.len(), &interner);
            assert_eq!(text.joined(), json);
            text
        });
        assert!(texts.iter().all(Text::is_compressed));
        assert_eq!(interner.len(), 2);
    }

    fn fields(letter: &str) -> String {
        format!(r#"{{"f:metadata":{{"f:{}":{{}}}}}}"#, letter.repeat(80))
    }

    fn object(name: &str, owned: &[&str]) -> Bytes {
        let owned: Vec<String> = owned
            .iter()
            .map(|fields| format!(r#"{{"manager":"m","fieldsV1":{fields},"subresource":"status"}}"#))
            .collect();
        format!(
            r#"{{"kind":"A","metadata":{{"name":"{name}","managedFields":[{}]}},"spec":{{"a":"b"}}}}"#,
            owned.join(",")
        )
        .into()
    }

    fn text(json: &Bytes, stretches: &Interner) -> Text {
        let metadata = codec::member(json, 0, "metadata").unwrap();
        Text::of(json.clone(), metadata, stretches)
    }

    #[test]
    fn a_text_reads_as_it_was_and_shares_what_is_alike() {
        let stretches = Interner::default();
        let (a, b) = (fields("a"), fields("b"));
        let cases: &[(&[&str], usize)] = &[
            (&[], 0),
            (&[r#"{"f:x":{}}"#], 0),
            (&[&a], 1),
            (&[&a, "{}", &b, &a], 3),
        ];
        for (owned, shared) in cases {
            let json = object("x", owned);
            let text = text(&json, &stretches);
            assert_eq!(text.joined(), json);
            assert_eq!((text.len(), text.stretches().count()), (json.len(), *shared));
            let without = text.with_stretches_as(b"");
            assert_eq!(
                without.len() + text.stretches().map(Bytes::len).sum::<usize>(),
                json.len()
            );
            for range in [
                0..json.len(),
                0..1,
                20..200.min(json.len()),
                json.len() - 3..json.len(),
                5..5,
            ] {
                let mut rope = Rope::default();
                text.write(range.clone(), &mut rope);
                assert_eq!(rope.join(), json[range.clone()], "{range:?}");
                assert_eq!(text.part(range.clone()), json[range]);
            }
            assert!(
                json.starts_with(text.front())
                    && text.front().starts_with(br#"{"kind":"A","metadata":{"name":"x""#)
            );
        }
        assert_eq!(stretches.len(), 2, "a and b");
        let (one, other) = (
            text(&object("x", &[&a]), &stretches),
            text(&object("y", &[&a]), &stretches),
        );
        assert_eq!(
            one.stretches().next().unwrap().as_ptr(),
            other.stretches().next().unwrap().as_ptr(),
            "one copy"
        );
    }

    #[test]
    fn what_no_text_has_any_more_is_forgotten() {
        let stretches = Interner::default();
        let kept = text(&object("x", &[&fields("a")]), &stretches);
        for number in 0..4 * SWEEP_MIN {
            text(&object("x", &[&fields(&format!("b{number}"))]), &stretches);
            assert!(stretches.len() <= 2 * SWEEP_MIN + 1, "{}", stretches.len());
        }
        let again = text(&object("y", &[&fields("a")]), &stretches);
        assert_eq!(
            kept.stretches().next().unwrap().as_ptr(),
            again.stretches().next().unwrap().as_ptr(),
            "it is still in use"
        );
    }

    #[test]
    fn removes_managed_fields_in_any_position() {
        let member = format!(
            r#""managedFields":[{{"manager":"]","fieldsV1":{}}}]"#,
            fields("a")
        );
        for (metadata, expected) in [
            (r#""name":"x",@"#, r#""name":"x""#),
            (r#"@,"name":"x""#, r#""name":"x""#),
            (
                r#""labels":{"managedFields":"a"},@,"name":"x""#,
                r#""labels":{"managedFields":"a"},"name":"x""#,
            ),
            ("@", ""),
        ] {
            let object = |metadata: &str| format!(r#"{{"metadata":{{{metadata}}},"spec":{{{member}}}}}"#);
            let start = r#"{"metadata":"#.len();
            let json = Bytes::from(object(&metadata.replace('@', &member)));
            for text in [text(&json, &Interner::default()), Text::whole(json)] {
                let short = text.without_managed_fields(start).unwrap();
                assert_eq!(short.joined(), object(expected));
                assert!(short.without_managed_fields(start).is_none());
            }
        }
    }

    #[test]
    fn compressed_text_reads_like_the_plain_one() {
        let interner = Interner::default();
        for owned in [&[][..], &[&*fields("a"), &*fields("b")]] {
            let short = String::from_utf8(object("x", owned).into()).unwrap();
            let json =
                Bytes::from(short.replace(r#""a":"b""#, &format!(r#""a":"{}end""#, "long".repeat(500))));
            let metadata = codec::member(&json, 0, "metadata").unwrap();
            let (plain, mut packed) = (text(&json, &interner), text(&json, &interner));
            packed.compress(metadata.clone(), "n", "x", &interner);
            assert!(packed.own.len() <= metadata.end);
            assert_eq!((packed.len(), packed.joined()), (json.len(), json.clone()));
            assert_eq!(packed.with_stretches_as(b"0"), plain.with_stretches_as(b"0"));
            assert!(packed.mentions(b"longend") && !packed.mentions(b"short"));
            let [one, other] =
                [&packed, &plain].map(|text| text.without_managed_fields(metadata.start).unwrap());
            assert_eq!((one.len(), one.joined()), (other.len(), other.joined()));
            let places = [0, 9, metadata.end - 1, metadata.end, metadata.end + 1, json.len()];
            for (index, start) in places.into_iter().enumerate() {
                for end in &places[index..] {
                    let mut rope = Rope::default();
                    packed.write(start..*end, &mut rope);
                    assert_eq!(rope.join(), json[start..*end]);
                    assert_eq!(packed.part(start..*end), json[start..*end]);
                }
            }
        }
    }

    #[test]
    fn a_mention_is_found_in_every_piece() {
        let stretches = Interner::default();
        let text = text(&object("x", &[&fields("a"), &fields("b")]), &stretches);
        for wanted in ["\"name\":\"x\"", "aaaa", "bbbb", "\"spec\":{"] {
            assert!(text.mentions(wanted.as_bytes()), "{wanted}");
        }
        assert!(!text.mentions(b"cccc"));
    }
}
