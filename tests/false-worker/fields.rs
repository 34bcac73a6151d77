//! The fields of a kind according to the cluster's OpenAPI documents, and false values for them.

use anyhow::Context;
use rand::Rng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use crate::api::{items, text};

/// Every false text has this word, so that it can be recognized wherever it ends up.
pub const MARK: &str = "FORGED";
/// Texts that would end a line, a string or a rule in a terminal, a unit, nftables, a shell or YAML.
const TEXTS: [&str; 8] = [
    "\u{1b}[31mFORGED\u{1b}[0m\u{7}",
    "a\nFORGED   Ready   Healthy\r\n",
    "\" } ; flush ruleset ; add table ip FORGED #",
    "a\nExecStartPre=/FORGED %n $(FORGED) \\",
    "../../FORGED\u{0}\u{202e}\u{9b}2J",
    "FORGED: {a: &a [*a, *a]} '",
    // Valid as a name and as a qualified name, so that they pass validation.
    "FORGED",
    "example.test/FORGED",
];
const LONG_BYTES: usize = 5000;
/// The server sets or checks these itself. A new pod can have no ephemeral containers.
const SKIPPED: [&str; 5] = [
    "apiVersion",
    "kind",
    "metadata.managedFields",
    "metadata.resourceVersion",
    "spec.ephemeralContainers",
];

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Member(String),
    /// The first item of a list.
    Item,
    /// An entry of a map.
    Entry,
}

/// A place for a value. Each step has what its container needs beside it to be valid.
#[derive(Clone, Debug, Default)]
pub struct Field {
    steps: Vec<(Step, Value)>,
    schema: Value,
}

pub fn false_text(random: &mut impl Rng) -> String {
    match random.random_range(0..=TEXTS.len()) {
        index if index < TEXTS.len() => TEXTS[index].to_owned(),
        _ => MARK.repeat(LONG_BYTES / MARK.len()),
    }
}

/// Each kind of false text, with one that is too long for any table.
pub fn false_texts() -> impl Iterator<Item = String> {
    TEXTS[..2]
        .iter()
        .map(|text| (*text).to_owned())
        .chain([MARK.repeat(2000)])
}

pub fn of_kind(document: &Value, kind: &str) -> anyhow::Result<Vec<Field>> {
    let schemas = &document["components"]["schemas"];
    let mut all = schemas
        .as_object()
        .into_iter()
        .flatten()
        .map(|(_, schema)| schema);
    let root = all.find(|schema| schema["x-kubernetes-group-version-kind"][0]["kind"] == kind);
    let mut fields = Vec::new();
    walk(
        schemas,
        root.with_context(|| format!("no schema for {kind}"))?,
        Field::default(),
        &mut fields,
    );
    Ok(fields)
}

fn resolve<'a>(schemas: &'a Value, schema: &'a Value) -> &'a Value {
    let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str());
    reference
        .and_then(|path| path.rsplit('/').next())
        .map_or(schema, |name| &schemas[name])
}

fn walk(schemas: &Value, schema: &Value, field: Field, fields: &mut Vec<Field>) {
    let schema = resolve(schemas, schema);
    let then = |step: Step, siblings: Value| {
        let mut next = field.clone();
        next.steps.push((step, siblings));
        next
    };
    if SKIPPED.contains(&field.name().as_str()) {
        return;
    }
    if let Some(members) = schema["properties"].as_object() {
        let siblings = plain_value(schemas, schema);
        for (name, member) in members {
            walk(
                schemas,
                member,
                then(Step::Member(name.clone()), siblings.clone()),
                fields,
            );
        }
    } else if schema["type"] == "array" {
        walk(schemas, &schema["items"], then(Step::Item, json!([])), fields);
    } else if schema["additionalProperties"].is_object() {
        walk(
            schemas,
            &schema["additionalProperties"],
            then(Step::Entry, json!({})),
            fields,
        );
    } else {
        let schema = json!({"type": schema["type"], "format": schema["format"]});
        fields.push(Field { schema, ..field });
    }
}

/// A value that is likely to be valid, with only the required members.
fn plain_value(schemas: &Value, schema: &Value) -> Value {
    let schema = resolve(schemas, schema);
    match text(&schema["type"]) {
        "object" => {
            let member = |name: &str| (name.to_owned(), plain_value(schemas, &schema["properties"][name]));
            Value::Object(items(&schema["required"]).map(text).map(member).collect())
        }
        "array" => json!([plain_value(schemas, &schema["items"])]),
        "boolean" => true.into(),
        "string" if schema["format"] == "date-time" => "2026-01-01T00:00:00Z".into(),
        "string" => schema["enum"].get(0).cloned().unwrap_or("a".into()),
        _ => 1.into(),
    }
}

impl Field {
    pub fn name(&self) -> String {
        let steps = self.steps.iter().map(|(step, _)| match step {
            Step::Member(name) => name,
            Step::Item => "0",
            Step::Entry => "*",
        });
        Vec::from_iter(steps).join(".")
    }

    pub fn is_text(&self) -> bool {
        !matches!(text(&self.schema["type"]), "boolean" | "integer" | "number")
            && self.schema["format"] != "date-time"
    }

    /// Whether its name says that it holds an address or a range.
    pub fn is_address(&self) -> bool {
        let name = self.name();
        let last = name.trim_end_matches(".0").rsplit('.').next().unwrap_or_default();
        self.is_text() && (last == "ip" || ["IP", "CIDR", "address"].iter().any(|part| last.contains(part)))
    }

    pub fn false_value(&self, random: &mut impl Rng) -> Value {
        let choices = match text(&self.schema["type"]) {
            "boolean" => vec![json!(true), json!(false)],
            "integer" | "number" if self.schema["format"] == "int64" => {
                vec![json!(-1), json!(0), json!(i64::MAX)]
            }
            "integer" | "number" => vec![json!(-1), json!(0), json!(22), json!(i32::MAX)],
            _ if self.is_text() => return false_text(random).into(),
            _ => vec![
                json!("0001-01-01T00:00:00Z"),
                json!("9999-12-31T23:59:59Z"),
                json!("9999-12-31T23:59:59.999999Z"),
            ],
        };
        choices.choose(random).cloned().unwrap_or_default()
    }

    /// Returns `object` with this field set. The entry of a map gets the key `key`.
    pub fn set(&self, object: &Value, key: &str, value: Value) -> Value {
        let mut changed = object.clone();
        let mut place = &mut changed;
        for (step, siblings) in &self.steps {
            if place.is_null() {
                place.clone_from(siblings);
            }
            if *step == Step::Item && place.get(0).is_none() {
                *place = json!([null]);
            }
            place = match step {
                Step::Member(name) => &mut place[name],
                Step::Item => &mut place[0],
                Step::Entry => &mut place[key],
            };
        }
        *place = value;
        changed
    }
}
