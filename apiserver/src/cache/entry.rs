//! Immutable object versions and change events. Table rows and other encodings are cached on first use, within a budget.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use keelson_machinery::{Status, Value};
use parking_lot::RwLock;

use super::budget::{self, Budget, Charged};
use super::fields::Fields;
use super::labels::Labels;
use super::text::{Interner, Text};
use crate::cache::message::Message;
use crate::cache::row::Row;
use crate::storage::codec;
use crate::wire::Rope;
use crate::wire::gzip::Blocks;

/// A version of an object.
#[derive(Debug)]
pub struct Entry {
    /// `ns/name`, or `name`.
    pub key: Box<str>,
    pub revision: i64,
    /// The whole object's JSON as served, resourceVersion included.
    pub text: Text,
    metadata: Range<u32>,
    labels: Labels,
    fields: Fields,
    /// The parsed object, of resources small and often read by the server itself.
    parsed: RwLock<Parsed>,
    row: OnceLock<Box<Charged<Row>>>,
    message: OnceLock<Box<Charged<Message>>>,
    /// The length of the message, also if it is not kept; 0 until it was made.
    message_length: AtomicU32,
    /// Holds `None` if there was no room.
    compressed: OnceLock<Option<Box<Charged<Blocks>>>>,
    /// Set once the cache holds a later version, or none.
    is_retired: AtomicBool,
    /// Set once [`Self::problem`] has found none.
    is_valid: AtomicBool,
    unreadable: Option<Box<Unreadable>>,
}

#[derive(Debug, Default)]
enum Parsed {
    #[default]
    NotKept,
    Wanted,
    Kept(Arc<Value>),
    /// Only the small part of a large object that the server reads often.
    Outline(Arc<Value>),
}

/// A smaller object is cheap enough to parse for each read.
const OUTLINED_BYTES_MIN: usize = 32 << 10;

/// Marks an entry that stands in for an object that exists but cannot be decrypted or decoded.
#[derive(Debug)]
pub struct Unreadable {
    pub message: String,
    /// The stored value, if decrypting it may succeed later.
    pub encrypted: Option<Bytes>,
}

impl Entry {
    /// `keep_parsed`: whether the parsed form is worth its memory; `stretches`: what its text shares with others.
    pub fn new(
        key: &str,
        revision: i64,
        served: codec::Served,
        fields: &[(impl AsRef<str>, String)],
        keep_parsed: bool,
        stretches: &Interner,
    ) -> Self {
        let labels = served.json.get(wide(&served.labels)).unwrap_or_default();
        Self {
            key: key.into(),
            revision,
            labels: Labels::new(labels, stretches),
            text: Text::of(served.json, wide(&served.metadata), stretches),
            metadata: served.metadata,
            fields: Fields::new(fields),
            parsed: RwLock::new(if keep_parsed {
                Parsed::Wanted
            } else {
                Parsed::NotKept
            }),
            row: OnceLock::new(),
            message: OnceLock::new(),
            message_length: AtomicU32::new(0),
            compressed: OnceLock::new(),
            is_retired: AtomicBool::new(false),
            is_valid: AtomicBool::new(false),
            unreadable: None,
        }
    }

    /// Compresses what follows the metadata. Each reader then decompresses it.
    pub(crate) fn compress(&mut self, interner: &Interner) {
        let (namespace, name) = self.key.split_once('/').unwrap_or(("", &self.key));
        self.text
            .compress(wide(&self.metadata), namespace, name, interner);
    }

    /// Keeps the outline of a large object parsed, and compresses its spec.
    pub(crate) fn keep_outline(&mut self, outline: Value, interner: &Interner) {
        *self.parsed.get_mut() = Parsed::Outline(Arc::new(outline));
        self.text.compress_spec(self.metadata.end as usize, interner);
    }

    /// `None` also for a version that only the history still needs.
    pub(crate) fn outline(&self) -> Option<Arc<Value>> {
        match &*self.parsed.read() {
            Parsed::Outline(outline) => Some(outline.clone()),
            _ => None,
        }
    }

