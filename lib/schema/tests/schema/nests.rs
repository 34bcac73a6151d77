//! Valid nests for every recursive reader of objects. Each is refused for its depth, or passes every later step.
//!
//! The fuzz target `nests` includes this file.

use keelson_schema::decode::{self, DEPTH_MAX, Encoding, Strictness};
use keelson_schema::types::TypeDef;
use keelson_schema::{json, managed, patch, protobuf, types, yaml};
use keelson_testkit::nests::Choices;
use serde_json::{Value, json};

pub const CHECKS: [fn(&mut Choices<'_>); 6] = [
    embedded_json,
    yaml_text,
    schema_in_json,
    schema_in_protobuf,
    patches,
    field_sets,
];

const NOW: &str = "2026-01-01T00:00:00Z";
/// No level below adds more than two, so this many are within the limit in every place.
const SHALLOW: usize = DEPTH_MAX / 2 - 8;
const JSON_LEVELS: &[(&str, &str)] = &[
    ("[", "]"),
    ("[0,", r#","]"]"#),
    (r#"{"a":"#, "}"),
    (r#"{"a":0,"a":"#, r#","\"}":null}"#),
];

fn revision() -> &'static TypeDef {
    types::of("apps", "v1", "ControllerRevision").unwrap()
}

fn definition() -> &'static TypeDef {
    types::of("apiextensions.k8s.io", "v1", "CustomResourceDefinition").unwrap()
}

/// `content` within the protobuf fields `path`, outermost first.
fn within(path: &[usize], content: &[u8]) -> Vec<u8> {
    let varint = |value: usize| {
        let count = value.max(1).ilog2() / 7 + 1;
        (0..count).map(move |index| (value >> (7 * index)) as u8 & 0x7f | u8::from(index + 1 < count) << 7)
    };
    let mut reversed = Vec::from_iter(content.iter().rev().copied());
    for number in path.iter().rev() {
        reversed.extend(varint(number << 3 | 2).chain(varint(reversed.len())).rev());
    }
    reversed.into_iter().rev().collect()
}

/// The decoded object, which can be written in every encoding, owned and applied. `None` if it is too deep.
fn decoded(bytes: &[u8], encoding: Encoding, def: &TypeDef, depth: usize) -> Option<Value> {
    let object = match decode::body(bytes, encoding, def, Strictness::Warn, None) {
        Ok(decoded) => decoded.value,
        Err(error) => {
            assert!(depth > SHALLOW, "{depth} levels in {encoding:?}: {error}");
            return None;
        }
    };
    assert_eq!(
        decode::untyped(&json::pretty(&json::to_vec(&object, def))).as_ref(),
        Ok(&object)
    );
    assert_eq!(
        yaml::to_value(yaml::to_string(&object).as_bytes()).as_ref(),
        Ok(&object)
    );
    protobuf::encode_as(&object, def).unwrap();
    let mut owned = object.clone();
    managed::update(None, &mut owned, def, "m", "", NOW);
    _ = managed::apply(Some(&owned), &object, def, "n", true, "", NOW);
    Some(object)
}

fn embedded_json(choices: &mut Choices<'_>) {
    let depth = choices.depth(DEPTH_MAX);
    let data = choices.text(JSON_LEVELS, depth, "1");
    let text = format!(r#"{{"data":{data}}}"#);
    let framed = protobuf::frame("apps/v1", "ControllerRevision", &within(&[2, 1], data.as_bytes()));
    let is_accepted = [
        (text.as_bytes(), Encoding::Json),
        (format!("#\n{text}").as_bytes(), Encoding::Yaml),
        (&framed, Encoding::Protobuf),
    ]
    .map(|(bytes, encoding)| decoded(bytes, encoding, revision(), depth).is_some());
    assert_eq!(is_accepted, [is_accepted[0]; 3], "{depth} levels");
}

fn yaml_text(choices: &mut Choices<'_>) {
    const FLOW: &[(&str, &str)] = &[
        ("[", "]"),
        ("{a: ", "}"),
        ("[a: ", "]"),
        ("!!seq [", "]"),
        ("{<<: {a: ", "}}"),
    ];
    let depth = choices.depth(DEPTH_MAX);
    let text = match choices.below(3) {
        0 => format!("data: {}", choices.text(FLOW, depth, "1")),
        1 => format!("data:\n  {}1", "- ".repeat(depth)),
        // Each anchor holds an alias of the one before it.
        _ => (0..depth.div_ceil(8)).fold("data:\n- &k0 1\n".to_owned(), |text, index| {
            let value = choices.text(FLOW, 8.min(depth - 8 * index), &format!("*k{index} "));
            text + &format!("- &k{} {value}\n", index + 1)
        }),
    };
    decoded(text.as_bytes(), Encoding::Yaml, revision(), depth);
}

fn schema_in_json(choices: &mut Choices<'_>) {
    const LEVELS: &[(&str, &str)] = &[
        (r#"{"not":"#, "}"),
        (r#"{"items":"#, "}"),
        (r#"{"items":["#, "]}"),
        (r#"{"allOf":["#, "]}"),
        (r#"{"additionalProperties":"#, "}"),
        (r#"{"properties":{"a":"#, "}}"),
        (r#"{"dependencies":{"a":"#, "}}"),
    ];
    let depth = choices.depth(DEPTH_MAX);
    let schema = choices.text(LEVELS, depth, "{}");
    let text = format!(r#"{{"spec":{{"versions":[{{"schema":{{"openAPIV3Schema":{schema}}}}}]}}}}"#);
    decoded(text.as_bytes(), Encoding::Json, definition(), depth);
}

/// Messages, and then JSON in the innermost one's `default`.
fn schema_in_protobuf(choices: &mut Choices<'_>) {
    const LEVELS: &[&[usize]] = &[&[28], &[24, 1], &[24, 2], &[25], &[30, 2], &[29, 2], &[32, 2, 1]];
    let depth = choices.depth(DEPTH_MAX);
    let embedded = choices.below(depth + 1);
    let levels = choices.levels(LEVELS, depth - embedded).concat();
    let default = choices.text(JSON_LEVELS, embedded, "1");
    let message = within(
        &[&[2, 7, 4, 1], &levels[..], &[8, 1]].concat(),
        default.as_bytes(),
    );
    let framed = protobuf::frame("apiextensions.k8s.io/v1", "CustomResourceDefinition", &message);
    decoded(&framed, Encoding::Protobuf, definition(), depth);
}

/// An object and a patch that are each within the limit.
fn patches(choices: &mut Choices<'_>) {
    let depths = [(); 2].map(|()| choices.below(DEPTH_MAX - 2));
    let [object, change] = depths.map(|depth| {
        let data = (0..depth).fold(json!(1), |inner, _| json!({"a": inner}));
        json!({"data": data})
    });
    for merged in [
        patch::merge_patch(&object, &change),
        patch::strategic_merge(&object, &change, revision()),
    ] {
        assert_eq!(merged.as_ref(), Ok(&change));
    }
    // Each operation puts a nest into the innermost place, so their depths add up.
    let (mut depth, mut operations) = (depths[0], Vec::new());
    for _ in 0..=choices.below(10) {
        let path = format!("/data{}", "/a".repeat(depth));
        let (operation, added) = match choices.flag() {
            true => (json!({"op": "copy", "from": "/data", "path": path}), depth),
            false => (
                json!({"op": "add", "path": path, "value": change["data"]}),
                depths[1],
            ),
        };
        operations.push(operation);
        depth += added;
    }
    let patched = patch::json_patch(&object, &operations.into());
    assert_eq!(patched.is_ok(), depth < DEPTH_MAX, "{depth} levels");
}

/// A field set, whose keys hold JSON in turn.
fn field_sets(choices: &mut Choices<'_>) {
    const LEVELS: &[(&str, &str)] = &[
        (r#"{"f:a":"#, "}"),
        (r#"{".":{},"i:0":"#, "}"),
        (r#"{"k:{\"a\":1}":"#, "}"),
    ];
    let [depth, key_depth] = [(); 2].map(|()| choices.depth(DEPTH_MAX));
    let key = format!(
        r#"{}:{{"a":{}}}"#,
        choices.pick(&["k", "v"]),
        choices.text(JSON_LEVELS, key_depth, "1")
    );
    let fields = choices.text(LEVELS, depth, &json!({key: {}}).to_string());
    let entry = json!({"manager": "o", "operation": "Apply", "apiVersion": "apps/v1", "fieldsType": "FieldsV1",
        "fieldsV1": "?"});
    let text = json!({"metadata": {"managedFields": [entry]}}).to_string();
    decoded(
        text.replace(r#""?""#, &fields).as_bytes(),
        Encoding::Json,
        revision(),
        depth,
    );
}
