//! Validates the OpenAPI schema of a CRD version.
//!
//! As upstream, there are three stages, and each runs only if the one before found nothing: structural rules, default
//! values, CEL rules. The checks of individual keywords always run.

mod cel_rules;
mod defaults;
mod keywords;
mod list_types;
mod structure;
#[cfg(test)]
mod tests;
mod waivers;

use keelson_cel::Work;
use keelson_cel::schema::{Declaration, Untyped};
use keelson_machinery::{Cursor, FieldErrors, Value};

use crate::{check, custom};

pub(super) use defaults::prune_metadata;
pub(super) use waivers::Waiver;

/// How deeply schemas may nest.
const DEPTH_MAX: usize = 64;
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const LIST_TYPE: &str = "x-kubernetes-list-type";
const LIST_KEYS: &str = "x-kubernetes-list-map-keys";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const VALIDATIONS: &str = "x-kubernetes-validations";
const UNSUPPORTED: &[&str] = &[
    "id",
    "additionalItems",
    "patternProperties",
    "definitions",
    "dependencies",
    "$ref",
];
/// The properties that every resource has.
const RESOURCE_FIELDS: &[&str] = &["apiVersion", "kind", "metadata"];

/// Validates an `openAPIV3Schema`. The errors of `waived` rules are listed too, but hide no others.
pub(super) fn validate(root: &Cursor, has_status: bool, waived: &[Waiver]) -> FieldErrors {
    let mut e = FieldErrors::default();
    let Some(nodes) = all_nodes(root) else {
        e.forbidden(root.path(), "schema is nested too deeply");
        return e;
    };
    if has_status {
        root_with_status(&mut e, root);
    }
    if is_set(root.value(), "nullable") {
        e.forbidden(
            root.child("nullable").path(),
            "nullable cannot be true at the root",
        );
    }
    let uses = |keyword: &str| nodes.iter().any(|node| is_set(node, keyword));
    let readable = nodes.iter().all(|node| unsupported(node).is_none());
    let before = e.0.len();
    if readable {
        e.extend(structure::validate(root));
    }
    if readable && e.0.len() == before {
        defaults::validate(&mut e, root);
    }
    let compile_rules = readable && e.0.len() == before && uses(VALIDATIONS);
    let declared = compile_rules.then(|| Declaration::new(root.value(), "selfType", true, Untyped::Hidden));
    e.extend(keywords::validate(
        root,
        compile_rules,
        declared.flatten().as_deref(),
        waived,
    ));
    if e.is_empty() && uses("$schema") {
        e.invalid(root.path(), "", "OpenAPIV3Schema 'schema' is not supported");
    }
    e
}

/// Why a schema cannot be read as a structural one.
pub(super) fn why_unreadable(root: &Cursor) -> Option<String> {
    all_nodes(root)?.into_iter().find_map(unsupported)
}

/// The structural rules that a stored, readable schema breaks. The answer does not depend on the work that a request has left.
pub(super) fn structural_errors(root: &Cursor) -> FieldErrors {
    let validate = || structure::validate(root);
    all_nodes(root).map_or_else(FieldErrors::default, |_| Work::for_request().run(validate))
}

/// Whether a schema has a default value anywhere.
pub(super) fn has_defaults(root: &Value) -> bool {
    let nodes = all_nodes(&Cursor::root(root)).unwrap_or_default();
    nodes.iter().any(|node| is_set(node, "default"))
}

/// Whether a schema uses an extension that requires it to be structural.
pub(super) fn uses_extensions(root: &Value) -> bool {
    const EXTENSIONS: &[&str] = &[
        EMBEDDED,
        INT_OR_STRING,
        LIST_KEYS,
        LIST_TYPE,
        PRESERVE,
        VALIDATIONS,
    ];
    let nodes = all_nodes(&Cursor::root(root)).unwrap_or_default();
    nodes
        .iter()
        .any(|node| EXTENSIONS.iter().any(|keyword| is_set(node, keyword)))
}

fn unsupported(node: &Value) -> Option<String> {
    match UNSUPPORTED
        .iter()
        .chain(&["$schema"])
        .find(|keyword| is_set(node, keyword))
    {
        Some(keyword) => Some(format!(
            "OpenAPIV3Schema '{}' is not supported",
            keyword.replace("$schema", "schema")
        )),
        None if node["items"].is_array() => {
            Some("OpenAPIV3Schema 'items' must be a schema, but is an array".to_owned())
        }
        None if node[PRESERVE] == false => {
            Some(format!("internal error: '{PRESERVE}' must be true or undefined"))
        }
        None => None,
    }
}

