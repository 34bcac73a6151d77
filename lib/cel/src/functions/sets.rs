//! Lists taken as sets.

use super::lists::items;
use super::{Cost, Row};
use crate::budget::{Budget, EvaluateError};
use crate::value::{Value, equal};

pub(crate) const FUNCTIONS: &[Row] = &[
    (
        "sets.contains(list(A), list(A)) bool",
        Cost::Items,
        |args, budget| Ok(Value::Bool(contains(items(&args[0])?, items(&args[1])?, budget)?)),
    ),
    (
        "sets.equivalent(list(A), list(A)) bool",
        Cost::Items,
        |args, budget| {
            let (a, b) = (items(&args[0])?, items(&args[1])?);
            Ok(Value::Bool(contains(a, b, budget)? && contains(b, a, budget)?))
        },
    ),
    (
        "sets.intersects(list(A), list(A)) bool",
        Cost::Items,
        |args, budget| {
            let whole = items(&args[0])?;
            for item in items(&args[1])? {
                if has(whole, item, budget)? {
                    return Ok(Value::Bool(true));
                }
            }
            Ok(Value::Bool(false))
        },
    ),
];

fn has(set: &[Value], item: &Value, budget: &mut Budget) -> Result<bool, EvaluateError> {
    for own in set {
        if equal(own, item, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn contains(set: &[Value], part: &[Value], budget: &mut Budget) -> Result<bool, EvaluateError> {
    for item in part {
        if !has(set, item, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}
