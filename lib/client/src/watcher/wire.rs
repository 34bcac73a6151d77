//! Reads lists and watch events in one pass, and hands each object in them to the decoder of its kind.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use keelson_codec::decode_next;
use kube::api::ObjectMeta;
use kube::core::Status;
use kube::core::watch::Bookmark;
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::{Error, Value, json};

use super::AnyObject;
use crate::distant_times;
use crate::set_aside::Undecodable;

/// Go's zero time, which the API writes as null.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Decodes the object at the start of the text, and advances the text past it.
pub(super) type Decode = fn(&mut &str) -> Result<Box<dyn AnyObject>, Error>;

#[derive(Default)]
pub(super) struct Page {
    pub(super) metadata: ListMeta,
    pub(super) items: Vec<Box<dyn AnyObject>>,
}

pub(super) enum Line {
    Applied(Box<dyn AnyObject>),
    Deleted(Box<dyn AnyObject>),
    Bookmark(Bookmark),
    Error(Box<Status>),
}

pub(super) fn page(text: &str, decode: Decode) -> Result<Page, Error> {
    let (mut page, mut has_items) = (Page::default(), false);
    document(text, &mut |name, text| match name {
        "metadata" => decode_next(text).map(|metadata| page.metadata = metadata),
        "items" => {
            has_items = true;
            if accept(text, "null") {
                return Ok(());
            }
            let mut item = |text: &mut &str| object(text, decode).map(|item| page.items.push(item));
            sequence(text, ["[", "]"], &mut item)
        }
        _ => skip(text),
    })?;
    // An answer that is no list must not empty a cache.
    has_items
        .then_some(page)
        .ok_or_else(|| Error::missing_field("items"))
}

pub(super) fn line(text: &str, decode: Decode) -> Result<Line, Error> {
    let content = |change: &str, text: &mut &str| match change {
        "ADDED" | "MODIFIED" => object(text, decode).map(Line::Applied),
        "DELETED" => deleted(text, decode).map(Line::Deleted),
        "BOOKMARK" => decode_next(text).map(Line::Bookmark),
        "ERROR" => decode_next(text).map(Line::Error),
        _ => Err(Error::custom(format!("unknown event type {change:?}"))),
    };
    let (mut change, mut line, mut early_object) = (None::<String>, None, None);
    document(text, &mut |name, text| match (name, &change) {
        ("type", _) => decode_next(text).map(|name| change = Some(name)),
        ("object", Some(change)) => content(change, text).map(|content| line = Some(content)),
        ("object", None) => {
            early_object = Some(*text);
            skip(text)
        }
        _ => skip(text),
    })?;
    match (line, change, early_object) {
        (Some(line), ..) => Ok(line),
        (_, Some(change), Some(mut text)) => content(&change, &mut text),
        (_, Some(_), None) => Err(Error::missing_field("object")),
        (_, None, _) => Err(Error::missing_field("type")),
    }
}

/// The next object, or an [`Undecodable`] in its place. It is an error only if the object has no name.
fn object(text: &mut &str, decode: Decode) -> Result<Box<dyn AnyObject>, Error> {
    decode(text).or_else(|error| {
        let mut rest = *text;
        let mended = decode_next(&mut rest).and_then(|mut object: Value| {
            add_condition_times(&mut object);
            distant_times::replace(&mut object);
            decode(&mut object.to_string().as_str())
        });
        if mended.is_ok() {
            *text = rest;
            return mended;
        }
        let Ok(Identified { metadata }) = decode_next(text) else {
            return Err(error);
        };
        let metadata = metadata.into();
        Ok(Box::new(Undecodable { metadata, error }))
    })
}

/// A deletion must arrive even if the last state cannot be decoded. The object then has only its identity.
fn deleted(text: &mut &str, decode: Decode) -> Result<Box<dyn AnyObject>, Error> {
    let object = object(text, decode)?;
    let bare = Undecodable::of(&*object).map(|found| json!({"metadata": found.metadata}).to_string());
    Ok(bare
        .and_then(|bare| decode(&mut bare.as_str()).ok())
        .unwrap_or(object))
}

