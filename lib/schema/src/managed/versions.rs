//! Field ownership across API versions with different fields.
//!
//! If `hostPort` in `v1` is `host` and `port` in `v2`, a change to `port` takes `hostPort` from its owner. Detecting
//! that requires comparing the old and new object in `v1`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use keelson_machinery::meta;
use serde_json::Value;

use super::compare::compare_objects;
use super::entries::Entry;
use super::set::Set;
use super::typed::Type;
use crate::types::{self, TypeDef, TypeRef};

/// The versions of a kind that have other fields than each other.
pub trait Versions: Sync {
    /// `None`: the version is not known any more.
    fn definition(&self, api_version: &str) -> Option<&TypeDef>;

    /// The object in that version.
    fn converted(&self, object: &Value, api_version: &str) -> Value;
}

/// What is known of a kind.
#[derive(Clone, Copy)]
pub struct Known<'a> {
    /// The version that is written.
    pub def: &'a TypeDef,
    /// `None`: all have the same fields.
    pub versions: Option<&'a dyn Versions>,
}

impl<'a> From<&'a TypeDef> for Known<'a> {
    fn from(def: &'a TypeDef) -> Self {
        Self { def, versions: None }
    }
}

impl<'a> From<&'a TypeRef> for Known<'a> {
    fn from(def: &'a TypeRef) -> Self {
        Self::from(&**def)
    }
}

impl<'a> Known<'a> {
    /// Whether the version has other fields than the object's.
    pub(super) fn is_other(&self, api_version: &str, object: &Value) -> bool {
        let own = meta::api_version(object);
        !own.is_empty() && own != api_version && self.definition(api_version).is_some()
    }

    /// The version whose fields an owner has; the object's, where that is all the same.
    pub(super) fn version_of<'v>(&self, owner: &'v Entry, object: &'v Value) -> &'v str {
        match self.is_other(&owner.api_version, object) {
            true => &owner.api_version,
            false => meta::api_version(object),
        }
    }

    fn definition(&self, api_version: &str) -> Option<&'a TypeDef> {
        self.versions?.definition(api_version)
    }

    /// Forgets the owners that wrote in a version which a built-in kind no longer has: their fields cannot be found.
    pub(super) fn forget_retired(&self, owners: &mut Vec<Entry>, object: &Value) {
        let (own, kind) = (meta::api_version(object), meta::kind(object));
        if self.def.custom.is_some() || own.is_empty() || kind.is_empty() {
            return;
        }
        owners.retain(|owner| {
            let api_version = owner.api_version.as_str();
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            api_version == own
                || self.definition(api_version).is_some()
                || types::of(group, version, kind).is_some()
        });
    }

    /// Whoever owns a part of a list or map that has since become atomic owns all of it.
    pub(super) fn fit_to_schema(&self, owners: &mut [Entry]) {
        for owner in owners {
            let of = Type::Struct(self.definition(&owner.api_version).unwrap_or(self.def));
            if let Some(fitted) = with_atomics_whole(&owner.fields, of) {
                owner.fields = fitted.into();
            }
        }
    }

    /// Makes an object empty instead of null where `left` has lost all the fields that it has in `whole`. A custom
    /// resource's conversion drops nulls, and an owner's fields cannot come back without the object that holds them.
    pub(super) fn keep_emptied(&self, left: &mut Value, whole: &Value) {
        if self.versions.is_none() || self.def.custom.is_none() {
            return;
        }
        match left {
            Value::Null if whole.is_object() => *left = Value::Object(serde_json::Map::new()),
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.keep_emptied(field, &whole[name.as_str()]);
                }
            }
            _ => {}
        }
    }

    /// The object in a version, and what that has for fields.
    pub(super) fn shown<'o>(&self, object: &'o Value, api_version: &str) -> (Cow<'o, Value>, Type<'a>) {
        let of = Type::Struct(self.definition(api_version).unwrap_or(self.def));
        match self.versions {
            Some(versions) if self.is_other(api_version, object) => {
                (Cow::Owned(versions.converted(object, api_version)), of)
            }
            _ => (Cow::Borrowed(object), of),
        }
    }
}

