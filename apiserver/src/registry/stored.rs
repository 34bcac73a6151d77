//! Brings stored values to the form that is served: JSON of the cached version, with this release's defaults.
//!
//! Keelson's own JSON starts with its kind's head and has no trailing newline. It needs only defaulting, and not
//! even that if it has its kind's stamp. Anything else (protobuf, another version, upstream's JSON) is converted and
//! normalized too.

mod retired;
mod stamp;

use bytes::Bytes;
use keelson_machinery::Value;
use keelson_schema::structural::Structural;
use keelson_schema::{decode, json, long_numbers, protobuf, types};

use crate::limits::{OBJECT_DEPTH_MAX, STORED_JSON_BYTES_MAX};
use crate::registry::Hub;
use crate::registry::convert;
use crate::storage::codec::{self, CodecError};

/// The value to store for an encoded object that has all defaults.
pub(super) fn stamped(value: Bytes, hub: &Hub) -> Bytes {
    if is_current_form(&value, hub)
        && let Some(version) = stamp::version(&hub.def.name)
    {
        return stamp::append(&value, version).into();
    }
    value
}

/// A large built-in object in protobuf, as upstream stores it. JSON's escapes could take it past the store's limit.
pub(super) fn compact(value: Bytes, hub: &Hub) -> Bytes {
    if value.len() <= STORED_JSON_BYTES_MAX || hub.def.custom.is_some() {
        return value;
    }
    let framed = long_numbers::parse(&value)
        .ok()
        // An earlier release could not read protobuf with an invalid value that it has stored as JSON.
        .filter(|object: &Value| decode::normalize(&mut object.clone(), &hub.def).is_ok())
        .and_then(|object| protobuf::encode(&object).ok());
    framed.map_or(value, Bytes::from)
}

/// The schema of a custom resource may be another than when the object was written.
fn is_current_form(stored: &[u8], hub: &Hub) -> bool {
    hub.def.custom.is_none() && is_own(stored, &hub.head)
}

/// Whether a write would store the object in another version than the value has. Its encoding alone is no reason to write.
pub(super) fn has_other_version(stored: &[u8], hub: &Hub) -> bool {
    if hub.def.custom.is_some() && !hub.alike && hub.converted.is_none() {
        return false;
    }
    let wanted = match &*hub.kind.info().storage_version {
        "" => hub.gvk.api_version(),
        version => version.to_owned(),
    };
    if stored.starts_with(codec::head(&hub.gvk.kind, &wanted).as_bytes()) {
        return false;
    }
    match protobuf::unframe(stored) {
        Ok((found, _)) => found.api_version() != wanted,
        Err(_) => !serde_json::from_slice::<Value>(stored).is_ok_and(|found| found["apiVersion"] == wanted),
    }
}

/// A stored value as it is served.
pub(super) fn serve(stored: &[u8], hub: &Hub, revision: i64) -> Result<codec::Served, CodecError> {
    if !is_current_form(stored, hub) {
        return codec::serve(&normal(stored, hub)?, revision);
    }
    match stamp::split(stored, stamp::version(&hub.def.name)) {
        (json, true) => codec::serve(json, revision),
        (json, false) => codec::serve(&defaulted(json, hub)?, revision),
    }
}

/// Adds the defaults that an earlier release may not have had. Types are not checked again: what was accepted stays readable.
fn defaulted(stored: &[u8], hub: &Hub) -> Result<Bytes, CodecError> {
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
    hub.kind.complete_stored(&mut value);
    let stored_schema = hub
        .kind
        .other_schema(value["apiVersion"].as_str().unwrap_or_default());
    if let Some(schema) = stored_schema {
        // Upstream also prunes here, but releases up to 0.4.0 stored the fields of every version.
        schema.set_defaults(&mut value);
    }
    if let Err(why) = decode::normalize_stored(&mut value, &hub.def) {
        let schema = hub
            .def
            .custom
            .as_ref()
            .ok_or_else(|| CodecError::Shape(why.to_string()))?;
        drop_malformed_metadata(&mut value, schema, true);
        decode::normalize(&mut value, &hub.def).map_err(CodecError::Shape)?;
    }
    let Some(object) = value.as_object_mut() else {
        return Err(CodecError::Shape("not a JSON object".to_owned()));
    };
    object.insert("kind".to_owned(), hub.gvk.kind.as_ref().into());
    object.insert("apiVersion".to_owned(), hub.gvk.api_version().into());
    // As upstream, a custom resource is read with the defaults of its stored version only.
    if stored_schema.is_none() {
        hub.kind.set_defaults(&mut value);
    }
    let mut text = json::to_vec(&value, &hub.def);
    if protobuf::is_framed(stored) && codec::depth(&text) > OBJECT_DEPTH_MAX {
        empty_deep_field_sets(&mut value, OBJECT_DEPTH_MAX);
        text = json::to_vec(&value, &hub.def);
    }
    Ok(text.into())
}

