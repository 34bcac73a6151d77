//! Writes of objects that a tenant can make large.
//!
//! A JSON value can take fifty times the memory of its text. These functions therefore return the same actions as those
//! of [`Action`], except that a large member `name` of the object stays text, in the member `$name` of the body. The
//! metadata is always a value.

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Deserializer, Map, Value};

use crate::action::{Action, Kind, Target, Verb};
use crate::limits::UNPACKED_BYTES_MAX;

/// Begins the name of a packed member. No field of a Kubernetes object has such a name.
const MARK: char = '$';

/// Creates `object`.
pub fn create<K: Kind>(object: &K) -> Action {
    Action::new(Verb::Create, Target::of(object), pack(object), None)
}

/// Replaces an object by `object`, which keeps the uid and resourceVersion it was read with.
pub fn update<K: Kind>(object: &K) -> Action {
    let uid = object.metadata().uid.as_ref();
    Action::new(Verb::Update, Target::of(object), pack(object), uid)
}

/// Replaces the status.
pub fn update_status<K: Kind>(object: &K) -> Action {
    update(object).to_subresource("status")
}

/// Like [`update_status`], for `object` with another status. The object is not copied.
pub fn replace_status<K: Kind>(object: &K, status: &impl Serialize) -> Action {
    with_member(update_status(object), "status", status)
}

/// Sets a member of the object that a creation or update sends, so that `value` need not be copied into the object.
pub fn with_member(mut action: Action, name: &str, value: &impl Serialize) -> Action {
    if let Some(members) = action.body.as_object_mut() {
        members.remove(name);
        members.remove(&format!("{MARK}{name}"));
        insert(members, name.to_owned(), &text_of(value));
    }
    action
}

fn text_of(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("k8s-openapi objects have string keys and finite numbers")
}

fn pack<K: Kind>(object: &K) -> Value {
    pack_text(&text_of(object))
}

fn insert(members: &mut Map<String, Value>, name: String, text: &str) {
    match text.len() > UNPACKED_BYTES_MAX && name != "metadata" {
        true => members.insert(format!("{MARK}{name}"), text.into()),
        false => members.insert(name, read(text).0),
    };
}

/// Whether a member of the action's object is large.
pub(crate) fn is_packed(action: &Action) -> bool {
    // The directives of a patch begin with the same character.
    let mut names = action.body.as_object().into_iter().flat_map(Map::keys);
    matches!(action.verb, Verb::Create | Verb::Update) && names.any(|name| name.starts_with(MARK))
}

/// `text` is an object without whitespace, so one byte precedes each name and each value.
fn pack_text(text: &str) -> Value {
    if text.len() <= UNPACKED_BYTES_MAX {
        return read(text).0;
    }
    let (mut members, mut rest) = (Map::new(), text);
    while rest != "}" {
        let (name, after_name) = read::<String>(&rest[1..]);
        let value = &after_name[1..];
        rest = read::<IgnoredAny>(value).1;
        insert(&mut members, name, &value[..value.len() - rest.len()]);
    }
    Value::Object(members)
}

/// The first value of `text`, and the text after it.
fn read<T: DeserializeOwned>(text: &str) -> (T, &str) {
    let mut values = Deserializer::from_str(text).into_iter();
    let value = values.next().and_then(Result::ok);
    let value =
        value.expect("the text was just encoded, from an object that was decoded within the same depth");
    (value, &text[values.byte_offset()..])
}

/// The request body of an action, whether or not it is packed.
pub(crate) fn encode(action: &Action) -> serde_json::Result<Vec<u8>> {
    let Some(members) = action.body.as_object().filter(|_| is_packed(action)) else {
        return serde_json::to_vec(&action.body);
    };
    let mut bytes = Vec::new();
    for (name, value) in members {
        bytes.push(if bytes.is_empty() { b'{' } else { b',' });
        let packed = name.strip_prefix(MARK).zip(value.as_str());
        serde_json::to_writer(&mut bytes, packed.map_or(name.as_str(), |(name, _)| name))?;
        bytes.push(b':');
        match packed {
            Some((_, text)) => bytes.extend_from_slice(text.as_bytes()),
            None => serde_json::to_writer(&mut bytes, value)?,
        }
    }
    bytes.push(b'}');
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::ControllerRevision;
    use serde_json::json;

    use super::*;

    fn revision(repeats: usize) -> ControllerRevision {
        let text = "\"é},\\\n".repeat(repeats);
        let metadata = json!({"name": "r", "uid": "u", "annotations": {"a": text}});
        let object = json!({"metadata": metadata, "data": {"list": [text, 1.5, null]}, "revision": 7});
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn small_object_is_not_packed() {
        let small = revision(1);
        assert_eq!(create(&small), Action::create(&small));
        assert_eq!(update_status(&small), Action::update_status(&small));
    }

    #[test]
    fn large_member_stays_text_and_is_sent_unchanged() {
        let large = revision(UNPACKED_BYTES_MAX);
        let action = update(&large);
        assert!(action.body["$data"].is_string());
        assert_eq!(action.body["metadata"]["name"], "r");
        let sent: Value = serde_json::from_slice(&encode(&action).unwrap()).unwrap();
        assert_eq!(sent, json!(large));
    }

    #[test]
    fn directive_of_a_patch_is_sent_as_it_is() {
        let action = Action::patch(Verb::StrategicPatch, &revision(1), json!({"$patch": "replace"}));
        assert_eq!(encode(&action).unwrap(), action.body.to_string().into_bytes());
    }

    #[test]
    fn member_is_replaced_whether_or_not_it_is_packed() {
        for (old, new) in [(1, UNPACKED_BYTES_MAX), (UNPACKED_BYTES_MAX, 1)] {
            let (old, data) = (revision(old), revision(new).data);
            let action = with_member(update(&old), "data", &data);
            assert_eq!(action, update(&ControllerRevision { data, ..old }));
        }
    }
}
