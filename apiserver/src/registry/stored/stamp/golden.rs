//! Checks that `defaults.tsv` changes whenever a kind's defaults do.
//!
//! A kind's digest covers what defaulting changes in generated objects, so a new field without a default leaves it
//! alone. The objects cannot meet every condition. The row `sources` therefore changes with the text of the defaulting
//! code, to prompt a check by hand. No stamp depends on that row.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keelson_machinery::Value;
use keelson_schema::decode;
use keelson_schema::types::{Shape, TypeDef};
use serde_json::{Map, json};

use super::{TABLE, revision, version};
use crate::cache::Progress;
use crate::registry::{Hub, Registry};
use crate::storage::Etcd;

const HEADER: &str =
    "# Definition, revision (raised with each change), digest of its defaults. See stamp/golden.rs.\n";

/// For each generated object, how many in eight of its structs and of its other fields are present.
const DENSITIES: [(u64, u64); 12] = [
    (0, 0),
    (8, 0),
    (8, 8),
    (4, 0),
    (6, 0),
    (6, 4),
    (7, 2),
    (7, 4),
    (7, 6),
    (8, 2),
    (8, 4),
    (8, 6),
];

/// Values that defaults depend on.
const WORDS: [&str; 10] = [
    "",
    "a:1",
    "a:latest",
    "ClientIP",
    "Container",
    "LoadBalancer",
    "NodePort",
    "RollingUpdate",
    "User",
    "Webhook",
];

/// Files that only defaulting uses, or mostly. Of other files, the functions with `default` in their names count.
const DEFAULTING_FILES: [&str; 4] = ["defaults.rs", "quantities.rs", "set.rs", "whole.rs"];

/// A choice that depends only on the seed and the field's path, so that a new field changes no other.
#[derive(Clone, Copy)]
struct Dice(u64);

impl Dice {
    fn of(self, name: &str) -> Self {
        let mixed =
            (self.0 ^ u64::from(crc32fast::hash(name.as_bytes()))).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self(mixed ^ (mixed >> 29))
    }

    fn below(self, bound: u64) -> u64 {
        (self.0 >> 40) % bound
    }

    fn pick<T: Copy + Into<Value>>(self, values: &[T]) -> Value {
        values[self.of("value").below(values.len() as u64) as usize].into()
    }
}

struct Generator {
    density: (u64, u64),
    /// The definitions being generated. Some contain themselves.
    open: Vec<String>,
}

impl Generator {
    fn object(&mut self, def: &TypeDef, dice: Dice) -> Value {
        let mut fields = Map::new();
        if self.open.iter().any(|name| *name == def.name) {
            return Value::Object(fields);
        }
        self.open.push(def.name.to_string());
        for field in &def.fields {
            let dice = dice.of(&field.name);
            let density = match field.shape.object() {
                Some(_) => self.density.0,
                None => self.density.1,
            };
            if dice.below(8) < density {
                fields.insert(field.name.to_string(), self.value(&field.shape, dice));
            }
        }
        self.open.pop();
        Value::Object(fields)
    }

    fn value(&mut self, shape: &Shape, dice: Dice) -> Value {
        match shape {
            Shape::Object(def) => self.object(def, dice),
            Shape::List(item) => Value::Array(vec![self.value(item, dice)]),
            Shape::Map(item) => Value::Object(Map::from_iter([("cpu".to_owned(), self.value(item, dice))])),
            Shape::String => dice.pick(&WORDS),
            Shape::Bool => dice.pick(&[false, true]),
            Shape::Int32 | Shape::Int64 | Shape::Double | Shape::IntOrString => dice.pick(&[-1_i64, 0, 3]),
            Shape::Quantity => dice.pick(&["0", "100u", "2"]),
            Shape::Bytes => json!("eA=="),
            Shape::Time => json!("2026-01-01T00:00:00Z"),
            Shape::MicroTime => json!("2026-01-01T00:00:00.000000Z"),
            Shape::Duration => json!("1s"),
            Shape::Strings => json!(["a"]),
            _ => json!({}),
        }
    }
}