/// Upstream stores any `fieldsV1` that a client sends. One that takes `value` beyond `levels` is read as empty.
fn empty_deep_field_sets(value: &mut Value, levels: usize) {
    let below = levels.saturating_sub(1);
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| empty_deep_field_sets(item, below)),
        Value::Object(fields) => {
            for (name, field) in fields {
                if name != "fieldsV1" {
                    empty_deep_field_sets(field, below);
                } else if codec::depth(&json::to_vec_untyped(field)) > below {
                    *field = serde_json::json!({});
                }
            }
        }
        _ => {}
    }
}

/// Metadata was stored unchecked by old servers, and before a schema declared its field an embedded resource. Upstream
/// reads it without the fields of a wrong type.
fn drop_malformed_metadata(value: &mut Value, schema: &Structural, is_root: bool) {
    if let (Value::Array(items), Some(below)) = (&mut *value, &schema.items) {
        for item in items {
            drop_malformed_metadata(item, below, false);
        }
    }
    let Value::Object(fields) = value else { return };
    if schema.embedded && !is_root {
        fields.retain(|name, field| match name.as_str() {
            "apiVersion" | "kind" => field.is_string(),
            "metadata" => field.is_object(),
            _ => true,
        });
    }
    for (name, field) in fields {
        if schema.embedded && name == "metadata" {
            let Value::Object(metadata) = field else { continue };
            metadata.retain(|key, one| {
                decode::normalize(&mut serde_json::json!({key: one}), &types::object_meta()).is_ok()
            });
        } else if let Some(below) = schema.child(name) {
            drop_malformed_metadata(field, below, false);
        }
    }
}

/// Releases before 0.5.0 stored objects whose managedFields are too deep to parse. These are read without them.
fn without_deep_owners(stored: &[u8]) -> Option<Value> {
    let short = codec::without_owners(stored).filter(|_| codec::depth(stored) >= decode::DEPTH_MAX)?;
    serde_json::from_slice(&short).ok()
}

