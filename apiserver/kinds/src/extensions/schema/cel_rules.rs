//! Checks `x-kubernetes-validations`: each rule's fields, that its expressions compile, and their estimated cost.

use std::cmp::Reverse;

use keelson_cel::schema::{Declaration, Untyped};
use keelson_cel::{Type, compile};
use keelson_machinery::field::ErrorType;
use keelson_machinery::{Cursor, FieldErrors, Path, Value};

use crate::check;
use crate::custom::{field_path, rule_environment};

const EXPRESSION_COST_MAX: u64 = 10_000_000;
const SCHEMA_COST_MAX: u64 = 100_000_000;
/// How many of the most expensive expressions are named when the total is too high.
const CONTRIBUTORS_SHOWN: usize = 4;
const REASONS: &[&str] = &[
    "FieldValueDuplicate",
    "FieldValueForbidden",
    "FieldValueInvalid",
    "FieldValueRequired",
];

pub(super) fn validate_fields(e: &mut FieldErrors, rule: &Cursor, schema: &Value) {
    let is_blank = |field: &Cursor| !field.is_zero() && field.str().trim().is_empty();
    let has_breaks = |text: &str| text.contains(['\n', '\r']);
    let [source, message, expression, path] =
        ["rule", "message", "messageExpression", "fieldPath"].map(|name| rule.child(name));
    if source.str().trim().is_empty() {
        e.required(source.path(), "rule is not specified");
    } else if is_blank(&message) {
        check::invalid_str(e, &message, "must be non-empty if specified");
    } else if has_breaks(message.str().trim()) {
        check::invalid_str(e, &message, "must not contain line breaks");
    } else if has_breaks(source.str().trim()) && message.is_zero() {
        e.required(
            message.path(),
            "message must be specified if rule contains line breaks",
        );
    }
    if is_blank(&expression) {
        e.required(
            expression.path(),
            "messageExpression must be non-empty if specified",
        );
    }
    check::one_of_or_absent(e, &rule.child("reason"), REASONS);
    if is_blank(&path) {
        check::invalid_str(e, &path, "must be non-empty if specified");
    }
    if has_breaks(path.str()) {
        check::invalid_str(e, &path, "must not contain line breaks");
    }
    // As upstream, a schema that is not structural has no paths to check.
    if field_path::resolve(path.str(), schema, true).is_err()
        && super::why_unreadable(&Cursor::root(schema)).is_none()
    {
        check::invalid_str(e, &path, "must be a valid path");
    }
}

/// The position of a rule in its schema.
#[derive(Clone)]
pub(super) struct Scope<'a> {
    declared: Option<&'a Declaration>,
    /// How often the value can occur in one object; `None` under an unbounded list or map.
    occurrences: Option<u64>,
    /// The outermost enclosing list or map whose items cannot be matched with their previous values.
    pub unkeyed_list: Option<Path>,
}

impl<'a> Scope<'a> {
    pub fn root(declared: Option<&'a Declaration>) -> Self {
        Self {
            declared,
            occurrences: Some(1),
            unkeyed_list: None,
        }
    }

    pub fn enter_property(&mut self, name: &str) {
        self.declared = self
            .declared
            .and_then(|declared| declared.property(name))
            .map(AsRef::as_ref);
    }

    pub fn enter_element(&mut self, max_count: &Value) {
        self.declared = self.declared.and_then(Declaration::element).map(AsRef::as_ref);
        self.repeat(max_count);
    }

    pub fn repeat(&mut self, max_count: &Value) {
        let both = self.occurrences.zip(max_count.as_i64());
        self.occurrences = both.map(|(outer, count)| outer.saturating_mul(count.max(0).unsigned_abs()));
    }
}

/// Compiles the rules of one schema and adds up their costs.
#[derive(Default)]
pub(super) struct Compiler {
    errors: FieldErrors,
    costs: Vec<(Path, u64)>,
}