/// The formats in a schema that validation ignores.
pub fn unrecognized_formats(root: &Value) -> Vec<&str> {
    let nodes = all_nodes(&Cursor::root(root)).unwrap_or_default().into_iter();
    let ignored = nodes.filter(|node| is_set(node, "format") && custom::recognized_format(node).is_none());
    ignored.filter_map(|node| node["format"].as_str()).collect()
}

/// The schema and all its subschemas, or `None` if they nest too deeply.
fn all_nodes<'a>(root: &Cursor<'a>) -> Option<Vec<&'a Value>> {
    let (mut nodes, mut pending) = (Vec::new(), vec![(root.clone(), DEPTH_MAX)]);
    while let Some((node, levels_left)) = pending.pop() {
        nodes.push(node.value());
        let properties = node.child("properties").entries().map(|(_, property)| property);
        let elements = ["items", "additionalProperties"]
            .into_iter()
            .filter_map(|keyword| subschema(&node, keyword));
        for child in properties.chain(elements).chain(alternatives(&node)) {
            pending.push((child, levels_left.checked_sub(1)?));
        }
    }
    Some(nodes)
}

fn subschema<'a>(c: &Cursor<'a>, keyword: &str) -> Option<Cursor<'a>> {
    c.value()[keyword].is_object().then(|| c.child(keyword))
}

/// The subschemas under `not`, `allOf`, `oneOf` and `anyOf`.
fn alternatives<'a>(c: &Cursor<'a>) -> Vec<Cursor<'a>> {
    let lists = ["allOf", "oneOf", "anyOf"]
        .into_iter()
        .filter(|keyword| is_set(c.value(), keyword));
    subschema(c, "not")
        .into_iter()
        .chain(lists.flat_map(|keyword| c.child(keyword).items()))
        .collect()
}

fn property<'a>(c: &Cursor<'a>, name: &str) -> Cursor<'a> {
    Cursor::at(
        &c.value()["properties"][name],
        c.path().child("properties").key(name),
    )
}

/// Whether a keyword is given. For most keywords an empty or false value is the same as none.
fn is_set(schema: &Value, keyword: &str) -> bool {
    const SET_WHEN_EMPTY: &[&str] = &[
        "$ref",
        "additionalItems",
        "additionalProperties",
        "default",
        "items",
        "not",
        LIST_TYPE,
        MAP_TYPE,
    ];
    let value = &schema[keyword];
    !value.is_null()
        && (value.is_number() || SET_WHEN_EMPTY.contains(&keyword) || !Cursor::root(value).is_zero())
}

/// Reports a keyword that does not have the value another keyword requires.
fn expect(e: &mut FieldErrors, keyword: &Cursor, wanted: &str, condition: &str) {
    let detail = format!("must be {wanted} if {condition}");
    match keyword.str() {
        "" => e.required(keyword.path(), detail),
        found if found != wanted => check::invalid_str(e, keyword, detail),
        _ => {}
    }
}

/// Status updates are validated against `properties[status]` alone, so the root may not constrain the status.
fn root_with_status(e: &mut FieldErrors, root: &Cursor) {
    const REFUSED: &[&str] = &[
        "$schema",
        "additionalProperties",
        "allOf",
        "anyOf",
        "default",
        "enum",
        "maxProperties",
        "minProperties",
        "not",
        "nullable",
        "oneOf",
        EMBEDDED,
        INT_OR_STRING,
        LIST_KEYS,
        LIST_TYPE,
        MAP_TYPE,
    ];
    const WHERE: &str = "at the root of the schema if the status subresource is enabled";
    let kind = root.child("type");
    if !matches!(kind.str(), "" | "object") {
        check::invalid_str(
            e,
            &kind,
            format!("only \"object\" is allowed as the type {WHERE}"),
        );
    } else if REFUSED
        .iter()
        .chain(UNSUPPORTED)
        .any(|keyword| is_set(root.value(), keyword))
    {
        let detail = format!(
            "only [Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength \
             Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example \
             XPreserveUnknownFields XValidations] fields are allowed {WHERE}"
        );
        check::invalid(e, root, detail);
    }
}
