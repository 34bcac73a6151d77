//! Request matching of webhooks and policies: rules, selectors and match conditions.

use std::collections::HashSet;

use keelson_cel::admission::{self, Extras};
use keelson_cel::{Environment, Program, Type};
use keelson_machinery::{Cursor, FieldErrors, Value, names};
use serde_json::Map;

use crate::{check, set};

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const CONDITIONS_MAX: usize = 64;

/// `matchPolicy` and the selectors: everything unless said otherwise.
pub fn set_defaults(obj: &mut Value) {
    set::absent(obj, "matchPolicy", "Equivalent");
    for selector in ["namespaceSelector", "objectSelector"] {
        set::absent(obj, selector, Map::new());
    }
    for list in ["rules", "resourceRules", "excludeResourceRules"] {
        for rule in set::items(obj, list) {
            set::absent(rule, "scope", "*");
        }
    }
}

/// A `RuleWithOperations`.
pub fn rule(e: &mut FieldErrors, c: &Cursor) {
    let operations = c.child("operations");
    alone(e, &operations, "operations");
    for operation in operations.items() {
        check::supported(e, &operation, OPERATIONS);
    }
    alone(e, &c.child("apiGroups"), "API groups");
    let versions = c.child("apiVersions");
    alone(e, &versions, "API versions");
    for version in versions.items() {
        check::required(e, &version);
    }
    resources(e, &c.child("resources"));
    check::one_of_or_absent(e, &c.child("scope"), &["*", "Cluster", "Namespaced"]);
}

/// At least one; the wildcard has no company.
fn alone(e: &mut FieldErrors, list: &Cursor, what: &str) {
    if list.is_empty() {
        e.required(list.path(), "");
    } else if list.len() > 1 && list.items().any(|one| one.str() == "*") {
        let detail = format!("if '*' is present, must not specify other {what}");
        check::invalid(e, list, detail);
    }
}

/// A wildcard already covers what stands beside it.
fn resources(e: &mut FieldErrors, list: &Cursor) {
    check::required(e, list);
    let (mut all_parts_of, mut part_of_all) = (HashSet::new(), HashSet::new());
    for one in list.items() {
        if !check::required(e, &one) {
            continue;
        }
        let Some((resource, part)) = one.str().split_once('/') else {
            continue;
        };
        for (covered, by) in [
            (all_parts_of.contains(&resource), format!("{resource}/*")),
            (part_of_all.contains(&part), format!("*/{part}")),
        ] {
            if covered {
                let detail = format!("if '{by}' is present, must not specify {}", one.str());
                check::invalid_str(e, &one, detail);
            }
        }
        if part == "*" {
            all_parts_of.insert(resource);
        }
        if resource == "*" {
            part_of_all.insert(part);
        }
    }
    let names: Vec<&str> = list.items().map(|one| one.str()).collect();
    if names.len() > 1 && names.contains(&"*/*") {
        check::invalid(e, list, "if '*/*' is present, must not specify other resources");
    }
    // Upstream looks at the last of them alone.
    let last = names.iter().rfind(|name| !name.is_empty() && !name.contains('/'));
    if names.contains(&"*") && last.is_some_and(|last| *last != "*") {
        let detail = "if '*' is present, must not specify other resources without subresources";
        check::invalid(e, list, detail);
    }
}

/// `matchPolicy` of a webhook or of `matchResources`.
pub fn policy(e: &mut FieldErrors, c: &Cursor) {
    check::one_of_or_absent(e, &c.child("matchPolicy"), &["Equivalent", "Exact"]);
}

/// `namespaceSelector` and `objectSelector`.
pub fn selectors(e: &mut FieldErrors, c: &Cursor) {
    check::label_selector(e, &c.child("namespaceSelector"));
    check::label_selector(e, &c.child("objectSelector"));
}

/// `matchConditions`: named expressions that say yes or no. `params`: they may speak of the policy's parameters.
pub fn conditions(e: &mut FieldErrors, list: &Cursor, params: bool) {
    if list.is_empty() {
        return;
    }
    if list.len() > CONDITIONS_MAX {
        // That many expressions are not worth compiling.
        e.too_many(list.path(), list.len(), CONDITIONS_MAX);
        return;
    }
    let environment = admission::environment(Extras {
        params,
        authorizer: true,
    })
    .for_new_expressions();
    for condition in list.items() {
        trimmed_expression(e, &condition.child("expression"), &environment, &[Type::Bool]);
        check::required_name(e, &condition.child("name"), names::is_qualified_name);
    }
    check::unique(e, list, "name");
}

/// An expression that must be there, compile, and have one of the types.
pub fn expression(
    e: &mut FieldErrors,
    c: &Cursor,
    environment: &Environment,
    wanted: &[Type],
    missing: &str,
) -> Option<Program> {
    compiled(e, c, c.str(), environment, wanted, missing)
}

/// As [`expression`], for the fields that upstream trims before it compiles and shows them.
pub(super) fn trimmed_expression(
    e: &mut FieldErrors,
    c: &Cursor,
    environment: &Environment,
    wanted: &[Type],
) {
    let text = Value::from(c.str().trim());
    expression(e, &Cursor::at(&text, c.path().clone()), environment, wanted, "");
}

/// Compiles `source`, and reports errors at `c`.
pub(super) fn compiled(
    e: &mut FieldErrors,
    c: &Cursor,
    source: &str,
    environment: &Environment,
    wanted: &[Type],
    missing: &str,
) -> Option<Program> {
    if source.trim().is_empty() {
        e.required(c.path(), missing);
        return None;
    }
    match admission::compile_to(source, environment, wanted) {
        Ok(program) => Some(program),
        Err(why) => {
            check::invalid_str(e, c, why);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_positions_ignore_leading_white_space() {
        let environment = admission::environment(Extras {
            params: false,
            authorizer: true,
        })
        .for_new_expressions();
        let mut e = FieldErrors::default();
        trimmed_expression(
            &mut e,
            &Cursor::root(&Value::from("\n\na b")),
            &environment,
            &[Type::Bool],
        );
        assert!(
            e.to_string()
                .contains("\"a b\": compilation failed: ERROR: <input>:1:3"),
            "{e}"
        );
    }
}