/// Other fields are skipped, whatever their type and depth.
#[derive(Deserialize)]
struct Identified {
    metadata: Identity,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    name: String,
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    /// Some caches file an object under one of its labels.
    labels: Option<std::collections::BTreeMap<String, String>>,
}

impl From<Identity> for ObjectMeta {
    fn from(identity: Identity) -> Self {
        Self {
            name: Some(identity.name),
            namespace: identity.namespace,
            uid: identity.uid,
            resource_version: identity.resource_version,
            labels: identity.labels,
            ..Self::default()
        }
    }
}

/// The API server accepts conditions without a time in some kinds, such as Service, but k8s-openapi does not.
fn add_condition_times(object: &mut Value) {
    let conditions = object
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        let time = condition.entry("lastTransitionTime").or_insert(Value::Null);
        if time.is_null() {
            *time = ZERO_TIME.into();
        }
    }
}

type Field<'a, 'text> = &'a mut dyn FnMut(&str, &mut &'text str) -> Result<(), Error>;

/// Reads a text that is one JSON object. `field` gets each name, and must advance the text past the value.
fn document<'text>(mut text: &'text str, field: Field<'_, 'text>) -> Result<(), Error> {
    sequence(&mut text, ["{", "}"], &mut |text| {
        let name: String = decode_next(text)?;
        expect(text, ":")?;
        field(&name, text)
    })?;
    if text.trim_ascii_start().is_empty() {
        Ok(())
    } else {
        Err(Error::custom("trailing characters"))
    }
}

/// Reads elements that are separated by commas and enclosed in brackets.
fn sequence<'text>(
    text: &mut &'text str,
    [open, close]: [&str; 2],
    element: &mut dyn FnMut(&mut &'text str) -> Result<(), Error>,
) -> Result<(), Error> {
    expect(text, open)?;
    if accept(text, close) {
        return Ok(());
    }
    element(text)?;
    while accept(text, ",") {
        element(text)?;
    }
    expect(text, close)
}

fn skip(text: &mut &str) -> Result<(), Error> {
    decode_next::<IgnoredAny>(text).map(drop)
}

fn accept(text: &mut &str, token: &str) -> bool {
    let rest = text.trim_ascii_start().strip_prefix(token);
    rest.map(|rest| *text = rest).is_some()
}

