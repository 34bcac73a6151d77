//! `PartialObjectMetadata`: the metadata cut out of the object's bytes.

use bytes::Bytes;

use crate::cache::Entry;
use crate::storage::codec::member;
use crate::wire::Rope;

const HEAD: &[u8] = br#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":"#;

/// The metadata's JSON within the object's.
pub fn of(object: &[u8]) -> &[u8] {
    member(object, 0, "metadata").map_or(b"{}", |range| &object[range])
}

/// The object's metadata as an object of its own.
pub fn partial(object: &[u8]) -> Bytes {
    [HEAD, of(object), b"}"].concat().into()
}

/// Appends a cached object's metadata as an object of its own.
pub fn write_partial(entry: &Entry, out: &mut Rope) {
    out.put(HEAD);
    entry.write_metadata(out);
    out.put(b"}");
}

/// Appends an item of a `PartialObjectMetadataList`.
pub fn write_item(entry: &Entry, out: &mut Rope) {
    write_partial(entry, out);
}
