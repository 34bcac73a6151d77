//! Evaluates `x-kubernetes-validations` rules against a custom resource.
//!
//! Rules are compiled on first use and share one cost budget per object. A rule that does not use `oldSelf` gives only
//! a warning for a value that an update leaves unchanged.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use keelson_cel::schema::{Declaration, Untyped};
use keelson_cel::{
    Budget, Environment, EvaluateError, Program, Type, Value as Cel, Variables, Work, compile,
};
use keelson_machinery::field::ErrorType;
use keelson_machinery::{FieldErrors, Path, Value, excerpt};

use super::field_path;
use crate::cells::list;

/// The longest result of a `messageExpression` that is used.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// The rules on unchanged values get one of this many parts of the work that the request has left.
const WARNING_WORK_PARTS: u64 = 10;
/// Upstream's cost budget for all rules of one object.
const BUDGET_UNITS: u64 = 10_000_000;

/// The error for a value whose schema has rules, but gives it no CEL type.
pub(super) const NO_CEL_TYPE: &str =
    "rule compiler initialization error: failed to convert to declType for CEL validation rules";

/// The rules of a value and of those within it.
#[derive(Debug)]
pub(super) struct Expressions {
    rules: Vec<Rule>,
    /// The type as errors name it.
    kind: String,
    declared: Arc<Declaration>,
    /// These are the `items` of a schema of type `object`, which gives them no CEL type.
    is_misplaced: bool,
    properties: BTreeMap<String, Expressions>,
    additional: Option<Box<Expressions>>,
    items: Option<Box<Expressions>>,
    all: Vec<Expressions>,
    /// Of a list whose items are known by them.
    map_keys: Vec<String>,
}

#[derive(Debug)]
struct Rule {
    text: String,
    message: String,
    message_expression: String,
    reason: String,
    /// The field that a failure is reported on, relative to the value: `spec.x`.
    field_path: String,
    /// `oldSelf` may be absent, also when an object is created.
    optional_old: bool,
    compiled: OnceLock<Compiled>,
}

#[derive(Debug)]
struct Compiled {
    program: Result<Program, String>,
    uses_old: bool,
    message: Option<Program>,
}

/// The variables of a rule on a value with this declaration.
pub(crate) fn rule_environment(declared: &Declaration, optional_old: bool) -> Environment {
    let of = declared.cel_type().clone();
    let old = if optional_old {
        Type::optional(of.clone())
    } else {
        of.clone()
    };
    Environment::default().with("self", of).with("oldSelf", old)
}

impl Expressions {
    /// The rules in a schema, or `None` if it has none.
    pub(super) fn new(schema: &Value, is_resource: bool, untyped: Untyped) -> Option<Self> {
        let declared = Declaration::new(schema, "selfType", is_resource, untyped)?;
        Self::below(schema, schema, &declared, untyped)
    }

    /// `spine` gives the types. It differs from `schema` only inside `allOf`.
    fn below(schema: &Value, spine: &Value, of: &Arc<Declaration>, untyped: Untyped) -> Option<Self> {
        let child = |schema: &Value, spine: &Value, declared: Option<&Arc<Declaration>>| match declared {
            Some(declared) => Self::below(schema, spine, declared, untyped),
            None => Self::new(schema, false, untyped),
        };
        let below = |name: &str| child(schema.get(name)?, &spine[name], of.element()).map(Box::new);
        let properties = schema["properties"].as_object().into_iter().flatten();
        let properties = properties.filter_map(|(name, schema)| {
            Some((
                name.clone(),
                child(schema, &spine["properties"][name], of.property(name))?,
            ))
        });
        let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
        let mut items = below("items");
        if let Some(items) = &mut items {
            items.is_misplaced = spine["type"] == "object" && of.element().is_none();
        }
        let found = Self {
            rules: list(&schema["x-kubernetes-validations"])
                .iter()
                .map(|rule| Rule::of(rule, spine))
                .collect(),
            kind: text(&spine["type"]),
            declared: of.clone(),
            is_misplaced: false,
            properties: properties.collect(),
            additional: below("additionalProperties"),
            items,
            all: list(&schema["allOf"])
                .iter()
                .filter_map(|one| Self::below(one, spine, of, untyped))
                .collect(),
            map_keys: list(&spine["x-kubernetes-list-map-keys"])
                .iter()
                .map(text)
                .collect(),
        };
        let is_empty = found.rules.is_empty()
            && found.properties.is_empty()
            && found.additional.is_none()
            && found.items.is_none()
            && found.all.is_empty();
        (!is_empty).then_some(found)
    }

    /// The key of a list item.
    fn keys_of(&self, item: &Value) -> String {
        let keys = self.map_keys.iter();
        let keys: Value = keys
            .map(|key| item.get(key).cloned().unwrap_or_default())
            .collect();
        keys.to_string()
    }