    /// The outline that `make` gives. That of a large object is made only once.
    pub(crate) fn outline_or(&self, make: impl FnOnce() -> Value) -> Arc<Value> {
        if let Some(outline) = self.outline() {
            return outline;
        }
        let outline = Arc::new(make());
        if self.text.len() >= OUTLINED_BYTES_MIN {
            let mut parsed = self.parsed.write();
            if matches!(*parsed, Parsed::NotKept) {
                *parsed = Parsed::Outline(outline.clone());
            }
        }
        outline
    }

    /// Stands in for an unreadable object, so that reads fail instead of reporting it absent.
    pub fn placeholder(key: &str, revision: i64, why: Unreadable) -> Self {
        let empty = codec::Served {
            json: Bytes::new(),
            metadata: 0..0,
            labels: 0..0,
        };
        let no_fields: &[(&str, String)] = &[];
        Self {
            unreadable: Some(Box::new(why)),
            ..Self::new(key, revision, empty, no_fields, false, &Interner::default())
        }
    }

    pub fn unreadable(&self) -> Option<&Unreadable> {
        self.unreadable.as_deref()
    }

    /// Fails with 500 for a placeholder.
    pub fn check(&self) -> Result<(), Status> {
        self.unreadable()
            .map_or(Ok(()), |why| Err(Status::internal(&why.message)))
    }

    /// Why the object is unreadable, or what `check` finds in its JSON. A version that has passed is not checked again.
    pub(crate) fn problem(&self, check: impl FnOnce(&Self) -> Option<String>) -> Option<String> {
        if self.is_valid.load(Ordering::Relaxed) {
            return None;
        }
        let problem = self
            .unreadable()
            .map(|why| why.message.clone())
            .or_else(|| check(self));
        self.is_valid.store(problem.is_none(), Ordering::Relaxed);
        problem
    }

    /// The same object at the revision of its deletion; of an object without metadata, which has no revision, a copy.
    fn at(&self, revision: i64) -> Self {
        let json = self.json();
        let (json, metadata) = match codec::with_revision(&json, revision) {
            Some(served) => (served.json, served.metadata),
            None => (json, self.metadata.clone()),
        };
        Self {
            key: self.key.clone(),
            revision,
            text: Text::whole(json),
            metadata,
            labels: self.labels.clone(),
            fields: self.fields.clone(),
            parsed: RwLock::default(),
            row: OnceLock::new(),
            message: OnceLock::new(),
            message_length: AtomicU32::new(0),
            compressed: OnceLock::new(),
            is_retired: AtomicBool::new(false),
            is_valid: AtomicBool::new(false),
            unreadable: None,
        }
    }

    /// A copy for one response, without `managedFields` and selectable fields; `None` if it has no `managedFields`.
    pub(crate) fn without_managed_fields(&self) -> Option<Self> {
        let text = self.text.without_managed_fields(self.metadata.start as usize)?;
        let removed = u32::try_from(self.text.len() - text.len()).ok()?;
        Some(Self {
            key: self.key.clone(),
            revision: self.revision,
            text,
            metadata: self.metadata.start..self.metadata.end - removed,
            labels: self.labels.clone(),
            fields: Fields::default(),
            parsed: RwLock::default(),
            row: OnceLock::new(),
            message: OnceLock::new(),
            message_length: AtomicU32::new(0),
            compressed: OnceLock::new(),
            is_retired: AtomicBool::new(false),
            is_valid: AtomicBool::new(false),
            unreadable: None,
        })
    }

    pub fn namespace(&self) -> &str {
        self.key.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or(&*self.key, |(_, name)| name)
    }

    /// A selectable field; `None` reads as empty.
    pub fn field(&self, name: &str) -> Option<&str> {
        match name {
            "metadata.name" => return Some(self.name()),
            "metadata.namespace" => return Some(self.namespace()),
            _ => {}
        }
        self.fields.get(name)
    }

    /// The labels as a map, or null.
    pub fn labels(&self) -> Value {
        self.labels.to_value()
    }

    pub(super) fn label_set(&self) -> &Labels {
        &self.labels
    }

    /// The whole object's JSON; where the text shares stretches, a copy.
    pub fn json(&self) -> Bytes {
        self.text.joined()
    }