fn differences(path: &str, before: &Value, after: &Value, found: &mut BTreeSet<String>) {
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            for name in old
                .keys()
                .chain(new.keys().filter(|name| !old.contains_key(*name)))
            {
                differences(&format!("{path}.{name}"), &before[name], &after[name], found);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (old, new) in old.iter().zip(new) {
                differences(path, old, new, found);
            }
        }
        _ => {
            found.insert(format!("{path}: {before} -> {after}\n"));
        }
    }
}

fn digest(def: &TypeDef, set_defaults: impl Fn(&mut Value)) -> u32 {
    let mut found = BTreeSet::new();
    for (density, seed) in DENSITIES.into_iter().zip(1..) {
        let open = Vec::new();
        let before = Generator { density, open }.object(def, Dice(seed));
        let mut after = before.clone();
        set_defaults(&mut after);
        differences(&seed.to_string(), &before, &after, &mut found);
    }
    crc32fast::hash(found.into_iter().collect::<String>().as_bytes())
}

fn digest_of_kind(hub: &Hub) -> u32 {
    digest(&hub.def, |object| {
        hub.kind.set_defaults(object);
        decode::complete(object, &hub.def);
    })
}

/// Hashes the defaulting code below a path, without comments and tests.
fn hash_sources(path: &Path, hasher: &mut crc32fast::Hasher) {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).unwrap();
        for entry in BTreeSet::from_iter(entries.map(|entry| entry.unwrap().path())) {
            hash_sources(&entry, hasher);
        }
        return;
    }
    let is_whole = DEFAULTING_FILES.iter().any(|name| path.ends_with(name));
    let text = std::fs::read_to_string(path).unwrap_or_default();
    // The indentation of the function that is being hashed.
    let mut inside = None;
    for line in text.lines().take_while(|line| *line != "mod tests {") {
        let code = line.trim_start();
        if code.starts_with("//") {
            continue;
        }
        let indent = line.len() - code.len();
        let name = code
            .split_once("fn ")
            .and_then(|(_, rest)| rest.split('(').next());
        if inside.is_none() && name.is_some_and(|name| name.contains("default")) {
            inside = Some(indent);
        }
        if is_whole || inside.is_some() {
            hasher.update(code.as_bytes());
        }
        if inside == Some(indent) && code.ends_with('}') {
            inside = None;
        }
    }
}

#[tokio::test]
async fn table_records_the_defaults_of_every_stored_kind() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let registry = Registry::new(&Progress::start(Etcd::nowhere(), "/progress"));
    let mut digests = BTreeMap::new();
    for hub in registry
        .hubs()
        .iter()
        .filter(|hub| !hub.storage_prefix.is_empty())
    {
        digests.insert(hub.def.name.to_string(), digest_of_kind(hub));
    }
    let mut sources = crc32fast::Hasher::new();
    hash_sources(&root.join("kinds/src"), &mut sources);
    digests.insert("sources".to_owned(), sources.finalize());
    let rows = digests.iter().map(|(name, digest)| {
        let digest = format!("{digest:08x}");
        let next = |row: &str| revision(row).unwrap() + u32::from(!row.ends_with(&digest));
        format!("{name}\t{}\t{digest}\n", version(name).map_or(1, next))
    });
    let table = format!("{HEADER}{}", rows.collect::<String>());
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(root.join("src/registry/stored/defaults.tsv"), table).unwrap();
        return;
    }
    let changed = Vec::from_iter(table.lines().filter(|row| !TABLE.lines().any(|old| old == *row)));
    assert!(
        table == TABLE,
        "defaults.tsv is outdated: {changed:#?}\nRun this test with UPDATE=1. \
         If you changed the defaults of a kind that is not listed here, also raise its revision."
    );
}

#[test]
fn digest_changes_with_a_nested_default_but_not_with_other_fields() {
    let of = |kind| keelson_schema::types::of("", "v1", kind).unwrap();
    let pull_policy = |policy: &'static str| {
        digest(of("Pod"), move |pod| {
            if let Some(Value::Object(container)) = pod.pointer_mut("/spec/containers/0") {
                container.entry("imagePullPolicy").or_insert(policy.into());
            }
        })
    };
    assert_ne!(pull_policy("Always"), pull_policy("Never"));
    assert_eq!(digest(of("Secret"), |_| {}), digest(of("ConfigMap"), |_| {}));
}
