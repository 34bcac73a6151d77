//! An object's raw protobuf message, kept beside its JSON without keeping twice what both spell alike.
//!
//! Owned fields (`managedFields`) are JSON in protobuf too, often more than half of an object: the stretches that the
//! object's text shares with others are shared by its message too.
//!
//! Example: a message `AB{...}C` whose `{...}` is the text's first stretch is kept as `ABC` and the place 2.

use bytes::Bytes;
use keelson_machinery::{Status, Value};
use keelson_schema::long_numbers;
use keelson_schema::protobuf::{self, Sparse};
use keelson_schema::types::TypeDef;

use crate::cache::text::Text;
use crate::wire::Rope;

/// A message, to be written with the text of the JSON it was made from.
#[derive(Debug)]
pub struct Message {
    own: Bytes,
    /// Where in `own` the text's stretches belong, each before this byte.
    shared: Box<[usize]>,
    length: usize,
    /// Bytes of `own` and of the whole that are field 1, the metadata, with its tag.
    metadata: (usize, usize),
}

impl Message {
    /// The message of the object that `text` spells. What the text shares is neither read nor written anew.
    ///
    /// # Errors
    /// A kind without protobuf form, or JSON that does not fit its kind.
    pub fn of(text: &Text, def: &TypeDef) -> Result<Self, Status> {
        // As JSON spells it.
        const LEFT_OUT: &[u8] = br#""\u0000""#;
        let lengths: Vec<usize> = text.stretches().map(Bytes::len).collect();
        let sparse = protobuf::encode_sparse(&parse(&text.with_stretches_as(LEFT_OUT))?, def, &lengths);
        match sparse.map_err(misfit)? {
            Some(sparse) => Ok(Self::new(sparse, lengths.iter().sum())),
            // An object with a text like the sign for what is left out.
            None => {
                let message = protobuf::encode_as(&parse(&text.joined())?, def).map_err(misfit)?;
                let places = Vec::new();
                Ok(Self::new(Sparse { message, places }, 0))
            }
        }
    }

    fn new(sparse: Sparse, shared: usize) -> Self {
        let mut own = sparse.message;
        // What was reserved too much would stay with it.
        own.shrink_to_fit();
        // Everything that is shared is metadata.
        let metadata = protobuf::metadata_len(&own);
        Self {
            length: own.len() + shared,
            metadata: (metadata.saturating_sub(shared), metadata),
            own: own.into(),
            shared: sparse.places.into(),
        }
    }

    /// Bytes of the whole message.
    pub fn length(&self) -> usize {
        self.length
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.own.len() + size_of_val(&*self.shared)
    }

    /// Appends the whole message.
    pub fn write(&self, text: &Text, out: &mut Rope) {
        self.write_until(self.own.len(), text, out);
    }

    /// Bytes of the message of the object's `PartialObjectMetadata`.
    pub fn metadata_length(&self) -> usize {
        self.metadata.1
    }

    /// Appends the message of the object's `PartialObjectMetadata`: its field 1 is the object's own.
    pub fn write_metadata(&self, text: &Text, out: &mut Rope) {
        self.write_until(self.metadata.0, text, out);
    }

    fn write_until(&self, end: usize, text: &Text, out: &mut Rope) {
        let mut written = 0;
        for (at, stretch) in self.shared.iter().zip(text.stretches()) {
            out.share(self.own.slice(written..*at));
            written = *at;
            out.share(stretch.clone());
        }
        out.share(self.own.slice(written..end));
    }
}

fn parse(json: &[u8]) -> Result<Value, Status> {
    long_numbers::parse(json).map_err(|error| Status::internal(error.to_string()))
}

fn misfit(error: protobuf::Error) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::text::Interner;
    use keelson_schema::{json, types};
    use memchr::memmem;
    use serde_json::json;

    fn pod(owned: &[Value]) -> Value {
        let entries: Vec<Value> = owned
            .iter()
            .map(|fields| {
                json!({"manager": "m", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1",
                    "fieldsV1": fields})
            })
            .collect();
        json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p", "managedFields": entries},
            "spec": {"containers": [{"name": "c", "image": "i"}]}})
    }

    fn check(pod: &Value, shared: usize) {
        let def = types::of("", "v1", "Pod").unwrap();
        let json = Bytes::from(json::to_vec(pod, def));
        let metadata = crate::storage::codec::member(&json, 0, "metadata").unwrap();
        let text = Text::of(json, metadata, &Interner::default());
        let message = Message::of(&text, def).unwrap();
        let whole = protobuf::encode_as(pod, def).unwrap();
        let mut out = Rope::default();
        message.write(&text, &mut out);
        assert_eq!(out.join(), whole);
        assert_eq!(message.length(), whole.len());
        assert_eq!(message.shared.len(), shared);
        let partial = json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1",
            "metadata": pod["metadata"]});
        let partial_def = types::of("meta.k8s.io", "v1", "PartialObjectMetadata").unwrap();
        let whole = protobuf::encode_as(&partial, partial_def).unwrap();
        let mut out = Rope::default();
        message.write_metadata(&text, &mut out);
        assert_eq!(out.join(), whole);
        assert_eq!(message.metadata_length(), whole.len());
    }

    #[test]
    fn owned_fields_are_shared_with_the_text_and_the_message_is_whole() {
        let long =
            |letter: &str| json!({"f:metadata": {"f:labels": {format!("f:{}", letter.repeat(90)): {}}}});
        check(&pod(&[]), 0);
        check(&pod(&[json!({"f:spec": {}})]), 0);
        check(&pod(&[long("a")]), 1);
        // Equal stretches are told apart by their order.
        check(&pod(&[long("a"), json!({"f:x": {}}), long("a"), long("b")]), 3);
    }

    #[test]
    fn text_that_json_escapes_is_written_as_it_is_there() {
        let odd = json!({"f:metadata": {"f:annotations": {format!("f:{}<&>", "é".repeat(40)): {}}}});
        check(&pod(&[odd]), 1);
    }

    #[test]
    fn what_looks_like_left_out_text_is_written_as_it_is() {
        let long = json!({"f:metadata": {"f:labels": {format!("f:{}", "a".repeat(90)): {}}}});
        check(&pod(&[protobuf::LEFT_OUT.into(), long]), 0);
    }

    #[test]
    fn every_stored_kind_has_its_metadata_in_field_1() {
        for info in keelson_schema::resources::all() {
            if info.storage_prefix.is_empty() {
                continue;
            }
            let def = types::of_kind(&info.group_version_kind()).unwrap();
            let mut value = json!({"metadata": {"name": "x"}});
            value["kind"] = info.group_version_kind().kind.as_ref().into();
            let raw = protobuf::encode_as(&value, def).unwrap();
            let metadata = protobuf::metadata_len(&raw);
            assert!(memmem::find(&raw[..metadata], b"x").is_some(), "{}", def.name);
        }
    }
}
