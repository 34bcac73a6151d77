//! Merges the OpenAPI v2 documents of aggregated API servers into this server's.
//!
//! The first document with a path keeps it. Equal definitions are merged, conflicting ones get a suffix (`_v2`), and
//! shared parameters are inlined.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

const DEFINITIONS: &str = "#/definitions/";
const PARAMETERS: &str = "#/parameters/";
/// Bytes that shared parameters may add to a document where they are written out.
const PARAMETERS_BYTES_MAX: usize = 64 << 20;
const KINDS: &str = "x-kubernetes-group-version-kind";

/// The paths below `/apis/` of another server, and the definitions they use.
#[derive(Clone, Debug)]
pub struct Other {
    paths: Map<String, Value>,
    definitions: Map<String, Value>,
    /// Another whenever the document is.
    stamp: Vec<u8>,
}

impl PartialEq for Other {
    fn eq(&self, other: &Self) -> bool {
        self.stamp == other.stamp
    }
}

impl Other {
    /// Reads a document. Returns `None` if it has no matching paths.
    pub fn read(document: &[u8]) -> Option<Self> {
        let mut whole: Map<String, Value> = serde_json::from_slice(document).ok()?;
        let mut section = |name: &str| match whole.remove(name) {
            Some(Value::Object(map)) => map,
            _ => Map::new(),
        };
        let (mut paths, definitions, parameters) =
            (section("paths"), section("definitions"), section("parameters"));
        paths.retain(|path, _| path.starts_with("/apis/"));
        if paths.is_empty() {
            return None;
        }
        let mut room = PARAMETERS_BYTES_MAX;
        paths
            .values_mut()
            .try_for_each(|item| put_in_place(item, &parameters, &mut room))?;
        let mut other = Self {
            paths,
            definitions,
            stamp: Sha256::digest(document).to_vec(),
        };
        let used = other.used(other.paths.values());
        other.definitions.retain(|name, _| used.contains(name));
        Some(other)
    }

    pub(crate) fn stamp(&self) -> &[u8] {
        &self.stamp
    }

    /// The definitions that these refer to, and all that those refer to.
    fn used<'a>(&'a self, roots: impl Iterator<Item = &'a Value>) -> BTreeSet<String> {
        let mut used = BTreeSet::new();
        let mut queue: Vec<&Value> = roots.collect();
        while let Some(value) = queue.pop() {
            match value {
                Value::Object(map) => {
                    let name = map.get("$ref").and_then(Value::as_str);
                    if let Some(name) = name.and_then(|name| name.strip_prefix(DEFINITIONS))
                        && used.insert(name.to_owned())
                    {
                        queue.extend(self.definitions.get(name));
                    }
                    queue.extend(map.values());
                }
                Value::Array(items) => queue.extend(items),
                _ => {}
            }
        }
        used
    }
}

/// Replaces references to shared parameters by what they refer to; `None` when that takes more than `room` bytes.
fn put_in_place(value: &mut Value, parameters: &Map<String, Value>, room: &mut usize) -> Option<()> {
    let reference = value["$ref"]
        .as_str()
        .and_then(|name| name.strip_prefix(PARAMETERS));
    if let Some(parameter) = reference.and_then(|name| parameters.get(name)) {
        *room = room.checked_sub(parameter.to_string().len())?;
        *value = parameter.clone();
        return Some(());
    }
    match value {
        Value::Object(map) => map
            .values_mut()
            .try_for_each(|one| put_in_place(one, parameters, room)),
        Value::Array(items) => items
            .iter_mut()
            .try_for_each(|one| put_in_place(one, parameters, room)),
        _ => Some(()),
    }
}

/// What the others add to a document.
#[derive(Default)]
pub(crate) struct Added {
    pub paths: BTreeMap<String, Value>,
    pub definitions: BTreeMap<String, Value>,
    /// More kinds that a definition of our own is for.
    kinds: HashMap<String, Vec<Value>>,
}