/// The set with a member in place of the paths inside an atomic value; `None` if it has no such path.
fn with_atomics_whole(set: &Set, of: Type<'_>) -> Option<Set> {
    if matches!(of, Type::Leaf) {
        return (!set.children().is_empty()).then(Set::leaf);
    }
    let mut fitted = None;
    for (element, child) in set.children() {
        let child_type = match element.strip_prefix("f:") {
            Some(name) => of.child(name).map(|(child, _)| child),
            None => of.is_list().then(|| of.item()),
        };
        if let Some(whole) = child_type.and_then(|child_type| with_atomics_whole(child, child_type)) {
            fitted
                .get_or_insert_with(|| set.clone())
                .put(element.clone(), whole);
        }
    }
    fitted
}

/// What a change does to the fields of one version.
pub(super) struct Change {
    /// Modified or added.
    pub taken: Set,
    removed: Set,
}

impl Change {
    fn between(live: &Value, new: &Value, def: &TypeDef) -> Self {
        let difference = compare_objects(live, new, def);
        let mut taken = difference.added;
        taken.add(&difference.modified);
        Self {
            taken,
            removed: difference.removed,
        }
    }
}

/// The same for every version that somebody owns fields in.
pub(super) struct Changes {
    pub own: Change,
    others: BTreeMap<String, Change>,
}

impl Changes {
    pub fn between(live: &Value, new: &Value, known: Known<'_>, owners: &[Entry]) -> Self {
        let mut others = BTreeMap::new();
        for owner in owners {
            let version = &owner.api_version;
            if known.is_other(version, new)
                && !others.contains_key(version)
                && let Some(def) = known.definition(version)
            {
                let ((live, _), (new, _)) = (known.shown(live, version), known.shown(new, version));
                others.insert(version.clone(), Change::between(&live, &new, def));
            }
        }
        Self {
            own: Change::between(live, new, known.def),
            others,
        }
    }

    /// Removes the same fields from every version's change.
    pub fn ignore(&mut self, remove: impl Fn(&mut Set)) {
        for change in self.others.values_mut().chain([&mut self.own]) {
            remove(&mut change.taken);
            remove(&mut change.removed);
        }
    }

    /// What it means to an owner.
    pub fn of(&self, owner: &Entry) -> &Change {
        self.others.get(&owner.api_version).unwrap_or(&self.own)
    }

