//! Protobuf framing around messages that are kept: lists and events are put together without holding their objects twice.

use bytes::Bytes;
use keelson_machinery::{Status, Value};
use keelson_schema::{long_numbers, protobuf, types};

use super::{beta, metadata};
use crate::cache::Entry;
use crate::cache::message::Message;
use crate::cache::text::Text;
use crate::registry::Served;
use crate::wire::Rope;
use crate::wire::negotiate::Shape;

/// A JSON object as framed protobuf.
pub fn framed(json: &[u8]) -> Result<Bytes, Status> {
    let value = long_numbers::parse(json).map_err(|error| Status::internal(error.to_string()))?;
    framed_value(&value)
}

/// An object as framed protobuf.
pub fn framed_value(value: &Value) -> Result<Bytes, Status> {
    protobuf::encode(value)
        .map(Bytes::from)
        .map_err(|error| Status::internal(error.to_string()))
}

/// An object's raw message, from what is kept of it or converted for this once.
pub enum Raw<'a> {
    Kept(&'a Message, &'a Text),
    Metadata(&'a Message, &'a Text),
    Converted(Vec<u8>),
}

impl<'a> Raw<'a> {
    /// The message of an object in the version of the request, or of its metadata.
    ///
    /// # Errors
    /// A stored value that protobuf cannot hold. The error names the object.
    pub fn of(served: &Served, entry: &'a Entry, shape: Shape) -> Result<Self, Status> {
        let made = match Self::make(served, entry, shape) {
            // The garbage collector and the namespace controller read only metadata, and must still see the object.
            Err(_) if shape == Shape::Metadata => metadata_of(entry).map(Self::Converted),
            made => made,
        };
        made.map_err(|status| {
            let (resource, key) = (served.group_resource(), &entry.key);
            let cause = status.details["causes"][0]["message"]
                .as_str()
                .unwrap_or(&status.message);
            Status::internal(format!("cannot encode {resource} {key:?} in protobuf: {cause}"))
        })
    }

    fn make(served: &Served, entry: &'a Entry, shape: Shape) -> Result<Self, Status> {
        // The message of a whole CRD is too large to keep for the sake of its metadata.
        if served.is_custom()
            || shape == Shape::Metadata && crate::registry::traits::is_outlined(&served.info)
        {
            return metadata_of(entry).map(Self::Converted);
        }
        match (&served.conversion, shape) {
            (_, Shape::Metadata) | (None, _) => {
                let kept = match entry.kept_message() {
                    Some(message) => Ok(message),
                    None => entry.keep_message(Message::of(&entry.text, &served.hub.def)?),
                };
                Ok(match kept {
                    Ok(message) => Self::part(message, &entry.text, shape),
                    Err(message) => Self::copied(&message, &entry.text, shape),
                })
            }
            (Some(conversion), _) => {
                let mut value = Value::clone(&entry.value());
                (conversion.from_hub)(&mut value);
                let raw = protobuf::encode_as(&value, &served.def);
                raw.map(Self::Converted)
                    .map_err(|error| Status::internal(error.to_string()))
            }
        }
    }

    fn part(message: &'a Message, text: &'a Text, shape: Shape) -> Self {
        match shape {
            Shape::Metadata => Self::Metadata(message, text),
            _ => Self::Kept(message, text),
        }
    }

    /// For a message that is not kept.
    fn copied(message: &Message, text: &Text, shape: Shape) -> Self {
        let mut out = Rope::default();
        Raw::part(message, text, shape).write(&mut out);
        Self::Converted(out.join().into())
    }

    /// The length of [`Self::of`]. A message that was made before is not made again for it.
    pub(super) fn length_of(served: &Served, entry: &'a Entry, shape: Shape) -> Result<usize, Status> {
        match entry.message_length() {
            Some(length) if shape == Shape::Whole && served.conversion.is_none() => Ok(length),
            _ => Ok(Self::of(served, entry, shape)?.length()),
        }
    }

    pub fn length(&self) -> usize {
        match self {
            Self::Kept(message, _) => message.length(),
            Self::Metadata(message, _) => message.metadata_length(),
            Self::Converted(raw) => raw.len(),
        }
    }

    pub fn write(&self, out: &mut Rope) {
        match self {
            Self::Kept(message, text) => message.write(text, out),
            Self::Metadata(message, text) => message.write_metadata(text, out),
            Self::Converted(raw) => out.put(raw),
        }
    }
}