/// The object in the version it was stored in. A version without a definition is decoded with the cached one's.
fn parse(stored: &[u8], hub: &Hub) -> Result<Value, CodecError> {
    let shape = |why: String| CodecError::Shape(why);
    if !protobuf::is_framed(stored) {
        // The reader of requests is slower, but takes all that Go takes. Upstream stores embedded JSON as it was sent.
        let parsed = serde_json::from_slice(stored).or_else(|_| decode::untyped(stored));
        let mut value = parsed
            .or_else(|why| without_deep_owners(stored).ok_or(why))
            .map_err(shape)?;
        long_numbers::restore(&mut value, stored, &hub.def);
        return Ok(value);
    }
    match protobuf::decode(stored) {
        Err(protobuf::Error::UnknownKind { .. }) => {
            let (found, raw) = protobuf::unframe(stored).map_err(|error| shape(error.to_string()))?;
            let mut value = protobuf::decode_as(raw, &hub.def).map_err(|error| shape(error.to_string()))?;
            retired::convert(&hub.gvk.kind, raw, &mut value).map_err(|error| shape(error.to_string()))?;
            value["apiVersion"] = found.api_version().into();
            value["kind"] = hub.gvk.kind.as_ref().into();
            Ok(value)
        }
        decoded => decoded.map_err(|error| shape(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Progress;
    use crate::registry::Registry;
    use crate::storage::Etcd;

    /// Lacks the default of `type`, which shows whether it was decoded.
    const SECRET: &str = r#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"a"}}"#;

    /// `adopt-external.sh` compares the same objects with upstream's answers.
    #[tokio::test]
    async fn converts_retired_versions() {
        use base64::Engine;
        use serde_json::json;
        let registry = Registry::new(&Progress::start(Etcd::nowhere(), "/progress"));
        let spec = |group, resource, prefix: &str| {
            let mut rows = include_str!("../../../tests/system/machines/adopt/v1beta1.txt").lines();
            let stored = base64::prelude::BASE64_STANDARD
                .decode(rows.find_map(|row| row.strip_prefix(prefix)).unwrap());
            let served = registry
                .find(group, "v1", resource)
                .unwrap()
                .hub
                .serve(&stored.unwrap(), 7)
                .unwrap();
            serde_json::from_slice::<Value>(&served.json).unwrap()["spec"].take()
        };
        let ingress = spec("networking.k8s.io", "ingresses", "ingress ");
        assert_eq!(
            ingress["defaultBackend"],
            json!({"service": {"name": "a", "port": {"number": 80}}})
        );
        let backend = json!({"service": {"name": "b", "port": {"name": "http"}}});
        assert_eq!(
            ingress["rules"][0]["http"]["paths"],
            json!([{"path": "/", "pathType": "ImplementationSpecific", "backend": backend}])
        );
        let budget = spec("policy", "poddisruptionbudgets", "poddisruptionbudgets ");
        assert_eq!(budget["selector"]["matchExpressions"][0]["operator"], "Exists");
    }

    #[tokio::test]
    async fn only_a_matching_stamp_skips_defaulting() {
        let registry = Registry::new(&Progress::start(Etcd::nowhere(), "/progress"));
        let hub = &registry.find("", "v1", "secrets").unwrap().hub;
        let served = |stored: &str| {
            let json = hub.serve(stored.as_bytes(), 7).unwrap().json;
            assert!(json.ends_with(b"}"), "no stamp is served");
            serde_json::from_slice::<Value>(&json).unwrap()
        };
        let own = String::from_utf8(stamped(SECRET.into(), hub).into()).unwrap();
        assert_eq!(served(&own)["type"], Value::Null);
        let (edited, other_build) = (own.replace(r#""a""#, r#""b""#), format!("{SECRET}{:32}", ""));
        for stored in [
            SECRET,
            &format!("{SECRET}\n"),
            &format!("{own}\n"),
            &edited,
            &other_build,
        ] {
            assert_eq!(served(stored)["type"], "Opaque", "{stored:?}");
        }
        assert!(
            hub.serve(own.replace("}}", "}").as_bytes(), 7).is_err(),
            "damage is still detected"
        );
    }

    #[tokio::test]
    async fn old_headless_service_is_read_with_the_clusters_families() {
        use serde_json::json;
        let progress = Progress::start(Etcd::nowhere(), "/progress");
        for (ipv6_first, selector, families) in [
            (false, json!({"a": "b"}), json!(["IPv4"])),
            (true, json!({"a": "b"}), json!(["IPv6"])),
            (true, json!({}), json!(["IPv6", "IPv4"])),
        ] {
            let registry = Registry::for_cluster(&progress, &std::collections::BTreeMap::new(), ipv6_first);
            let hub = &registry.find("", "v1", "services").unwrap().hub;
            let stored = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"},
                "spec": {"clusterIP": "None", "selector": selector}});
            let read = normal(stored.to_string().as_bytes(), hub).unwrap();
            assert_eq!(
                serde_json::from_slice::<Value>(&read).unwrap()["spec"]["ipFamilies"],
                families
            );
        }
    }

    #[test]
    fn drops_malformed_metadata_of_embedded_resources() {
        use serde_json::json;
        let list = json!({"type": "array", "items": {"x-kubernetes-embedded-resource": true}});
        let schema = Structural::of_resource(&json!({"properties": {"list": list}}), false);
        let mut stored =
            json!({"list": [{"kind": 1, "metadata": {"name": "a", "labels": {"b": 1}}}, {"metadata": 1}]});
        drop_malformed_metadata(&mut stored, &schema, true);
        assert_eq!(stored, json!({"list": [{"metadata": {"name": "a"}}, {}]}));
    }
}
