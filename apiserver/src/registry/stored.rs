//! Brings stored values to the form that is served: JSON of the cached version, with this release's defaults.
//!
//! Keelson's own JSON starts with its kind's head and has no trailing newline; it needs only defaulting. Anything else
//! (protobuf, another version, upstream's JSON) is converted and normalized too.

use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use keelson_machinery::Value;
use keelson_schema::{decode, json, protobuf};

use crate::registry::Hub;
use crate::registry::convert;
use crate::storage::codec::{self, CodecError};

/// Hashes of values that this process defaulted recently. It saves parsing them when they return through the watch.
static DEFAULTED: [AtomicU64; 4_096] = [const { AtomicU64::new(0) }; 4_096];

fn slot(value: &[u8]) -> (&'static AtomicU64, u64) {
    let mut hasher = DefaultHasher::new();
    hasher.write(value);
    let hash = hasher.finish();
    (&DEFAULTED[hash as usize % DEFAULTED.len()], hash)
}

pub(super) fn remember_defaulted(value: &[u8]) {
    let (slot, hash) = slot(value);
    slot.store(hash, Ordering::Relaxed);
}

pub(super) fn is_known_defaulted(value: &[u8]) -> bool {
    let (slot, hash) = slot(value);
    slot.load(Ordering::Relaxed) == hash
}

/// Adds the defaults that an earlier release may not have had. Types are not checked again: what was accepted stays readable.
pub(super) fn defaulted(stored: &[u8], hub: &Hub) -> Result<Bytes, CodecError> {
    // Usually no default is missing. Checking that does not need managedFields, which are half of the parsing.
    match codec::without_managed_fields(stored) {
        Some(short) if with_defaults(&short, hub)? == short => Ok(Bytes::copy_from_slice(stored)),
        _ => with_defaults(stored, hub),
    }
}

fn with_defaults(stored: &[u8], hub: &Hub) -> Result<Bytes, CodecError> {
    let mut value = parse(stored, hub)?;
    hub.kind.set_defaults(&mut value);
    decode::complete(&mut value, &hub.def);
    Ok(json::to_vec(&value, &hub.def).into())
}

/// Whether a Keelson server wrote the value.
pub fn is_own(stored: &[u8], head: &str) -> bool {
    stored.starts_with(head.as_bytes()) && stored.last() != Some(&b'\n')
}

/// The value as this server would have written it in the cached version.
///
/// # Errors
/// The value is encrypted or is not an object of the kind.
pub fn normal(stored: &[u8], hub: &Hub) -> Result<Bytes, CodecError> {
    if stored.starts_with(b"k8s:enc:") {
        return Err(CodecError::Encrypted);
    }
    let mut value = parse(stored, hub)?;
    if !hub.alike && value["apiVersion"] != hub.gvk.api_version() {
        // Only the conversion webhook can interpret this version.
        return Ok(json::to_vec(&value, &hub.def).into());
    }
    convert::from_stored(&mut value);
    decode::normalize(&mut value, &hub.def).map_err(CodecError::Shape)?;
    let Some(object) = value.as_object_mut() else {
        return Err(CodecError::Shape("not a JSON object".to_owned()));
    };
    object.insert("kind".to_owned(), hub.gvk.kind.as_ref().into());
    object.insert("apiVersion".to_owned(), hub.gvk.api_version().into());
    hub.kind.set_defaults(&mut value);
    Ok(json::to_vec(&value, &hub.def).into())
}

/// The object in the version it was stored in. A version without a definition has the cached one's fields.
fn parse(stored: &[u8], hub: &Hub) -> Result<Value, CodecError> {
    let shape = |why: String| CodecError::Shape(why);
    if !protobuf::is_framed(stored) {
        return serde_json::from_slice(stored).map_err(|error| shape(error.to_string()));
    }
    match protobuf::decode(stored) {
        Err(protobuf::Error::UnknownKind { .. }) => {
            let (_, raw) = protobuf::unframe(stored).map_err(|error| shape(error.to_string()))?;
            protobuf::decode_as(raw, &hub.def).map_err(|error| shape(error.to_string()))
        }
        decoded => decoded.map_err(|error| shape(error.to_string())),
    }
}