impl Compiler {
    pub fn check(&mut self, rules: &Cursor, schema: &Value, scope: &Scope) {
        // A node below one that expressions cannot see may still have rules of its own.
        let own = scope
            .declared
            .is_none()
            .then(|| Declaration::new(schema, "selfType", false, Untyped::Hidden))
            .flatten();
        let Some(declared) = scope.declared.or(own.as_deref()) else {
            let detail = "internal error: failed to construct type information for x-kubernetes-validations rules: \
                          unable to convert structural schema to CEL declarations";
            self.errors.push(ErrorType::Internal, rules.path(), None, detail);
            return;
        };
        for rule in rules.items() {
            let uses_old = self.compile(
                &rule,
                declared,
                scope.occurrences.unwrap_or(declared.max_occurrences()),
            );
            let optional = rule.child("optionalOldSelf");
            if uses_old && let Some(list) = &scope.unkeyed_list {
                let detail = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {list}"
                );
                check::invalid_str(&mut self.errors, &rule.child("rule"), detail);
            } else if !uses_old && !optional.is_absent() {
                check::invalid(
                    &mut self.errors,
                    &optional,
                    "may not be set if oldSelf is not used in rule",
                );
            }
        }
    }

    /// Returns whether the rule compiles and refers to `oldSelf`.
    fn compile(&mut self, rule: &Cursor, declared: &Declaration, occurrences: u64) -> bool {
        let environment =
            rule_environment(declared, rule.value()["optionalOldSelf"] == true).for_new_expressions();
        let mut uses_old = false;
        for (name, wanted, prefix, subject, runs) in [
            ("rule", Type::Bool, "", "cel expression", occurrences),
            (
                "messageExpression",
                Type::String,
                "messageExpression ",
                "messageExpression",
                1,
            ),
        ] {
            let source = rule.child(name);
            if source.is_zero() {
                continue;
            }
            let detail = match compile(source.str(), &environment) {
                Err(error) => format!("{prefix}compilation failed: {error}"),
                Ok(program) if *program.output() != wanted => {
                    format!("{subject} must evaluate to a {wanted}")
                }
                Ok(program) => {
                    uses_old |= name == "rule" && program.refers_to("oldSelf");
                    self.charge(
                        source.path(),
                        name,
                        program.estimate_cost(declared).saturating_mul(runs),
                    );
                    continue;
                }
            };
            check::invalid_unshown(
                &mut self.errors,
                &source,
                format!("{}: {detail}", display(rule.value())),
            );
            break;
        }
        uses_old
    }

    fn charge(&mut self, path: &Path, field: &str, cost: u64) {
        if cost > EXPRESSION_COST_MAX {
            self.errors.forbidden(
                path,
                over_budget(&format!("estimated {field} cost"), cost, EXPRESSION_COST_MAX),
            );
        }
        self.costs.push((path.clone(), cost));
    }

    pub fn finish(mut self, root: &Path) -> FieldErrors {
        let total = self
            .costs
            .iter()
            .fold(0, |total: u64, (_, cost)| total.saturating_add(*cost));
        if total > SCHEMA_COST_MAX {
            self.costs.retain(|(_, cost)| *cost >= SCHEMA_COST_MAX / 100);
            self.costs.sort_by_key(|(_, cost)| Reverse(*cost));
            for (path, _) in self.costs.iter().take(CONTRIBUTORS_SHOWN) {
                let detail = "contributed to estimated rule cost total exceeding cost limit for entire \
                    OpenAPIv3 schema";
                self.errors.forbidden(path, detail);
            }
            let subject = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
            self.errors
                .forbidden(root, over_budget(subject, total, SCHEMA_COST_MAX));
        }
        self.errors
    }
}

fn over_budget(subject: &str, cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    format!(
        "{subject} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, maxProperties, \
         and maxLength where arrays, maps, and strings are declared)"
    )
}

/// A rule as upstream's errors print it.
fn display(rule: &Value) -> String {
    let text = |name: &str| Value::from(rule[name].as_str().unwrap_or(""));
    let json = format!(
        r#"{{"Rule":{},"Message":{},"MessageExpression":{},"Reason":{},"FieldPath":{},"OptionalOldSelf":{}}}"#,
        text("rule"),
        text("message"),
        text("messageExpression"),
        rule["reason"],
        text("fieldPath"),
        rule["optionalOldSelf"],
    );
    json.replace('<', r"\u003c")
        .replace('>', r"\u003e")
        .replace('&', r"\u0026")
}