    /// Appends the object's JSON from a place on.
    pub fn write_json(&self, from: usize, out: &mut Rope) {
        self.text.write(from..self.text.len(), out);
    }

    /// Where the metadata end in the object's JSON.
    pub(crate) fn metadata_end(&self) -> usize {
        self.metadata.end as usize
    }

    /// Appends the metadata's JSON.
    pub fn write_metadata(&self, out: &mut Rope) {
        self.text.write(wide(&self.metadata), out);
    }

    /// The object parsed.
    pub fn value(&self) -> Arc<Value> {
        if let Parsed::Kept(value) = &*self.parsed.read() {
            return value.clone();
        }
        let value = Arc::new(serde_json::from_slice(&self.json()).unwrap_or(Value::Null));
        let mut parsed = self.parsed.write();
        match &*parsed {
            Parsed::Kept(first) => return first.clone(),
            Parsed::Wanted => *parsed = Parsed::Kept(value.clone()),
            Parsed::NotKept | Parsed::Outline(_) => {}
        }
        value
    }

    /// An object with at least these members. No others are parsed, unless the whole is kept parsed.
    pub(crate) fn members(&self, paths: &[(&str, &str)]) -> Arc<Value> {
        let is_kept = matches!(*self.parsed.read(), Parsed::Wanted | Parsed::Kept(_));
        match is_kept {
            true => self.value(),
            false => Arc::new(codec::picked(&self.json(), paths)),
        }
    }

    /// Frees the parsed form of a version that only the history still needs.
    pub(super) fn retire(&self) {
        *self.parsed.write() = Parsed::NotKept;
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Whether a later change of this object exists.
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// What `make` gives, which is called once for all readers. `None` if there is no room to keep it.
    pub(crate) fn compressed(&self, make: impl FnOnce() -> Blocks) -> Option<&Blocks> {
        let kept = self.compressed.get_or_init(|| {
            let blocks = make();
            let heap = blocks.heap_bytes();
            budget::COMPRESSED.admit(blocks, heap).ok()
        });
        kept.as_ref().map(|kept| &kept.value)
    }

    /// The memory of a retired version beside its successor's. Messages and rows have their own budgets.
    fn held_bytes(&self, successor: Option<&Self>) -> usize {
        let labels = match successor.is_some_and(|next| next.labels == self.labels) {
            true => 0,
            false => self.labels.heap_bytes(),
        };
        let encrypted = self.unreadable().and_then(|why| why.encrypted.as_ref());
        size_of::<Self>()
            + self.key.len()
            + self.text.held_bytes(successor.map(|next| &next.text))
            + self.fields.heap_bytes()
            + labels
            + encrypted.map_or(0, Bytes::len)
    }

    /// The object's table row, if it was made.
    pub fn row(&self) -> Option<&Row> {
        self.row.get().map(|row| &row.value)
    }

    /// Keeps the object's table row for later readers, if there is room.
    pub fn keep_row(&self, row: Row) {
        let heap = row.heap_bytes();
        if let Ok(row) = budget::ROWS.admit(row, heap) {
            // A row that another reader kept meanwhile is the same.
            let _ = self.row.set(row);
        }
    }

    /// The object's protobuf message, made once and kept even beyond the budget.
    ///
    /// # Errors
    /// The error of `make`; nothing is cached.
    pub fn message(&self, make: impl FnOnce(&Self) -> Result<Message, Status>) -> Result<&Message, Status> {
        if let Some(kept) = self.kept_message() {
            return Ok(kept);
        }
        let made = make(self)?;
        let heap = made.heap_bytes();
        Ok(&self
            .message
            .get_or_init(|| self.message_budget().force(made, heap))
            .value)
    }

    pub(crate) fn kept_message(&self) -> Option<&Message> {
        self.message.get().map(|kept| &kept.value)
    }

    /// Keeps the object's message for later readers, or returns it if there is no room.
    pub(crate) fn keep_message(&self, message: Message) -> Result<&Message, Message> {
        let (length, heap) = (u32::try_from(message.length()).unwrap_or(0), message.heap_bytes());
        self.message_length.store(length, Ordering::Relaxed);
        let charged = self.message_budget().admit(message, heap)?;
        Ok(&self.message.get_or_init(|| charged).value)
    }

    /// The length of the object's message, if it was ever made.
    pub(crate) fn message_length(&self) -> Option<usize> {
        Some(self.message_length.load(Ordering::Relaxed) as usize).filter(|length| *length > 0)
    }

    /// Takes the whole budget until this entry is dropped.
    #[cfg(test)]
    pub(crate) fn fill_message_budget(&self, message: Message) {
        let charged = self
            .message_budget()
            .force(message, crate::limits::POD_MESSAGE_BYTES_MAX);
        self.message.set(charged).unwrap();
    }

    fn message_budget(&self) -> &'static Budget {
        // CRDs are compressed too, but have no namespace.
        match self.text.is_compressed() && !self.namespace().is_empty() {
            true => &budget::POD_MESSAGES,
            false => &budget::MESSAGES,
        }
    }
}