impl Added {
    /// `has_path` and `own` describe the document's existing content.
    pub(crate) fn of(
        others: &[&Other],
        has_path: impl Fn(&str) -> bool,
        own: impl Fn(&str) -> Option<Value>,
    ) -> Self {
        let mut added = Self::default();
        for other in others {
            let is_new = |path: &String| !has_path(path) && !added.paths.contains_key(path);
            let kept: Vec<(&String, &Value)> = other.paths.iter().filter(|(path, _)| is_new(path)).collect();
            let used = other.used(kept.iter().map(|(_, item)| *item));
            let names = added.place(other, &used, &own);
            for (path, item) in kept {
                added.paths.insert(path.clone(), renamed(item, &names));
            }
        }
        added
    }

    /// Takes the definitions over; gives the new names of those that get one.
    fn place(
        &mut self,
        other: &Other,
        used: &BTreeSet<String>,
        own: impl Fn(&str) -> Option<Value>,
    ) -> HashMap<String, String> {
        let found = used
            .iter()
            .filter_map(|name| Some((name, other.definitions.get(name)?)));
        let found: Vec<(&String, &Value)> = found.collect();
        let mut names = HashMap::new();
        let mut new = Vec::new();
        for (name, schema) in found {
            let (mut place, mut number) = (name.clone(), 1);
            loop {
                let known = self.definitions.get(&place).cloned().or_else(|| own(&place));
                let is_free = known.is_none() && (number == 1 || !other.definitions.contains_key(&place));
                if is_free {
                    new.push((place.clone(), schema));
                } else if known.is_some_and(|known| is_alike(&known, schema)) {
                    self.add_kinds(&place, schema);
                } else {
                    number += 1;
                    place = format!("{name}_v{number}");
                    continue;
                }
                break;
            }
            if place != *name {
                names.insert(name.clone(), place);
            }
        }
        for (place, schema) in new {
            self.definitions.insert(place, renamed(schema, &names));
        }
        names
    }

    fn add_kinds(&mut self, name: &str, schema: &Value) {
        let Some(kinds) = schema[KINDS].as_array() else {
            return;
        };
        match self.definitions.get_mut(name) {
            Some(definition) => join(definition, kinds),
            None => self
                .kinds
                .entry(name.to_owned())
                .or_default()
                .extend_from_slice(kinds),
        }
    }

    /// A definition of our own, for the others' kinds too.
    pub(crate) fn complete(&self, name: &str, definition: &mut Value) {
        if let Some(kinds) = self.kinds.get(name) {
            join(definition, kinds);
        }
    }
}

/// Equal but for the kinds they are for.
fn is_alike(one: &Value, other: &Value) -> bool {
    let (Some(one), Some(other)) = (one.as_object(), other.as_object()) else {
        return one == other;
    };
    let fields = |map: &Map<String, Value>| map.len() - usize::from(map.contains_key(KINDS));
    fields(one) == fields(other)
        && one
            .iter()
            .all(|(key, value)| key == KINDS || other.get(key) == Some(value))
}

/// Adds kinds that the definition is not for yet, in order.
fn join(definition: &mut Value, kinds: &[Value]) {
    let mut all = definition[KINDS].as_array().cloned().unwrap_or_default();
    all.extend_from_slice(kinds);
    let text = |kind: &Value, field: &str| kind[field].as_str().unwrap_or_default().to_owned();
    all.sort_by_cached_key(|kind| ["group", "version", "kind"].map(|field| text(kind, field)));
    all.dedup();
    definition[KINDS] = all.into();
}

