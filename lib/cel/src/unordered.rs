//! Equality and concatenation for lists whose `x-kubernetes-list-type` is `set` or `map`.

use std::collections::HashMap;

use crate::budget::{Budget, EvaluateError};
use crate::value::{self, Key, Value};

/// The work of one byte of an identity, which is converted to JSON, printed and hashed.
const IDENTITY_BYTE_WORK: usize = 32;

/// What identifies an item: its key fields, or the whole item in a set.
fn identity(item: &Value, keys: &[String], budget: &mut Budget) -> Result<String, EvaluateError> {
    let json = match item {
        Value::Map(fields) if !keys.is_empty() => {
            let field = |key: &String| fields.get(&Key::String(key.as_str().into()))?.to_json();
            Some(keys.iter().map(field).collect())
        }
        _ => item.to_json(),
    };
    let text = json.ok_or(EvaluateError::CostLimit)?.to_string();
    budget.work(text.len() * IDENTITY_BYTE_WORK)?;
    budget.hold_strings(1, text.len())?;
    Ok(text)
}

fn positions(
    items: &[Value],
    keys: &[String],
    budget: &mut Budget,
) -> Result<HashMap<String, usize>, EvaluateError> {
    items
        .iter()
        .enumerate()
        .map(|(at, item)| Ok((identity(item, keys, budget)?, at)))
        .collect()
}

pub(crate) fn equal(
    left: &[Value],
    right: &[Value],
    keys: &[String],
    budget: &mut Budget,
) -> Result<bool, EvaluateError> {
    if left.len() != right.len() {
        return Ok(false);
    }
    let mut unmatched = positions(left, keys, budget)?;
    for item in right {
        match unmatched.remove(&identity(item, keys, budget)?) {
            Some(at) if value::equal(&left[at], item, budget)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// An item of `right` replaces the item of `left` that has its identity, or is appended.
pub(crate) fn merge(
    left: &[Value],
    right: &[Value],
    keys: &[String],
    budget: &mut Budget,
) -> Result<Vec<Value>, EvaluateError> {
    let mut positions = positions(left, keys, budget)?;
    let mut merged = left.to_vec();
    for item in right {
        let at = *positions
            .entry(identity(item, keys, budget)?)
            .or_insert(merged.len());
        match merged.get_mut(at) {
            Some(existing) => *existing = item.clone(),
            None => merged.push(item.clone()),
        }
    }
    Ok(merged)
}