fn wide(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}

/// A change of one object.
#[derive(Debug)]
pub struct Event {
    pub revision: i64,
    pub old: Option<Arc<Entry>>,
    pub new: Option<Arc<Entry>>,
    /// The removed object, at the revision of this event.
    gone: OnceLock<Arc<Entry>>,
    frames: [OnceLock<Bytes>; FRAME_KINDS],
    summary: OnceLock<Arc<Event>>,
    /// The same change, for the frames without `managedFields`.
    twin: OnceLock<Arc<Event>>,
    relevant: OnceLock<bool>,
}

/// Whether the difference between an old and a new state matters to filtered watches. A resource has only one such
/// rule.
pub(crate) type Relevance = fn(&Entry, &Entry) -> bool;

/// Encodings worth keeping per event: they are the same for every watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    Json,
    Protobuf,
    MetadataJson,
    MetadataProtobuf,
}

const FRAME_KINDS: usize = 4;

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
}

impl EventType {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

impl Event {
    /// A change from one state to another; one of them may be none.
    pub fn new(revision: i64, old: Option<Arc<Entry>>, new: Option<Arc<Entry>>) -> Self {
        Self {
            revision,
            old,
            new,
            gone: OnceLock::new(),
            frames: Default::default(),
            summary: OnceLock::new(),
            twin: OnceLock::new(),
            relevant: OnceLock::new(),
        }
    }

    /// The same change with a frame cache of its own.
    pub(super) fn for_watchers(&self) -> Arc<Self> {
        Arc::new(Self {
            relevant: self.relevant.clone(),
            ..Self::new(self.revision, self.old.clone(), self.new.clone())
        })
    }

    /// Decided once for all watchers. Creations, deletions and unreadable states are always relevant.
    pub(super) fn is_relevant(&self, rule: Relevance) -> bool {
        *self.relevant.get_or_init(|| match (&self.old, &self.new) {
            (Some(old), Some(new)) if self.check().is_ok() => rule(old, new),
            _ => true,
        })
    }

    /// `None` until [`Self::is_relevant`] has decided.
    pub(super) fn known_relevance(&self) -> Option<bool> {
        self.relevant.get().copied()
    }

    /// The same change with a second frame cache, shared by the watchers that drop `managedFields`.
    pub(crate) fn twin(&self) -> &Self {
        self.twin.get_or_init(|| self.for_watchers())
    }

    /// The same change between reduced objects, made once for all watchers.
    pub(crate) fn summary(&self, reduce: fn(&Entry) -> Arc<Entry>) -> Arc<Self> {
        let make = || {
            Self::new(
                self.revision,
                self.old.as_deref().map(reduce),
                self.new.as_deref().map(reduce),
            )
        };
        self.summary.get_or_init(|| Arc::new(make())).clone()
    }

    /// Fails if either state is unreadable.
    pub fn check(&self) -> Result<(), Status> {
        self.old
            .iter()
            .chain(&self.new)
            .try_for_each(|entry| entry.check())
    }