/// The message of a custom resource's metadata: the whole has none that could be kept.
fn metadata_of(entry: &Entry) -> Result<Vec<u8>, Status> {
    let def = types::of("meta.k8s.io", "v1", "PartialObjectMetadata")
        .ok_or_else(|| Status::internal("PartialObjectMetadata has no definition"))?;
    let mut partial = Rope::default();
    metadata::write_partial(entry, &mut partial);
    let value: Value =
        serde_json::from_slice(&partial.join()).map_err(|error| Status::internal(error.to_string()))?;
    protobuf::encode_as(&value, def).map_err(|error| Status::internal(error.to_string()))
}

/// The envelope of a message: `k8s\0`, then a `runtime.Unknown`.
#[derive(Clone, Debug)]
pub struct Frame {
    type_meta: Vec<u8>,
}

/// The last two fields of a `runtime.Unknown`, which upstream writes empty.
const CLOSE: &[u8] = &[(3 << 3) | 2, 0, (4 << 3) | 2, 0];

impl Frame {
    pub fn new(api_version: &str, kind: &str) -> Self {
        let mut type_meta = Vec::new();
        put_field(&mut type_meta, 1, api_version.as_bytes());
        put_field(&mut type_meta, 2, kind.as_bytes());
        Self { type_meta }
    }

    /// The frame of a resource's objects in a shape.
    pub fn of(served: &Served, shape: Shape) -> Self {
        match shape {
            Shape::Metadata => Self::new("meta.k8s.io/v1", "PartialObjectMetadata"),
            _ => Self::new(&served.api_version, &served.gvk.kind),
        }
    }

    /// Bytes of a framed message of this length.
    fn len(&self, raw: usize) -> usize {
        protobuf::MAGIC.len() + field_len(self.type_meta.len()) + field_len(raw) + CLOSE.len()
    }

    /// Everything before the message.
    fn open(&self, raw: usize, out: &mut impl Out) {
        out.put(protobuf::MAGIC);
        put_field(out, 1, &self.type_meta);
        put_head(out, 2, raw);
    }

    /// A framed object.
    pub fn object(&self, raw: &Raw<'_>) -> Rope {
        let mut out = Rope::default();
        self.open(raw.length(), &mut out);
        raw.write(&mut out);
        out.put(CLOSE);
        out
    }

    /// Appends an event of a watch stream: its length, then `WatchEvent{type, object{raw}}`.
    pub fn event(&self, kind: &str, raw: &Raw<'_>, out: &mut Rope) {
        let framed = self.len(raw.length());
        let object = field_len(framed);
        let event = field_len(kind.len()) + field_len(object);
        out.put(&u32::try_from(event).unwrap_or(u32::MAX).to_be_bytes());
        put_field(out, 1, kind.as_bytes());
        put_head(out, 2, object);
        put_head(out, 1, framed);
        self.open(raw.length(), out);
        raw.write(out);
        out.put(CLOSE);
    }
}

/// A list around items that are appended one by one: field 1 is the `ListMeta`, field 2 each item. Only the
/// `PartialObjectMetadataList` of `v1beta1` has them the other way round.
pub struct List {
    frame: Frame,
    meta: Vec<u8>,
    meta_number: u8,
    /// Bytes of all items with their tags and lengths.
    items: usize,
}

impl List {
    pub fn new(api_version: &str, kind: &str, meta: &ListMeta) -> Self {
        Self {
            frame: Frame::new(api_version, kind),
            meta: meta.encode(),
            meta_number: 1,
            items: 0,
        }
    }

    /// A `PartialObjectMetadataList` of `v1beta1`, for [`Self::beta_item`].
    pub(super) fn beta(meta: &ListMeta) -> Self {
        Self {
            meta_number: 2,
            ..Self::new(beta::API_VERSION, "PartialObjectMetadataList", meta)
        }
    }

    pub(super) fn beta_item(raw: &Raw<'_>, out: &mut Rope) {
        put_head(out, 1, raw.length());
        raw.write(out);
    }

    /// Reckons with an item of this length.
    pub fn expect(&mut self, item: usize) {
        self.items += field_len(item);
    }

    /// Everything before the items, once all are reckoned with.
    pub fn head(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.meta.len() + 128);
        self.frame.open(field_len(self.meta.len()) + self.items, &mut out);
        put_field(&mut out, self.meta_number, &self.meta);
        out.into()
    }

    /// Appends an item.
    pub fn item(raw: &Raw<'_>, out: &mut Rope) {
        put_head(out, 2, raw.length());
        raw.write(out);
    }

    /// Everything after the items.
    pub fn foot() -> Bytes {
        Bytes::from_static(CLOSE)
    }
}

/// `meta.v1.ListMeta`.
#[derive(Clone, Debug, Default)]
pub struct ListMeta {
    pub resource_version: String,
    pub next: String,
    pub remaining: Option<i64>,
}