fn renamed(value: &Value, names: &HashMap<String, String>) -> Value {
    match value {
        Value::Object(map) => {
            let field = |(key, value): (&String, &Value)| {
                let name = value.as_str().filter(|_| key == "$ref");
                let name = name.and_then(|name| names.get(name.strip_prefix(DEFINITIONS)?));
                let value = match name {
                    Some(name) => format!("{DEFINITIONS}{name}").into(),
                    None => renamed(value, names),
                };
                (key.clone(), value)
            };
            Value::Object(map.iter().map(field).collect())
        }
        Value::Array(items) => items.iter().map(|value| renamed(value, names)).collect(),
        plain => plain.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::check_references;
    use crate::{hash_with, v2, v2_protobuf};

    const VERSION: &str = "v1.36.0";
    const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

    fn kind(group: &str, kind: &str) -> Value {
        json!([{"group": group, "version": "v1", "kind": kind}])
    }

    /// A server of `group` whose `Thing` has the fields given; it knows DeleteOptions as we do, and its own ObjectMeta.
    fn server(group: &str, fields: &Value) -> Other {
        let own: Value = serde_json::from_slice(&v2(VERSION, &[], &[])).unwrap();
        let mut options = own["definitions"][format!("{META}.DeleteOptions")].clone();
        options[KINDS] = kind(group, "DeleteOptions");
        let reference = |name: &str| json!({"$ref": format!("{DEFINITIONS}{name}")});
        let mut definitions = json!({
            "example.Thing": {"properties": {"own": fields}, KINDS: kind(group, "Thing")},
            format!("{META}.ObjectMeta"): {"description": "as it was", "properties": {"name": {"type": "string"}}},
            format!("{META}.DeleteOptions"): options,
            "unused": {},
        });
        let preconditions = format!("{META}.Preconditions");
        definitions[&preconditions] = own["definitions"][&preconditions].clone();
        let body =
            json!({"name": "body", "in": "body", "schema": reference(&format!("{META}.DeleteOptions"))});
        let delete = json!({
            "parameters": [{"$ref": "#/parameters/pretty-1"}, body],
            "responses": {
                "200": {"description": "OK", "schema": reference("example.Thing")},
                "202": {"description": "Accepted", "schema": reference(&format!("{META}.ObjectMeta"))},
            },
        });
        let document = json!({
            "swagger": "2.0",
            "paths": {format!("/apis/{group}/v1/things"): {"delete": delete}, "/apis/apps/v1/": {"get": {}},
                "/healthz": {}},
            "parameters": {"pretty-1": {"name": "pretty", "in": "query", "type": "string"}},
            "definitions": definitions,
        });
        Other::read(document.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn others_are_part_of_the_whole() {
        let text = json!({"type": "string"});
        let (a, b, c) = (
            server("a.io", &text),
            server("b.io", &text),
            server("c.io", &json!({"type": "integer"})),
        );
        let whole: Value = serde_json::from_slice(&v2(VERSION, &[], &[&a, &b, &c])).unwrap();
        check_references(&whole, &whole);
        let (paths, definitions) = (&whole["paths"], whole["definitions"].as_object().unwrap());
        assert!(
            paths["/apis/apps/v1/"]["get"]["operationId"].is_string(),
            "ours is kept"
        );
        assert!(paths.get("/healthz").is_none() && !definitions.contains_key("unused"));
        assert_eq!(
            paths["/apis/a.io/v1/things"]["delete"]["parameters"][0]["name"],
            "pretty"
        );

        // Identical definitions are shared, and conflicting ones are renamed.
        let things: Vec<&String> = definitions
            .keys()
            .filter(|name| name.starts_with("example."))
            .collect();
        assert_eq!(things, ["example.Thing", "example.Thing_v2"]);
        let groups = |name: &str| -> Vec<&str> {
            let kinds = definitions[name][KINDS].as_array().unwrap().iter();
            kinds.map(|kind| kind["group"].as_str().unwrap()).collect()
        };
        assert_eq!(groups("example.Thing"), ["a.io", "b.io"]);
        let options = groups(&format!("{META}.DeleteOptions"));
        assert!(
            ["a.io", "apps", "c.io"]
                .iter()
                .all(|group| options.contains(group)),
            "{options:?}"
        );
        assert_eq!(
            definitions[&format!("{META}.ObjectMeta_v2")]["description"],
            "as it was"
        );
        assert_ne!(
            definitions[&format!("{META}.ObjectMeta")]["description"],
            "as it was"
        );
        let of_c = &paths["/apis/c.io/v1/things"]["delete"]["responses"]["200"]["schema"]["$ref"];
        assert_eq!(of_c, "#/definitions/example.Thing_v2");

        assert_ne!(
            hash_with("v2", VERSION, &[], &[&a]),
            hash_with("v2", VERSION, &[], &[&b])
        );
        let longer = v2_protobuf(VERSION, &[], &[&a]).len();
        assert!(longer > v2_protobuf(VERSION, &[], &[]).len());
    }

    #[test]
    fn what_tells_of_no_apis_is_none() {
        for document in [
            "",
            "[]",
            "{}",
            r#"{"paths": {"/healthz": {}}}"#,
            r#"{"paths": 1, "definitions": []}"#,
        ] {
            assert!(Other::read(document.as_bytes()).is_none(), "{document}");
        }
    }
}
