//! Validation ratcheting: an update may keep a value that today's rules forbid.
//!
//! All rules run on the update. An error is then excused if the stored object has the same error at the same path, and
//! the update does not change the value that it is about. A string may move within its list. A valid update costs nothing
//! extra.
//!
//! A rule must therefore not stop at an error and skip the checks of other fields: the error may be excused.

use std::collections::{HashMap, HashSet};

use keelson_machinery::field::ErrorType;
use keelson_machinery::{FieldError, FieldErrors, Value};

use crate::cells::list;
use crate::{Kind, Subresource, check, equal, set};

/// An object with more members is a map, whose keys a path spells exactly.
const STRUCT_FIELDS_MAX: usize = 64;

/// The `errors` that an update from `old` to `new` introduces. `stored_errors` validates `old` as an update of itself.
pub fn introduced(
    mut errors: FieldErrors,
    new: &Value,
    old: &Value,
    stored_errors: impl FnOnce() -> FieldErrors,
) -> FieldErrors {
    // A full list may lack errors that nothing excuses.
    if errors.is_full() {
        return errors;
    }
    let mut update = Update {
        new,
        old,
        additions: HashMap::new(),
    };
    let kept: Vec<bool> = errors
        .0
        .iter()
        .map(|error| update.keeps_subject_of(error))
        .collect();
    if !kept.contains(&true) {
        return errors;
    }
    // Each stored error excuses one: several items can have the same error at their list's path.
    let mut excuses: HashMap<String, usize> = HashMap::new();
    for error in stored_errors().0 {
        *excuses.entry(identity(&error)).or_default() += 1;
    }
    let mut kept = kept.into_iter();
    errors
        .0
        .retain(|error| match (kept.next(), excuses.get_mut(&identity(error))) {
            (Some(true), Some(count @ 1..)) => {
                *count -= 1;
                false
            }
            _ => true,
        });
    errors
}

/// An error's text, without the position in a list of the string that it shows.
fn identity(error: &FieldError) -> String {
    let item = error
        .field
        .strip_suffix(']')
        .and_then(|rest| rest.rsplit_once('['));
    match (item, &error.value) {
        (Some((list, index)), Some(Value::String(_))) if index.parse::<usize>().is_ok() => {
            format!("{list}[]: {}", error.body())
        }
        _ => error.to_string(),
    }
}

/// The errors of an update that the stored object does not have too.
#[deprecated(note = "use `introduced`, which also compares the values")]
pub fn not_excused(kind: &dyn Kind, errors: FieldErrors, old: &Value) -> FieldErrors {
    introduced(errors, old, old, || kind.validate(old, Some(old)))
}

/// As `not_excused`, of an update by a subresource.
#[deprecated(note = "use `introduced`, which also compares the values")]
pub fn not_excused_by(part: &dyn Subresource, errors: FieldErrors, old: &Value) -> FieldErrors {
    introduced(errors, old, old, || part.validate(old, old))
}

struct Update<'a> {
    new: &'a Value,
    old: &'a Value,
    /// The strings that the update adds to a collection, by the collection's address. `None` if it is unchanged.
    additions: HashMap<*const Value, Option<HashSet<&'a str>>>,
}

impl Update<'_> {
    /// Whether the value that an error is about is as it was stored.
    fn keeps_subject_of(&mut self, error: &FieldError) -> bool {
        // Such an error refuses the operation, as for the resize of a static pod.
        if error.kind == ErrorType::Forbidden && error.field == check::whole_object().to_string() {
            return false;
        }
        let (mut new, mut old) = (self.new, self.old);
        for step in steps(&error.field) {
            let (now, before) = (member(new, step), member(old, step));
            if now.is_null() && before.is_null() {
                if error.kind == ErrorType::Required || error.value.as_ref().is_some_and(set::is_zero) {
                    return true;
                }
                // Some of upstream's paths name no field. The value is then somewhere below this one.
                break;
            }
            // A string in a list is known by its text, as the comparison of the lists below finds it.
            if new.is_array() && now.is_string() && now != before && error.value.as_ref() == Some(now) {
                break;
            }
            let is_another_item = new.is_array() && now["name"] != before["name"];
            if is_another_item {
                return false;
            }
            (new, old) = (now, before);
        }
        if !new.is_object() && !new.is_array() {
            return equal::unchanged(new, old);
        }
        let is_root = std::ptr::eq(new, self.new);
        let additions = self
            .additions
            .entry(new)
            .or_insert_with(|| additions(new, old, is_root));
        // An error about one label or finalizer has the path of all of them, and shows the string that it is about.
        let shown = error.value.as_ref().and_then(Value::as_str);
        additions
            .as_ref()
            .is_none_or(|added| shown.is_some_and(|text| !text.is_empty() && !added.contains(text)))
    }
}

/// The names, indexes and keys of a path such as `spec.containers[0].resources.limits[a.b/c]`.
fn steps(mut path: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let rest = path.strip_prefix('.').unwrap_or(path);
        let step;
        (step, path) = match rest.strip_prefix('[') {
            Some(inside) => inside.split_once(']')?,
            None if rest.is_empty() => return None,
            None => rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len())),
        };
        Some(step)
    })
}

/// An item or a field. Some of upstream's paths spell a field as Go does, such as `spec.HostPID`.
fn member<'a>(parent: &'a Value, step: &str) -> &'a Value {
    let found = match parent {
        Value::Array(items) => step.parse().ok().and_then(|index: usize| items.get(index)),
        Value::Object(fields) => fields.get(step).or_else(|| {
            let mut fields = fields.iter().take(STRUCT_FIELDS_MAX);
            fields.find_map(|(name, value)| name.eq_ignore_ascii_case(step).then_some(value))
        }),
        _ => None,
    };
    found.unwrap_or(&Value::Null)
}

/// The strings that `new` adds to `old`, or `None` if nothing changed. Metadata is no part of an object's root here.
fn additions<'a>(new: &'a Value, old: &Value, is_root: bool) -> Option<HashSet<&'a str>> {
    let is_unchanged = match (new, old) {
        (Value::Object(now), Value::Object(before)) if is_root => now
            .keys()
            .chain(before.keys())
            .all(|name| name == "metadata" || equal::unchanged(&new[name], &old[name])),
        _ => equal::unchanged(new, old),
    };
    (!is_unchanged).then(|| {
        let mut added = HashSet::new();
        collect_additions(&mut added, new, old);
        added
    })
}

fn collect_additions<'a>(added: &mut HashSet<&'a str>, new: &'a Value, old: &Value) {
    match new {
        Value::String(text) if new != old => {
            added.insert(text);
        }
        Value::Array(items) => {
            let stored: HashSet<&Value> = list(old).iter().collect();
            for item in items.iter().filter(|item| !stored.contains(item)) {
                collect_additions(added, item, &Value::Null);
            }
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                if old.get(name).is_none() {
                    added.insert(name);
                }
                collect_additions(added, value, &old[name]);
            }
        }
        _ => {}
    }
}