fn expect(text: &mut &str, token: &str) -> Result<(), Error> {
    if accept(text, token) {
        Ok(())
    } else {
        Err(Error::custom(format!("expected `{token}`")))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use serde_json::json;

    use super::*;
    use crate::watcher::downcast;

    const SERVICE: Decode = |text| Ok(Box::new(decode_next::<Service>(text)?));

    fn names(text: &str) -> Result<Vec<String>, Error> {
        let items = page(text, SERVICE)?.items;
        Ok(items
            .iter()
            .filter_map(|item| item.metadata().name.clone())
            .collect())
    }

    #[test]
    fn reads_lists_in_any_layout() {
        let list = json!({"items": [{"metadata": {"name": "a\"],}"}}, {"metadata": {"name": "é"}}],
            "count": 2, "more": false, "other": [{"items": 1}], "metadata": {"continue": "next"}});
        for text in [list.to_string(), format!("\n{list:#}\r\n")] {
            assert_eq!(names(&text).unwrap(), ["a\"],}", "é"]);
            assert_eq!(page(&text, SERVICE).unwrap().metadata.continue_.unwrap(), "next");
        }
        for empty in [r#"{"items":[]}"#, r#"{"items": null}"#, r#"{"\u0069tems": [ ]}"#] {
            assert_eq!(names(empty).unwrap(), [""; 0]);
        }
    }

    #[test]
    fn refuses_truncated_and_malformed_lists() {
        let whole = r#"{"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "a"}}, {}]}"#;
        assert!(names(whole).is_ok());
        let malformed = [
            "{}",
            "[]",
            r#"{"items": [{},]}"#,
            r#"{"items": [{} {}]}"#,
            r#"{"items" []}"#,
        ];
        let more = [
            r#"{"items": [],}"#,
            r#"{"items": []} {}"#,
            r#"{"items": {}}"#,
            r#"{"items": nullx}"#,
        ];
        for text in (0..whole.len())
            .map(|end| &whole[..end])
            .chain(malformed)
            .chain(more)
        {
            assert!(names(text).is_err(), "{text}");
        }
    }

    #[test]
    fn reads_the_fields_of_an_event_in_either_order() {
        for text in [
            r#"{"type": "DELETED", "object": {"metadata": {"name": "a"}}}"#,
            r#"{"object": {"metadata": {"name": "a"}}, "type": "DELETED"}"#,
        ] {
            let name = |object: &dyn AnyObject| object.metadata().name.clone().unwrap();
            assert!(matches!(line(text, SERVICE), Ok(Line::Deleted(object)) if name(&*object) == "a"));
        }
        for text in [
            r#"{"type": "ADDED"}"#,
            r#"{"object": {}}"#,
            r#"{"type": "NEW", "object": {}}"#,
        ] {
            assert!(line(text, SERVICE).is_err(), "{text}");
        }
    }

    #[test]
    fn conditions_without_a_time_get_the_zero_time() {
        let service = json!({"status": {"conditions": [
            {"type": "Null", "lastTransitionTime": null},
            {"type": "Absent"},
            {"type": "Set", "lastTransitionTime": "2026-01-02T03:04:05Z"},
        ]}});
        assert!(SERVICE(&mut service.to_string().as_str()).is_err());
        let items = page(&json!({"items": [service, service]}).to_string(), SERVICE)
            .unwrap()
            .items;
        assert_eq!(items.len(), 2);
        for decoded in items.into_iter().map(|item| json!(downcast::<Service>(item))) {
            let times = [0, 1, 2].map(|index| &decoded["status"]["conditions"][index]["lastTransitionTime"]);
            assert_eq!(times, [ZERO_TIME, ZERO_TIME, "2026-01-02T03:04:05Z"]);
        }
    }

    #[test]
    fn distant_times_do_not_set_an_object_aside() {
        let service = json!({"metadata": {"name": "a", "managedFields": [{"time": "9999-12-31T23:59:59Z"}]},
            "status": {"conditions": [{"lastTransitionTime": "-0001-12-31T10:00:00Z"}]}});
        let listed = page(&json!({"items": [service]}).to_string(), SERVICE).unwrap();
        let event = json!({"type": "MODIFIED", "object": service}).to_string();
        let Ok(Line::Applied(watched)) = line(&event, SERVICE) else {
            panic!("not a change");
        };
        for object in listed.items.into_iter().chain([watched]) {
            let decoded = json!(downcast::<Service>(object));
            assert_eq!(
                decoded["metadata"]["managedFields"][0]["time"],
                "9999-12-30T22:00:00Z"
            );
            assert_eq!(
                decoded["status"]["conditions"][0]["lastTransitionTime"],
                "0000-01-01T00:00:00Z"
            );
        }
    }

    #[test]
    fn names_objects_that_cannot_be_decoded() {
        let deep = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
        let list = format!(
            r#"{{"items": [{{"metadata": {{"namespace": "shop", "name": "web"}}, "spec": {{"ports": 1}}}},
            {{"metadata": {{"name": "deep", "managedFields": [{{"fieldsV1": {deep}}}]}}}}, {{}}]}}"#
        );
        let items = page(&list, SERVICE).unwrap().items;
        let keys = items
            .iter()
            .map(|item| Undecodable::of(&**item).map(|found| found.key().to_string()));
        assert_eq!(
            Vec::from_iter(keys),
            [Some("shop/web".into()), Some("deep".into()), None]
        );
    }
}