    /// The items a list had, by their keys; none where they have no keys.
    fn by_keys<'a>(&self, old: Option<&'a Value>) -> BTreeMap<String, &'a Value> {
        let items = list(old.unwrap_or(&Value::Null)).iter();
        let items = items.filter(|_| !self.map_keys.is_empty());
        items.map(|item| (self.keys_of(item), item)).collect()
    }

    /// Evaluates the rules, unless the object has schema errors that make them meaningless.
    pub(super) fn judge(&self, new: &Value, old: Option<&Value>, e: &mut FieldErrors) {
        self.judge_at("", new, old, e);
    }

    /// As [`Self::judge`] for a value at `path`.
    pub(super) fn judge_at(&self, path: &str, new: &Value, old: Option<&Value>, e: &mut FieldErrors) {
        let blocks = |kind| {
            matches!(
                kind,
                ErrorType::NotSupported
                    | ErrorType::Required
                    | ErrorType::TooLong
                    | ErrorType::TooMany
                    | ErrorType::TypeInvalid
            )
        };
        if e.0.iter().any(|error| blocks(error.kind)) {
            let why = "some validation rules were not checked because the object was invalid; correct the existing \
                       errors to complete validation";
            e.invalid(&Path::new("<nil>"), Value::Null, why);
            return;
        }
        let mut judge = Judge {
            budget: Budget::new(BUDGET_UNITS),
            errors: e,
            is_for_unchanged: false,
        };
        // The reason for stopping early is already among the errors.
        let _ = judge.value(self, &Place::Start(path), new, old, false);
    }

    /// The rules that unchanged values break. They have their own allowance, so that their cost refuses no update.
    pub(super) fn warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        let (request, mut broken) = (Work::current(), FieldErrors::default());
        let limit = request.left() / WARNING_WORK_PARTS;
        let own = Work::new(limit);
        let mut judge = Judge {
            budget: own.run(|| Budget::new(BUDGET_UNITS)),
            errors: &mut broken,
            is_for_unchanged: true,
        };
        // Stopping early only loses warnings.
        let _ = own.run(|| judge.value(self, &Place::Start(""), new, Some(old), false));
        // This fails only if the request had stopped already, which its handler checks.
        let _ = request.spend(limit - own.left());
        broken.0.iter().map(ToString::to_string).collect()
    }
}

impl Rule {
    fn of(declared: &Value, schema: &Value) -> Self {
        let text = |name: &str| declared[name].as_str().unwrap_or("").trim().to_owned();
        Self {
            text: text("rule"),
            message: text("message"),
            message_expression: text("messageExpression"),
            reason: text("reason"),
            field_path: field_path::resolve(&text("fieldPath"), schema, true)
                .map(|(path, _)| path.to_string())
                .unwrap_or_default(),
            optional_old: declared["optionalOldSelf"] == true,
            compiled: OnceLock::new(),
        }
    }

    fn compiled(&self, declared: &Declaration) -> &Compiled {
        self.compiled.get_or_init(|| {
            let environment = rule_environment(declared, self.optional_old);
            let program = compile(&self.text, &environment);
            let uses_old = program.as_ref().is_ok_and(|program| program.refers_to("oldSelf"));
            Compiled {
                program: program.map_err(|why| why.to_string()),
                uses_old,
                message: Some(&self.message_expression)
                    .filter(|text| !text.is_empty())
                    .and_then(|text| compile(text, &environment).ok()),
            }
        })
    }

    /// The rule's name in error messages.
    fn name(&self) -> &str {
        match self.message.as_str() {
            "" => &self.text,
            message => message,
        }
    }
}

/// Where a value is. It is formatted only for an error, which few values have.
enum Place<'a> {
    Start(&'a str),
    Field(&'a Place<'a>, &'a str),
    /// An index of a list, or a key of a map.
    Entry(&'a Place<'a>, &'a dyn fmt::Display),
}

impl Place<'_> {
    fn is_root(&self) -> bool {
        matches!(self, Self::Start(""))
    }
}

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(text) | Self::Field(Self::Start(""), text) => f.write_str(text),
            Self::Field(parent, name) => write!(f, "{parent}.{name}"),
            Self::Entry(parent, key) => write!(f, "{parent}[{key}]"),
        }
    }
}

/// The rest of the rules is not run.
struct Ended;

struct Judge<'a> {
    budget: Budget,
    errors: &'a mut FieldErrors,
    /// Whether to run the rules that an unchanged value may break, instead of all others.
    is_for_unchanged: bool,
}