    pub fn take_from(&self, owner: &mut Entry) {
        let change = self.of(owner);
        owner.fields.subtract(&change.taken);
        owner.fields.subtract(&change.removed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{apply, update};
    use super::*;
    use crate::structural::{Structural, definition};
    use serde_json::json;

    /// `hostPort` of `b.c/v1` is `host` and `port` of `b.c/v2`; both have a note.
    struct Addresses {
        v1: TypeDef,
        v2: TypeDef,
    }

    impl Addresses {
        fn new() -> Self {
            let of = |fields: &[&str]| {
                let mut properties = json!({});
                for field in fields {
                    properties[field] = json!({"type": "string"});
                }
                let schema = json!({"type": "object", "properties": properties});
                definition("A".into(), Arc::new(Structural::of_resource(&schema, false)))
            };
            Self {
                v1: of(&["hostPort", "note"]),
                v2: of(&["host", "port", "note"]),
            }
        }

        fn known(&self, api_version: &str) -> Known<'_> {
            Known {
                def: self.definition(api_version).unwrap(),
                versions: Some(self),
            }
        }
    }

    impl Versions for Addresses {
        fn definition(&self, api_version: &str) -> Option<&TypeDef> {
            match api_version {
                "b.c/v1" => Some(&self.v1),
                "b.c/v2" => Some(&self.v2),
                _ => None,
            }
        }

        fn converted(&self, object: &Value, api_version: &str) -> Value {
            let mut object = object.clone();
            object["apiVersion"] = api_version.into();
            let fields = object.as_object_mut().unwrap();
            let mut take = |name: &str| fields.remove(name).map(|text| text.as_str().unwrap().to_owned());
            match (take("hostPort"), take("host"), take("port")) {
                (Some(both), ..) => {
                    let (host, port) = both.split_once(':').unwrap();
                    object["host"] = host.into();
                    object["port"] = port.into();
                }
                (None, None, None) => {}
                (None, host, port) => {
                    let both = format!("{}:{}", host.unwrap_or_default(), port.unwrap_or_default());
                    object["hostPort"] = both.into();
                }
            }
            object
        }
    }

    fn object(version: &str, fields: &Value) -> Value {
        let mut object = fields.clone();
        object["apiVersion"] = format!("b.c/{version}").into();
        object["kind"] = "A".into();
        object["metadata"] = json!({"name": "a"});
        object
    }

    fn owned(object: &Value) -> Vec<(&str, &Value)> {
        let entries = object["metadata"]["managedFields"].as_array().unwrap().iter();
        entries
            .map(|entry| (entry["manager"].as_str().unwrap(), &entry["fieldsV1"]))
            .collect()
    }

    #[test]
    fn what_was_applied_in_another_version_is_kept_and_given_up_there() {
        let all = Addresses::new();
        let config = object("v1", &json!({"hostPort": "a:1", "note": "mine"}));
        let made = apply(None, &config, all.known("b.c/v1"), "first", false, "", "").unwrap();
        let live = all.converted(&made, "b.c/v2");
        let by_second = |port: &str| {
            let config = object("v2", &json!({"port": port}));
            apply(Some(&live), &config, all.known("b.c/v2"), "second", false, "", "")
        };
        let refused = by_second("2").unwrap_err();
        assert_eq!(refused.details["causes"][0]["field"], ".hostPort", "{refused}");
        let shared = by_second("1").unwrap();
        let fields = json!({"f:hostPort": {}, "f:note": {}});
        assert_eq!(
            owned(&shared),
            [("first", &fields), ("second", &json!({"f:port": {}}))]
        );
        let config = object("v2", &json!({"host": "a", "port": "1"}));
        let left = apply(
            Some(&shared),
            &config,
            all.known("b.c/v2"),
            "first",
            false,
            "",
            "",
        )
        .unwrap();
        assert_eq!(
            (&left["host"], &left["port"], left.get("note")),
            (&json!("a"), &json!("1"), None)
        );
    }

    #[test]
    fn a_write_takes_fields_from_who_has_them_in_another_version() {
        let all = Addresses::new();
        let config = object("v2", &json!({"host": "a", "port": "1", "note": "n"}));
        let made = apply(None, &config, all.known("b.c/v2"), "first", false, "", "").unwrap();
        let live = all.converted(&made, "b.c/v1");
        let mut new = live.clone();
        new["hostPort"] = "a:2".into();
        update(Some(&live), &mut new, all.known("b.c/v1"), "other", "", "");
        let left = json!({"f:host": {}, "f:note": {}});
        assert_eq!(
            owned(&new),
            [("first", &left), ("other", &json!({"f:hostPort": {}}))]
        );
    }

    /// All versions have nested maps, and a conversion prunes as the server does.
    struct Nested(TypeDef);

    impl Versions for Nested {
        fn definition(&self, _: &str) -> Option<&TypeDef> {
            Some(&self.0)
        }

        fn converted(&self, object: &Value, api_version: &str) -> Value {
            let mut object = object.clone();
            object["apiVersion"] = api_version.into();
            crate::decode::normalize(&mut object, &self.0).unwrap();
            object
        }
    }

    #[test]
    fn emptied_map_survives_conversions_for_its_owner() {
        let map = |values: Value| json!({"type": "object", "additionalProperties": values});
        let schema = json!({"type": "object", "properties": {"spec": map(map(json!({"type": "string"})))}});
        let all = Nested(definition(
            "A".into(),
            Arc::new(Structural::of_resource(&schema, false)),
        ));
        let known = Known {
            def: &all.0,
            versions: Some(&all),
        };
        let mut live = None;
        for (manager, version, spec) in [
            ("first", "v1", json!({"team": {"a": "1"}})),
            ("second", "v2", json!({"team": {}})),
            ("third", "v3", json!({"team": {"b": "2"}})),
            ("first", "v1", json!({})),
        ] {
            let config = object(version, &json!({"spec": spec}));
            let stored = live.map(|live| all.converted(&live, meta::api_version(&config)));
            live = Some(apply(stored.as_ref(), &config, known, manager, false, "", "").unwrap());
        }
        assert_eq!(live.unwrap()["spec"], json!({"team": {"b": "2"}}));
    }
}
