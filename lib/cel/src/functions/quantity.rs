//! Quantities: `500m`, `1Gi`.

use std::cmp::Ordering;

use keelson_machinery::Quantity;

use super::{Cost, Row, arguments, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    ("quantity(string) kubernetes.Quantity", Cost::Parse, |args, _| {
        Quantity::parse(text(&args[0])?)
            .map(Value::Quantity)
            .map_err(EvaluateError::new)
    }),
    ("isQuantity(string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(Quantity::parse(text(&args[0])?).is_ok()))
    }),
    ("sign(kubernetes.Quantity) int", Cost::Step, |args, _| {
        Ok(Value::Int(quantity(&args[0])?.sign().into()))
    }),
    (".sign(kubernetes.Quantity) int", Cost::Step, |args, _| {
        Ok(Value::Int(quantity(&args[0])?.sign().into()))
    }),
    (".isInteger(kubernetes.Quantity) bool", Cost::Step, |args, _| {
        Ok(Value::Bool(quantity(&args[0])?.as_i64().is_some()))
    }),
    (".asInteger(kubernetes.Quantity) int", Cost::Step, |args, _| {
        let whole = quantity(&args[0])?.as_i64();
        whole
            .map(Value::Int)
            .ok_or_else(|| EvaluateError::new("cannot convert value to integer"))
    }),
    (
        ".asApproximateFloat(kubernetes.Quantity) double",
        Cost::Step,
        |args, _| Ok(Value::Double(quantity(&args[0])?.as_f64())),
    ),
    (
        ".isLessThan(kubernetes.Quantity, kubernetes.Quantity) bool",
        Cost::Step,
        |args, _| Ok(Value::Bool(order(args)?.is_lt())),
    ),
    (
        ".isGreaterThan(kubernetes.Quantity, kubernetes.Quantity) bool",
        Cost::Step,
        |args, _| Ok(Value::Bool(order(args)?.is_gt())),
    ),
    (
        ".compareTo(kubernetes.Quantity, kubernetes.Quantity) int",
        Cost::Step,
        |args, _| Ok(Value::Int(order(args)? as i64)),
    ),
    (
        ".add(kubernetes.Quantity, kubernetes.Quantity) kubernetes.Quantity",
        Cost::Step,
        |args, _| Ok(Value::Quantity(quantity(&args[0])?.add(quantity(&args[1])?))),
    ),
    (
        ".add(kubernetes.Quantity, int) kubernetes.Quantity",
        Cost::Step,
        |args, _| changed(args, Quantity::add),
    ),
    (
        ".sub(kubernetes.Quantity, kubernetes.Quantity) kubernetes.Quantity",
        Cost::Step,
        |args, _| Ok(Value::Quantity(quantity(&args[0])?.sub(quantity(&args[1])?))),
    ),
    (
        ".sub(kubernetes.Quantity, int) kubernetes.Quantity",
        Cost::Step,
        |args, _| changed(args, Quantity::sub),
    ),
];

fn quantity(value: &Value) -> Result<&Quantity, EvaluateError> {
    match value {
        Value::Quantity(quantity) => Ok(quantity),
        _ => Err(no_overload()),
    }
}

fn order(args: &[Value]) -> Result<Ordering, EvaluateError> {
    arguments!(args, a, b);
    Ok(quantity(a)?.cmp(quantity(b)?))
}

fn changed(args: &[Value], by: fn(&Quantity, &Quantity) -> Quantity) -> Outcome {
    match args {
        [Value::Quantity(of), Value::Int(number)] => {
            Ok(Value::Quantity(by(of, &Quantity::from_i64(*number))))
        }
        _ => Err(no_overload()),
    }
}
