//! Values that may be absent.

use super::lists::items;
use super::{Cost, Row};
use crate::budget::{Budget, EvaluateError};
use crate::evaluate::no_overload;
use crate::value::Value;

pub(crate) const FUNCTIONS: &[Row] = &[
    ("optional.of(A) optional(A)", Cost::Step, |args, _| {
        Ok(Value::some(args[0].clone()))
    }),
    ("optional.none() optional(dyn)", Cost::Step, |_, _| {
        Ok(Value::Optional(None))
    }),
    ("optional.ofNonZeroValue(A) optional(A)", Cost::Step, |args, _| {
        Ok(match args[0].is_zero() {
            true => Value::Optional(None),
            false => Value::some(args[0].clone()),
        })
    }),
    (".hasValue(optional(A)) bool", Cost::Step, |args, _| {
        match &args[0] {
            Value::Optional(value) => Ok(Value::Bool(value.is_some())),
            _ => Err(no_overload()),
        }
    }),
    (".value(optional(A)) A", Cost::Step, |args, _| match &args[0] {
        Value::Optional(Some(value)) => Ok(Value::clone(value)),
        _ => Err(EvaluateError::new("optional.none() dereference")),
    }),
    (".orValue(optional(A), A) A", Cost::Step, |args, _| {
        match &args[0] {
            Value::Optional(Some(value)) => Ok(Value::clone(value)),
            _ => Ok(args[1].clone()),
        }
    }),
    (
        ".or(optional(A), optional(A)) optional(A)",
        Cost::Step,
        |args, _| match &args[0] {
            Value::Optional(None) => Ok(args[1].clone()),
            value => Ok(value.clone()),
        },
    ),
    (".first(list(A)) optional(A)", Cost::Step, |args, _| {
        Ok(optional(items(&args[0])?.first()))
    }),
    (".last(list(A)) optional(A)", Cost::Step, |args, _| {
        Ok(optional(items(&args[0])?.last()))
    }),
    (
        "optional.unwrap(list(optional(A))) list(A)",
        Cost::Items,
        present_values,
    ),
    (
        ".unwrapOpt(list(optional(A))) list(A)",
        Cost::Items,
        present_values,
    ),
];

fn optional(value: Option<&Value>) -> Value {
    value.cloned().map_or(Value::Optional(None), Value::some)
}

fn present_values(args: &[Value], _: &mut Budget) -> Result<Value, EvaluateError> {
    let values = items(&args[0])?.iter().filter_map(|item| match item {
        Value::Optional(value) => value.as_deref().cloned().map(Ok),
        _ => Some(Err(no_overload())),
    });
    values.collect::<Result<_, _>>().map(Value::list)
}
