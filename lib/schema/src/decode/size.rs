//! Limits how many objects a built-in object in a request may contain.
//!
//! Two bytes of a body, such as `{}` in a list of containers, become a kilobyte once they are decoded and defaulted. The limit
//! on bytes therefore does not bound the memory. JSON and protobuf are counted before they are decoded.
//!
//! Every object counts, except the empty ones of `managedFields`. So does a null item, which stands for an object's zero value.

use keelson_machinery::Status;
use serde_json::{Map, Value};

use crate::protobuf;
use crate::types::TypeDef;

/// Upstream has no such limit. A pod with this many objects is about as large as the store's limit.
const OBJECTS_MAX: usize = 100_000;
/// What an update may add to a stored object that is near or beyond the limit.
const GROWTH_MAX: usize = 1_000;
/// Each key of a field set has one of these. An empty object under such a key is no struct, and so gets no defaults.
const NO_FIELD_HAS: [u8; 2] = *b":.";

/// The request's object has too many objects in it.
#[derive(Debug, thiserror::Error)]
#[error("the object contains more than {OBJECTS_MAX} objects")]
pub(super) struct TooMany;

impl From<TooMany> for Status {
    fn from(error: TooMany) -> Self {
        let message = format!("Request entity too large: {error}");
        Self::new(413, "RequestEntityTooLarge", message, Value::Null)
    }
}

/// A `stored` version can always be updated.
pub(super) fn check(count: usize, def: &TypeDef, stored: Option<&Value>) -> Result<(), TooMany> {
    let fits =
        count <= OBJECTS_MAX || def.custom.is_some() || count - GROWTH_MAX <= stored.map_or(0, in_value);
    fits.then_some(()).ok_or(TooMany)
}

/// Checks a body in JSON or protobuf without decoding it.
///
/// # Errors
/// 413 if it has more objects than a new built-in object may have.
pub fn check_object_count(bytes: &[u8]) -> Result<(), Status> {
    let count = match protobuf::unframe(bytes) {
        Ok((kind, raw)) => crate::types::of_kind(&kind).map_or(0, |def| in_message(raw, def)),
        Err(_) => in_json(bytes),
    };
    (count <= OBJECTS_MAX).then_some(()).ok_or_else(|| TooMany.into())
}

/// Whether `bytes` are too few to pass the limit, which spares ordinary requests the count.
fn is_short(bytes: &[u8]) -> bool {
    bytes.len() <= 2 * OBJECTS_MAX
}

/// 0 for a short message.
pub(super) fn in_message(message: &[u8], def: &TypeDef) -> usize {
    match is_short(message) {
        true => 0,
        false => protobuf::count_objects(message, def),
    }
}

/// 0 for a short text.
pub(super) fn in_json(text: &[u8]) -> usize {
    if is_short(text) { 0 } else { count_objects(text) }
}

/// The objects in JSON text, which need not be valid.
pub(crate) fn count_objects(text: &[u8]) -> usize {
    let (mut count, mut last, mut is_free_key) = (0, b' ', false);
    let mut bytes = text
        .iter()
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace())
        .peekable();
    while let Some(byte) = bytes.next() {
        count += usize::from(match byte {
            b'{' => !(last == b':' && is_free_key && bytes.peek() == Some(&b'}')),
            // Within an object, a comma is followed by a key.
            b'n' => matches!(last, b'[' | b','),
            _ => false,
        });
        last = byte;
        if byte == b'"' {
            is_free_key = false;
            while let Some(byte) = bytes.next().filter(|byte| *byte != b'"') {
                is_free_key |= NO_FIELD_HAS.contains(&byte);
                bytes.next_if(|_| byte == b'\\');
            }
        }
    }
    count
}

pub(super) fn in_value(value: &Value) -> usize {
    let is_free = |key: &str, member: &Value| {
        member.as_object().is_some_and(Map::is_empty) && key.bytes().any(|byte| NO_FIELD_HAS.contains(&byte))
    };
    match value {
        Value::Object(map) => {
            let counted = map.iter().filter(|(key, member)| !is_free(key, member));
            1 + counted.map(|(_, member)| in_value(member)).sum::<usize>()
        }
        Value::Array(items) => items
            .iter()
            .map(|item| usize::from(item.is_null()) + in_value(item))
            .sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::decode::{self, BodyError, Encoding, Strictness};
    use crate::types;

    /// With itself and its spec, it has two more objects than rules.
    fn policy(rules: usize) -> Value {
        let spec = json!({"ingress": vec![json!({}); rules]});
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec})
    }

    fn def() -> &'static TypeDef {
        types::of("networking.k8s.io", "v1", "NetworkPolicy").unwrap()
    }

    #[test]
    fn text_and_value_have_the_same_count() {
        for (text, count) in [
            ("{}", 1),
            (r#"{"f:a": {}, ".": { }, "f:b": {"k:c": {}}, "d.": [{}]}"#, 3),
            (r#"{"a": { }, "b": null, "c": [1, "{", [ ]]}"#, 2),
            (r#"{"a": [ {}, null, {"b": {"c": 1}}, [{}]]}"#, 6),
            (r#"{"a\"[{\\": {"b": "\\"}, "c": ",{,n"}"#, 2),
        ] {
            assert_eq!(count_objects(text.as_bytes()), count, "{text}");
            assert_eq!(in_value(&serde_json::from_str(text).unwrap()), count, "{text}");
        }
    }

    #[test]
    fn every_encoding_has_the_limit_unless_the_objects_are_stored() {
        let (within, beyond) = (policy(OBJECTS_MAX - 10), policy(OBJECTS_MAX));
        for encoding in [Encoding::Json, Encoding::Yaml, Encoding::Protobuf] {
            let decode = |object: &Value, stored| {
                let bytes = match encoding {
                    Encoding::Protobuf => protobuf::encode(object).unwrap(),
                    _ => object.to_string().into_bytes(),
                };
                assert_eq!(check_object_count(&bytes).is_err(), *object == beyond);
                decode::body(&bytes, encoding, def(), Strictness::Ignore, stored).map(drop)
            };
            assert!(decode(&within, None).is_ok(), "{encoding:?}");
            assert!(decode(&beyond, Some(&beyond)).is_ok(), "{encoding:?}");
            let Err(BodyError::Misfit(refusal)) = decode(&beyond, None) else {
                panic!("{encoding:?} has no limit");
            };
            assert_eq!(refusal.code, 413);
            assert!(refusal.message.ends_with("more than 100000 objects"), "{refusal}");
        }
    }

    #[test]
    fn patched_object_has_the_limit() {
        let fits = |old, new| decode::fit_update(&mut policy(new), Some(&policy(old)), def()).is_ok();
        assert!(fits(0, OBJECTS_MAX - 2) && !fits(0, OBJECTS_MAX));
        assert!(fits(OBJECTS_MAX, OBJECTS_MAX + GROWTH_MAX));
        assert!(!fits(OBJECTS_MAX, OBJECTS_MAX + GROWTH_MAX + 1));
    }

    #[test]
    fn json_within_protobuf_counts() {
        let data = vec![json!({"a": 1}); OBJECTS_MAX];
        let revision = json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "data": {"a": data}});
        assert!(check_object_count(&protobuf::encode(&revision).unwrap()).is_err());
    }

    #[test]
    fn empty_members_count() {
        let volumes = vec![json!({"nfs": {}, "rbd": {}, "secret": {}}); OBJECTS_MAX / 4];
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"volumes": volumes}});
        assert!(check_object_count(pod.to_string().as_bytes()).is_err());
        assert!(check_object_count(&protobuf::encode(&pod).unwrap()).is_err());
    }
}
