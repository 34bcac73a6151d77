//! Walks a schema and checks each node's keywords in the context of its ancestors.

use keelson_cel::schema::Declaration;
use keelson_machinery::{Cursor, FieldErrors};

use super::cel_rules::{self, Compiler, Scope};
use super::{EMBEDDED, LIST_TYPE, MAP_TYPE, PRESERVE, RESOURCE_FIELDS, UNSUPPORTED, VALIDATIONS};
use super::{Waiver, alternatives, is_set, list_types, subschema};
use crate::check;

const TYPES: &[&str] = &["array", "boolean", "integer", "number", "object", "string"];

pub(super) fn validate(
    root: &Cursor,
    compile_rules: bool,
    declared: Option<&Declaration>,
    waived: &[Waiver],
) -> FieldErrors {
    let mut walk = Walk {
        errors: FieldErrors::default(),
        compiler: compile_rules.then(Compiler::default),
        waived,
    };
    let context = Context {
        in_metadata: false,
        defaults_forbidden: None,
        scope: Scope::root(declared),
    };
    walk.node(root, &context, true);
    if let Some(compiler) = walk.compiler {
        walk.errors.extend(compiler.finish(root.path()));
    }
    walk.errors
}

#[derive(Clone)]
struct Context<'a> {
    in_metadata: bool,
    /// Why no default may be set here.
    defaults_forbidden: Option<String>,
    scope: Scope<'a>,
}

struct Walk<'a> {
    errors: FieldErrors,
    compiler: Option<Compiler>,
    waived: &'a [Waiver],
}

impl Walk<'_> {
    fn node(&mut self, c: &Cursor, context: &Context, is_root: bool) {
        let before = self.errors.0.len();
        own_keywords(&mut self.errors, c, context);
        self.children(c, context, is_root);
        list_types::validate(&mut self.errors, c);
        if !is_set(c.value(), VALIDATIONS) {
            return;
        }
        let rules = c.child(VALIDATIONS);
        for rule in rules.items() {
            cel_rules::validate_fields(&mut self.errors, &rule, c.value());
        }
        // Type errors caused by a broken schema would only confuse. A waived error must not hide those of the rules.
        let mut found = self.errors.0[before..].iter();
        if let Some(compiler) = &mut self.compiler
            && found.all(|error| Waiver::of(error).is_some_and(|rule| self.waived.contains(&rule)))
        {
            compiler.check(&rules, c.value(), &context.scope);
        }
    }

    fn children(&mut self, c: &Cursor, context: &Context, is_root: bool) {
        let schema = c.value();
        if let Some(values) = subschema(c, "additionalProperties") {
            let mut inner = context.clone();
            inner.scope.enter_element(&schema["maxProperties"]);
            if context.in_metadata {
                inner.defaults_forbidden =
                    Some("inside additionalProperties applying to object metadata".to_owned());
            }
            self.node(&values, &inner, false);
        }
        for (name, field) in c.child("properties").entries() {
            let mut inner = context.clone();
            inner.scope.enter_property(name);
            if is_set(schema, "additionalProperties") {
                inner.scope.repeat(&schema["maxProperties"]);
            }
            if !matches!(schema[MAP_TYPE].as_str(), None | Some("atomic" | "granular")) {
                inner.scope.unkeyed_list.get_or_insert_with(|| c.path().clone());
            }
            if RESOURCE_FIELDS.contains(&name) {
                inner.in_metadata |= is_root || is_set(schema, EMBEDDED);
                if is_root {
                    inner.defaults_forbidden = Some(format!("in top-level {name}"));
                }
            }
            self.node(&field, &inner, false);
        }
        for alternative in alternatives(c) {
            self.node(&alternative, context, false);
        }
        if let Some(items) = subschema(c, "items") {
            let mut inner = context.clone();
            inner.scope.enter_element(&schema["maxItems"]);
            if schema[LIST_TYPE] != "map" {
                inner.scope.unkeyed_list.get_or_insert_with(|| c.path().clone());
            }
            self.node(&items, &inner, false);
        }
    }
}

fn own_keywords(e: &mut FieldErrors, c: &Cursor, context: &Context) {
    let schema = c.value();
    if is_set(schema, "type") {
        check::supported(e, &c.child("type"), TYPES);
    }
    if let Some(reason) = &context.defaults_forbidden
        && is_set(schema, "default")
    {
        e.forbidden(c.child("default").path(), format!("must not be set {reason}"));
    }
    for keyword in UNSUPPORTED.iter().filter(|keyword| is_set(schema, keyword)) {
        e.forbidden(c.child(keyword).path(), format!("{keyword} is not supported"));
    }
    let mut forbid = |keyword: &str, applies: bool, detail: &str| {
        if applies && is_set(schema, keyword) {
            e.forbidden(c.child(keyword).path(), detail);
        }
    };
    forbid(
        "type",
        schema["type"] == "null",
        "type cannot be set to null, use nullable as an alternative",
    );
    forbid(
        "items",
        schema["items"].is_array(),
        "items must be a schema object and not an array",
    );
    forbid(
        EMBEDDED,
        context.in_metadata,
        "must not be used inside of resource meta",
    );
    forbid(
        "uniqueItems",
        true,
        "uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
    );
    forbid(
        "additionalProperties",
        is_set(schema, "properties") && schema["additionalProperties"] != true,
        "additionalProperties and properties are mutual exclusive",
    );
    if schema[PRESERVE] == false {
        check::invalid(e, &c.child(PRESERVE), "must be true or undefined");
    }
}