impl Judge<'_> {
    /// `unchanged`: the nearest value around this one that can be compared is as it was.
    fn value(
        &mut self,
        of: &Expressions,
        path: &Place<'_>,
        value: &Value,
        old: Option<&Value>,
        unchanged: bool,
    ) -> Result<(), Ended> {
        if value.is_null() {
            return Ok(());
        }
        let old = old.filter(|old| !old.is_null());
        let unchanged = old.map_or(unchanged, |old| old == value);
        self.rules(of, path, value, old, unchanged)?;
        for one in &of.all {
            self.value(one, path, value, old, unchanged)?;
        }
        match value {
            Value::Object(map) => {
                for (name, value) in map {
                    let is_ratcheted = !path.is_root() || !super::rules::TYPE_FIELDS.contains(&name.as_str());
                    let old = old.and_then(|old| old.get(name)).filter(|_| is_ratcheted);
                    let unchanged = unchanged && is_ratcheted;
                    if let Some(below) = of.properties.get(name) {
                        self.value(below, &Place::Field(path, name), value, old, unchanged)?;
                    } else if let Some(below) = &of.additional {
                        self.value(below, &Place::Entry(path, name), value, old, unchanged)?;
                    }
                }
            }
            Value::Array(items) => {
                let Some(below) = &of.items else { return Ok(()) };
                let before = of.by_keys(old);
                for (index, item) in items.iter().enumerate() {
                    let old = match before.is_empty() {
                        true => None,
                        false => before.get(&of.keys_of(item)).copied(),
                    };
                    self.value(below, &Place::Entry(path, &index), item, old, unchanged)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn rules(
        &mut self,
        of: &Expressions,
        path: &Place<'_>,
        value: &Value,
        old: Option<&Value>,
        unchanged: bool,
    ) -> Result<(), Ended> {
        if of.is_misplaced && !of.rules.is_empty() {
            self.refuse(of, path, NO_CEL_TYPE.to_owned());
            return Ok(());
        }
        let mut values: Option<(Cel, Option<Cel>)> = None;
        for rule in &of.rules {
            if self.errors.is_full() {
                return Err(Ended);
            }
            let compiled = rule.compiled(&of.declared);
            let lacks_old = compiled.uses_old && old.is_none() && !rule.optional_old;
            if lacks_old || self.is_for_unchanged != (unchanged && !compiled.uses_old) {
                continue;
            }
            let program = match &compiled.program {
                Ok(program) => program,
                Err(why) => {
                    self.refuse(of, path, format!("rule compile error: compilation failed: {why}"));
                    continue;
                }
            };
            let (new, before) =
                values.get_or_insert_with(|| (of.declared.read(value), old.map(|old| of.declared.read(old))));
            let mut variables = vec![("self", new.clone())];
            match (rule.optional_old, before) {
                (true, before) => variables.push(("oldSelf", Cel::Optional(before.clone().map(Arc::new)))),
                (false, Some(before)) => variables.push(("oldSelf", before.clone())),
                (false, None) => {}
            }
            match program.evaluate(&variables, &mut self.budget) {
                Ok(Cel::Bool(true)) => {}
                Ok(_) => self.broken(value, rule, compiled, path, &variables),
                Err(error) => self.failed(of, rule, path, &error)?,
            }
        }
        Ok(())
    }

    fn refuse(&mut self, of: &Expressions, path: &Place<'_>, detail: String) {
        if !self.is_for_unchanged {
            self.errors
                .invalid(&place(&excerpt::of(path)), of.kind.as_str(), detail);
        }
    }

    /// A rule that does not hold.
    fn broken(
        &mut self,
        value: &Value,
        rule: &Rule,
        compiled: &Compiled,
        path: &Place<'_>,
        variables: &dyn Variables,
    ) {
        let made = compiled.message.as_ref().and_then(|message| {
            let made = message.evaluate(variables, &mut self.budget).ok()?;
            let made = made.as_str()?.trim();
            ((1..=MESSAGE_BYTES_MAX).contains(&made.len()) && !made.contains('\n')).then(|| made.to_owned())
        });
        let detail = made.unwrap_or_else(|| match rule.message.as_str() {
            "" => format!("failed rule: {}", rule.text),
            message => message.to_owned(),
        });
        let path = match (excerpt::of(path).as_str(), rule.field_path.as_str()) {
            ("", only) | (only, "") => place(only),
            (path, field) => place(path).child(field),
        };
        let shown = (!value.is_object() && !value.is_array()).then(|| value.clone());
        match rule.reason.as_str() {
            "FieldValueForbidden" => self.errors.forbidden(&path, detail),
            "FieldValueRequired" => self.errors.required(&path, detail),
            "FieldValueDuplicate" => self.errors.push(ErrorType::Duplicate, &path, shown, ""),
            _ => self.errors.push(ErrorType::Invalid, &path, shown, detail),
        }
    }

    /// A rule that gave no answer.
    fn failed(
        &mut self,
        of: &Expressions,
        rule: &Rule,
        path: &Place<'_>,
        error: &EvaluateError,
    ) -> Result<(), Ended> {
        let name = rule.name();
        let detail = match error {
            EvaluateError::Failed(why) if why.starts_with("no such overload") => format!(
                "'{why}': call arguments did not match a supported operator, function or macro signature \
                 for rule: {name}"
            ),
            EvaluateError::Failed(why) => format!("{why} evaluating rule: {name}"),
            EvaluateError::CostLimit => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
            ),
            EvaluateError::OutOfBudget => error.to_string(),
        };
        self.refuse(of, path, detail);
        match error {
            EvaluateError::Failed(_) if Work::current().check().is_ok() => Ok(()),
            _ => Err(Ended),
        }
    }
}

/// Upstream has no path for the object itself.
fn place(path: &str) -> Path {
    Path::new(if path.is_empty() { "<nil>" } else { path })
}

#[cfg(test)]
mod tests;