impl ListMeta {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_field(&mut out, 1, b"");
        put_field(&mut out, 2, self.resource_version.as_bytes());
        put_field(&mut out, 3, self.next.as_bytes());
        if let Some(remaining) = self.remaining {
            out.push(4 << 3);
            put_varint(&mut out, remaining.cast_unsigned());
        }
        out
    }
}

/// Where fields are written to.
trait Out {
    fn put(&mut self, bytes: &[u8]);
}

impl Out for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Out for Rope {
    fn put(&mut self, bytes: &[u8]) {
        Self::put(self, bytes);
    }
}

fn put_varint(out: &mut impl Out, mut value: u64) {
    let (mut bytes, mut length) = ([0; 10], 0);
    while value >= 0x80 {
        bytes[length] = (value as u8) | 0x80;
        length += 1;
        value >>= 7;
    }
    bytes[length] = value as u8;
    out.put(&bytes[..=length]);
}

/// Tag and length of a field of bytes.
fn put_head(out: &mut impl Out, number: u8, length: usize) {
    out.put(&[(number << 3) | 2]);
    put_varint(out, length as u64);
}

fn put_field(out: &mut impl Out, number: u8, bytes: &[u8]) {
    put_head(out, number, bytes.len());
    out.put(bytes);
}

fn field_len(length: usize) -> usize {
    let varint = (usize::BITS - length.leading_zeros()).max(1).div_ceil(7) as usize;
    1 + varint + length
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_list_is_what_the_encoder_of_whole_lists_makes() {
        let pods = json!({"kind": "PodList", "apiVersion": "v1", "metadata": {"resourceVersion": "12"}, "items": [
            {"metadata": {"name": "a"}}, {"metadata": {"name": "b".repeat(200)}}]});
        let meta = ListMeta {
            resource_version: "12".to_owned(),
            ..ListMeta::default()
        };
        let def = keelson_schema::types::of("", "v1", "Pod").unwrap();
        let raws: Vec<Raw<'_>> = pods["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|pod| Raw::Converted(protobuf::encode_as(pod, def).unwrap()))
            .collect();
        let mut list = List::new("v1", "PodList", &meta);
        raws.iter().for_each(|raw| list.expect(raw.length()));
        let mut out = Rope::from(list.head());
        raws.iter().for_each(|raw| List::item(raw, &mut out));
        out.share(List::foot());
        assert_eq!(out.join(), protobuf::encode(&pods).unwrap());
    }

    #[tokio::test]
    async fn objects_beyond_the_budget_are_encoded_alike_and_not_kept() {
        use crate::cache::Progress;
        use crate::cache::feed::Decode;
        let progress = Progress::start(crate::storage::Etcd::nowhere(), "/progress");
        let served = crate::registry::Registry::new(&progress)
            .find("", "v1", "pods")
            .unwrap();
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"},
            "spec": {"hostname": "x".repeat(1_000)}});
        let entry = || served.hub.entry("n/p", pod.to_string().as_bytes(), 1).unwrap();
        let encoded = |entry: &Entry, shape| {
            let mut out = Rope::default();
            Raw::of(&served, entry, shape).unwrap().write(&mut out);
            assert_eq!(Raw::length_of(&served, entry, shape), Ok(out.len()));
            out.join()
        };
        let (within, beyond, filler) = (entry(), entry(), entry());
        let expected = [Shape::Whole, Shape::Metadata].map(|shape| (shape, encoded(&within, shape)));
        assert!(within.kept_message().is_some());
        filler.fill_message_budget(Message::of(&filler.text, &served.hub.def).unwrap());
        for (shape, bytes) in &expected {
            assert_eq!(encoded(&beyond, *shape), bytes);
        }
        assert!(beyond.kept_message().is_none());
        drop(filler);
        assert_eq!(encoded(&beyond, Shape::Whole), expected[0].1);
        assert!(beyond.kept_message().is_some());
    }

    #[test]
    fn objects_and_events_are_framed_as_the_encoder_frames_them() {
        for size in [0, 3, 100, 127, 128, 20_000] {
            let bytes = vec![7; size];
            let raw = Raw::Converted(bytes.clone());
            let frame = Frame::new("v1", "Pod");
            let framed = protobuf::frame("v1", "Pod", &bytes);
            assert_eq!(frame.object(&raw).join(), framed, "{size}");
            let mut event = Rope::default();
            frame.event("ADDED", &raw, &mut event);
            assert_eq!(
                event.join(),
                protobuf::encode_watch_event("ADDED", &framed),
                "{size}"
            );
        }
    }
}
