//! Messages without some of their text, for those who have it already and share its bytes.
//!
//! Owned fields (`managedFields[].fieldsV1`) are JSON in protobuf too, often half of an object. A caller who keeps that text
//! puts `LEFT_OUT` in its place, which is neither read nor written, and says how long it is: all lengths in the message are
//! then of the whole one.
//!
//! Example: `{"fieldsV1": LEFT_OUT}` with a text of 300 bytes becomes tag and length of 300 bytes, and the place after them.

use std::ops::{Deref, DerefMut};

use serde_json::Value;

use super::{Error, message, wire};
use crate::types::TypeDef;

/// What stands in an object for a text that is left out of its message: a string that no owned fields are.
pub const LEFT_OUT: &str = "\0";

/// A message and where its missing texts belong.
#[derive(Debug)]
pub struct Sparse {
    pub message: Vec<u8>,
    /// Before which byte of `message` each text belongs, in order.
    pub places: Vec<usize>,
}

/// The message of an object whose left-out texts have these lengths, in the order they stand; `None` where it has not
/// as many places for them.
///
/// # Errors
/// As `encode_as`.
pub fn encode_sparse(object: &Value, def: &TypeDef, lengths: &[usize]) -> Result<Option<Sparse>, Error> {
    let mut out = Writer {
        lengths,
        is_sparse: true,
        ..Writer::default()
    };
    message::put(&mut out, object, def)?;
    let all = out.places.len() == lengths.len() && !out.unknown;
    Ok(all.then_some(Sparse {
        message: out.bytes,
        places: out.places,
    }))
}

/// Length of a message's first field with tag and length where it is the metadata; else 0. The message may be sparse.
pub fn metadata_len(message: &[u8]) -> usize {
    const METADATA: u64 = 1 << 3 | wire::BYTES as u64;
    let mut rest = message;
    match (wire::take_varint(&mut rest), wire::take_varint(&mut rest)) {
        (Ok(METADATA), Ok(length)) => {
            message.len() - rest.len() + usize::try_from(length).unwrap_or(usize::MAX)
        }
        _ => 0,
    }
}

/// A message that is being written, and the texts it goes without.
#[derive(Default)]
pub(super) struct Writer<'a> {
    bytes: Vec<u8>,
    /// Otherwise `LEFT_OUT` is a client's string like any other.
    is_sparse: bool,
    lengths: &'a [usize],
    places: Vec<usize>,
    /// Whether a text was left out of which no length was told.
    unknown: bool,
}

impl Writer<'_> {
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// A field of JSON.
    pub(super) fn put_json(&mut self, number: u32, value: &Value) {
        if !self.is_sparse || value.as_str() != Some(LEFT_OUT) {
            return wire::put_bytes(&mut self.bytes, number, &crate::json::to_vec_untyped(value));
        }
        let length = self.lengths.get(self.places.len());
        self.unknown |= length.is_none();
        wire::put_tag(&mut self.bytes, number, wire::BYTES);
        wire::put_varint(&mut self.bytes, length.map_or(0, |length| *length as u64));
        self.places.push(self.bytes.len());
    }

    /// Writes a nested message in place: what `write` appends gets its length put before it.
    pub(super) fn put_message<E>(
        &mut self,
        number: u32,
        write: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        wire::put_tag(&mut self.bytes, number, wire::BYTES);
        let (start, first) = (self.bytes.len(), self.places.len());
        write(self)?;
        let end = self.bytes.len();
        let without = self.lengths.get(first..self.places.len()).unwrap_or_default();
        wire::put_varint(
            &mut self.bytes,
            (end - start + without.iter().sum::<usize>()) as u64,
        );
        let size = self.bytes.len() - end;
        self.bytes[start..].rotate_right(size);
        self.places[first..].iter_mut().for_each(|place| *place += size);
        Ok(())
    }
}

impl Deref for Writer<'_> {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for Writer<'_> {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::encode_as;
    use crate::types;
    use serde_json::json;

    fn pod(owned: &[Value]) -> Value {
        let entry = |fields| json!({"manager": "m", "operation": "Update", "fieldsV1": fields});
        let entries: Vec<Value> = owned.iter().map(entry).collect();
        json!({"metadata": {"name": "p", "managedFields": entries}, "spec": {"nodeName": "n"}})
    }

    #[test]
    fn a_sparse_message_is_whole_once_its_texts_are_back() {
        let def = types::of("", "v1", "Pod").unwrap();
        let short = json!({"f:a": {}});
        for letters in [&[][..], &[20], &[125, 300], &[20_000, 1, 130]] {
            let texts: Vec<Value> = letters.iter().map(|count| "x".repeat(*count).into()).collect();
            let mut owned = vec![short.clone()];
            owned.extend_from_slice(&texts);
            let whole = encode_as(&pod(&owned), def).unwrap();
            let texts: Vec<Vec<u8>> = texts.iter().map(crate::json::to_vec_untyped).collect();
            let lengths: Vec<usize> = texts.iter().map(Vec::len).collect();
            owned[1..].fill(LEFT_OUT.into());
            let sparse = encode_sparse(&pod(&owned), def, &lengths).unwrap().unwrap();
            assert_eq!(metadata_len(&sparse.message), metadata_len(&whole));
            let mut message = sparse.message;
            for (place, text) in sparse.places.into_iter().zip(texts).rev() {
                message.splice(place..place, text);
            }
            assert_eq!(message, whole);
            assert_eq!(message[metadata_len(&message)] >> 3, 2, "the spec follows");
        }
        assert_eq!(metadata_len(&[]), 0);
        assert_eq!(metadata_len(&[2 << 3 | wire::BYTES, 0]), 0);
    }

    #[test]
    fn texts_and_places_must_be_as_many() {
        let def = types::of("", "v1", "Pod").unwrap();
        let one = pod(&[LEFT_OUT.into()]);
        assert!(encode_sparse(&one, def, &[7]).unwrap().is_some());
        assert!(encode_sparse(&one, def, &[]).unwrap().is_none());
        assert!(encode_sparse(&one, def, &[7, 7]).unwrap().is_none());
    }
}
