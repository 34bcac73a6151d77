//! `allOf`, `anyOf`, `oneOf` and `not`.

use keelson_machinery::{FieldErrors, Path, Value};

use super::{Rules, UNDECIDED};
use crate::cells::list;

#[derive(Debug, Default)]
pub(super) struct Junctors {
    all: Vec<Rules>,
    any: Vec<Rules>,
    one: Vec<Rules>,
    not: Option<Rules>,
}

impl Junctors {
    pub(super) fn of(schema: &Value) -> Option<Self> {
        let many = |name: &str| -> Vec<Rules> { list(&schema[name]).iter().map(Rules::of).collect() };
        let found = Self {
            all: many("allOf"),
            any: many("anyOf"),
            one: many("oneOf"),
            not: schema["not"].is_object().then(|| Rules::of(&schema["not"])),
        };
        let is_empty =
            found.all.is_empty() && found.any.is_empty() && found.one.is_empty() && found.not.is_none();
        (!is_empty).then_some(found)
    }

    pub(super) fn check(&self, path: &str, value: &Value, e: &mut FieldErrors) {
        let errors = |rules: &Rules| {
            let mut errors = FieldErrors::default();
            rules.check(path, value, None, &mut errors);
            errors
        };
        if !self.any.is_empty() {
            let failures: Vec<FieldErrors> = self.any.iter().map(errors).collect();
            if failures.iter().all(|errors| !errors.is_empty()) && !report_undecided(&failures, e) {
                broken(e, path, "must validate at least one schema (anyOf)");
                e.extend(nearest(failures));
            }
        }
        if !self.one.is_empty() {
            let failures: Vec<FieldErrors> = self.one.iter().map(errors).collect();
            if !report_undecided(&failures, e) {
                require_one(path, failures, e);
            }
        }
        let failed: Vec<FieldErrors> = self
            .all
            .iter()
            .map(errors)
            .filter(|errors| !errors.is_empty())
            .collect();
        if !failed.is_empty() {
            let none = if failed.len() == self.all.len() {
                ". None validated"
            } else {
                ""
            };
            failed.into_iter().for_each(|errors| e.extend(errors));
            broken(e, path, &format!("must validate all the schemas (allOf){none}"));
        }
        match self.not.as_ref().map(errors) {
            Some(found) if found.is_empty() => broken(e, path, "must not validate the schema (not)"),
            found => _ = report_undecided(found.as_slice(), e),
        }
    }
}

/// Adds the first error of a rule that could not be evaluated, and returns whether there is one. Such an alternative must not count
/// as a mismatch, because a mismatch can let the value pass.
fn report_undecided(failures: &[FieldErrors], e: &mut FieldErrors) -> bool {
    let mut errors = failures.iter().flat_map(|errors| &errors.0);
    let undecided = errors.find(|error| error.kind == UNDECIDED);
    e.extend(FieldErrors(Vec::from_iter(undecided.cloned())));
    undecided.is_some()
}

fn require_one(path: &str, failures: Vec<FieldErrors>, e: &mut FieldErrors) {
    let valid = failures.iter().filter(|errors| errors.is_empty()).count();
    let found = match valid {
        0 => "Found none valid".to_owned(),
        1 => return,
        _ => format!("Found {valid} valid alternatives"),
    };
    broken(
        e,
        path,
        &format!("must validate one and only one schema (oneOf). {found}"),
    );
    if valid == 0 {
        e.extend(nearest(failures));
    }
}

/// The errors of the alternative that nearly fits.
fn nearest(failures: Vec<FieldErrors>) -> FieldErrors {
    let fewest = failures.into_iter().min_by_key(|errors| errors.0.len());
    fewest.unwrap_or_default()
}

/// Upstream puts the path in the message and leaves the field unset.
fn broken(e: &mut FieldErrors, path: &str, what: &str) {
    e.invalid(&Path::new("<nil>"), "", format!("{path:?} {what}"));
}