    /// The change as it happened, before any selection.
    pub fn natural_type(&self) -> EventType {
        match (&self.old, &self.new) {
            (None, _) => EventType::Added,
            (Some(_), Some(_)) => EventType::Modified,
            (Some(_), None) => EventType::Deleted,
        }
    }

    /// The object a watcher of this type is shown; `None` of a change from nothing to nothing.
    pub fn object(&self, kind: EventType) -> Option<&Arc<Entry>> {
        match (kind, &self.old, &self.new) {
            (EventType::Deleted, Some(old), _) => {
                Some(self.gone.get_or_init(|| Arc::new(old.at(self.revision))))
            }
            (_, _, Some(new)) => Some(new),
            (_, old, None) => old.as_ref(),
        }
    }

    /// The encoded frame. Only that of the event's natural type is cached.
    ///
    /// # Errors
    /// The error of `make`; nothing is cached.
    pub fn frame(
        &self,
        kind: FrameKind,
        event: EventType,
        make: impl FnOnce() -> Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        if event != self.natural_type() {
            return make();
        }
        let slot = &self.frames[kind as usize];
        if let Some(kept) = slot.get() {
            return Ok(kept.clone());
        }
        let made = make()?;
        Ok(slot.get_or_init(|| made).clone())
    }

    /// The memory that a history holds for the event. The new state is either current or counted with a later event.
    pub(super) fn held_bytes(&self) -> usize {
        let old = self.old.as_ref();
        size_of::<Self>() + old.map_or(0, |old| old.held_bytes(self.new.as_deref()))
    }

    /// The size of the objects that the event references.
    pub fn weight(&self) -> usize {
        let weigh = |entry: &Option<Arc<Entry>>| entry.as_ref().map_or(0, |entry| entry.text.len());
        weigh(&self.old) + weigh(&self.new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(json: &str, revision: i64) -> Arc<Entry> {
        let served = codec::with_revision(json.as_bytes(), revision).unwrap();
        Arc::new(Entry::new(
            "a/b",
            revision,
            served,
            &[("spec.x", "1".to_owned())],
            false,
            &Interner::default(),
        ))
    }

    #[test]
    fn what_was_deleted_is_shown_at_the_revision_of_its_deletion() {
        let event = Event::new(9, Some(entry(r#"{"metadata":{"name":"b"}}"#, 7)), None);
        let gone = event.object(EventType::Deleted).unwrap();
        assert_eq!(
            gone.json(),
            &br#"{"metadata":{"name":"b","resourceVersion":"9"}}"#[..]
        );
        let mut metadata = Rope::default();
        gone.write_metadata(&mut metadata);
        assert_eq!(metadata.join(), &br#"{"name":"b","resourceVersion":"9"}"#[..]);
        assert_eq!(gone.field("spec.x"), Some("1"));
        assert!(
            Arc::ptr_eq(gone, event.object(EventType::Deleted).unwrap()),
            "made once"
        );
    }

    #[test]
    fn a_frame_is_made_once_for_all_watchers() {
        let event = Event::new(7, None, Some(entry(r#"{"metadata":{}}"#, 7)));
        let make = || Ok(Bytes::from(vec![1, 2, 3]));
        let first = event.frame(FrameKind::Json, EventType::Added, make).unwrap();
        let never = || panic!("the frame was made again");
        let second = event.frame(FrameKind::Json, EventType::Added, never).unwrap();
        assert_eq!(first.as_ptr(), second.as_ptr(), "the same bytes");
        let other = event.frame(FrameKind::Json, EventType::Deleted, make).unwrap();
        assert_ne!(first.as_ptr(), other.as_ptr());
    }

    #[test]
    fn only_a_large_object_keeps_its_outline() {
        for (bytes, second) in [(1, 2), (OUTLINED_BYTES_MIN, 1)] {
            let data = "x".repeat(bytes);
            let entry = entry(&format!(r#"{{"metadata":{{"name":"b"}},"data":"{data}"}}"#), 1);
            assert_eq!(*entry.outline_or(|| 1.into()), 1);
            assert_eq!(*entry.outline_or(|| 2.into()), second);
            entry.retire();
            assert_eq!(entry.outline(), None);
        }
    }
}
