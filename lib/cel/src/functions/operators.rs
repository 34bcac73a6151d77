//! Operators, under upstream's names. Integer overflow is an error.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{Cost, Row, arguments, text};
use crate::budget::{Budget, EvaluateError};
use crate::evaluate::no_overload;
use crate::timestamp::Time;
use crate::value::{Key, Value, compare, equal};

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    ("_==_(A, A) bool", Cost::Step, |args, budget| {
        is_equal(args, budget, true)
    }),
    ("_!=_(A, A) bool", Cost::Step, |args, budget| {
        is_equal(args, budget, false)
    }),
    ("_<_(number, number) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_lt)
    }),
    ("_<=_(number, number) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_le)
    }),
    ("_>_(number, number) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_gt)
    }),
    ("_>=_(number, number) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_ge)
    }),
    ("_<_(string, string) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_lt)
    }),
    ("_<=_(string, string) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_le)
    }),
    ("_>_(string, string) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_gt)
    }),
    ("_>=_(string, string) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_ge)
    }),
    ("_<_(timestamp, timestamp) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_lt)
    }),
    ("_<=_(timestamp, timestamp) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_le)
    }),
    ("_>_(timestamp, timestamp) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_gt)
    }),
    ("_>=_(timestamp, timestamp) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_ge)
    }),
    ("_<_(duration, duration) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_lt)
    }),
    ("_<=_(duration, duration) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_le)
    }),
    ("_>_(duration, duration) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_gt)
    }),
    ("_>=_(duration, duration) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_ge)
    }),
    ("_<_(bool, bool) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_lt)
    }),
    ("_<=_(bool, bool) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_le)
    }),
    ("_>_(bool, bool) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_gt)
    }),
    ("_>=_(bool, bool) bool", Cost::Step, |args, _| {
        ordered(args, Ordering::is_ge)
    }),
    ("_<_(bytes, bytes) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_lt)
    }),
    ("_<=_(bytes, bytes) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_le)
    }),
    ("_>_(bytes, bytes) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_gt)
    }),
    ("_>=_(bytes, bytes) bool", Cost::Text, |args, _| {
        ordered(args, Ordering::is_ge)
    }),
    ("_+_(int, int) int", Cost::Step, add),
    ("_+_(uint, uint) uint", Cost::Step, add),
    ("_+_(double, double) double", Cost::Step, add),
    ("_+_(string, string) string", Cost::Step, concatenate),
    ("_+_(bytes, bytes) bytes", Cost::Step, concatenate),
    ("_+_(list(A), list(A)) list(A)", Cost::Step, concatenate),
    ("_+_(duration, duration) duration", Cost::Step, add),
    ("_+_(timestamp, duration) timestamp", Cost::Step, shift),
    ("_+_(duration, timestamp) timestamp", Cost::Step, shift),
    ("_-_(int, int) int", Cost::Step, subtract),
    ("_-_(uint, uint) uint", Cost::Step, subtract),
    ("_-_(double, double) double", Cost::Step, subtract),
    ("_-_(duration, duration) duration", Cost::Step, subtract),
    ("_-_(timestamp, timestamp) duration", Cost::Step, subtract),
    ("_-_(timestamp, duration) timestamp", Cost::Step, subtract),
    ("_*_(int, int) int", Cost::Step, multiply),
    ("_*_(uint, uint) uint", Cost::Step, multiply),
    ("_*_(double, double) double", Cost::Step, multiply),
    ("_/_(int, int) int", Cost::Step, divide),
    ("_/_(uint, uint) uint", Cost::Step, divide),
    ("_/_(double, double) double", Cost::Step, divide),
    ("_%_(int, int) int", Cost::Step, remainder),
    ("_%_(uint, uint) uint", Cost::Step, remainder),
    ("-_(int) int", Cost::Step, negate),
    ("-_(double) double", Cost::Step, negate),
    ("!_(bool) bool", Cost::Step, not),
    ("@in(A, list(A)) bool", Cost::Step, contains),
    ("@in(A, map(A, B)) bool", Cost::Step, contains),
];

fn overflow(what: &str) -> EvaluateError {
    EvaluateError::new(format!("{what} overflow"))
}

fn int(value: Option<i64>) -> Outcome {
    value.map(Value::Int).ok_or_else(|| overflow("integer"))
}

fn uint(value: Option<u64>) -> Outcome {
    value.map(Value::Uint).ok_or_else(|| overflow("unsigned integer"))
}

fn duration(value: Option<i64>) -> Outcome {
    value.map(Value::Duration).ok_or_else(|| overflow("duration"))
}

fn time(value: &Value) -> Result<Time, EvaluateError> {
    Time::of(value).ok_or_else(no_overload)
}

fn is_equal(args: &[Value], budget: &mut Budget, wanted: bool) -> Outcome {
    arguments!(args, a, b);
    Ok(Value::Bool(equal(a, b, budget)? == wanted))
}

fn ordered(args: &[Value], wanted: fn(Ordering) -> bool) -> Outcome {
    arguments!(args, a, b);
    // Only NaN has no order, and is on no side.
    Ok(Value::Bool(compare(a, b).is_some_and(wanted)))
}

fn add(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Int(a), Value::Int(b)] => int(a.checked_add(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_add(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a + b)),
        [Value::Duration(a), Value::Duration(b)] => duration(a.checked_add(*b)),
        _ => Err(no_overload()),
    }
}

fn shift(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [at, Value::Duration(by)] | [Value::Duration(by), at] => time(at)?.shifted((*by).into()).checked(),
        _ => Err(no_overload()),
    }
}

fn concatenate(args: &[Value], budget: &mut Budget) -> Outcome {
    let bytes = |arg: &Value| super::lists::items(arg).map_or(arg.text_bytes(), size_of_val);
    budget.reserve(args.iter().map(bytes).sum())?;
    match args {
        [Value::Unordered(a, keys), Value::List(b) | Value::Unordered(b, _)] => {
            let merged = crate::unordered::merge(a, b, keys, budget)?;
            Ok(Value::Unordered(Arc::new(merged), keys.clone()))
        }
        [Value::List(a), Value::List(b) | Value::Unordered(b, _)] => {
            Ok(Value::List(Arc::new(a.iter().chain(b.iter()).cloned().collect())))
        }
        [Value::Bytes(a), Value::Bytes(b)] => Ok(Value::Bytes([&a[..], &b[..]].concat().into())),
        _ => {
            arguments!(args, a, b);
            Ok(Value::string([text(a)?, text(b)?].concat()))
        }
    }
}

fn subtract(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Int(a), Value::Int(b)] => int(a.checked_sub(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_sub(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a - b)),
        [Value::Duration(a), Value::Duration(b)] => duration(a.checked_sub(*b)),
        [at, Value::Duration(by)] => time(at)?.shifted(-i128::from(*by)).checked(),
        [a, b] => duration(i64::try_from(time(a)?.nanos() - time(b)?.nanos()).ok()),
        _ => Err(no_overload()),
    }
}

fn multiply(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Int(a), Value::Int(b)] => int(a.checked_mul(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_mul(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a * b)),
        _ => Err(no_overload()),
    }
}

fn divide(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(EvaluateError::new("division by zero"))
        }
        [Value::Int(a), Value::Int(b)] => int(a.checked_div(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_div(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a / b)),
        _ => Err(no_overload()),
    }
}

fn remainder(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(EvaluateError::new("modulus by zero"))
        }
        [Value::Int(a), Value::Int(b)] => int(a.checked_rem(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_rem(*b)),
        _ => Err(no_overload()),
    }
}

fn negate(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Int(value)] => int(value.checked_neg()),
        [Value::Double(value)] => Ok(Value::Double(-value)),
        _ => Err(no_overload()),
    }
}

fn not(args: &[Value], _: &mut Budget) -> Outcome {
    match args {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => Err(no_overload()),
    }
}

fn contains(args: &[Value], budget: &mut Budget) -> Outcome {
    let found = match args {
        [value, Value::List(items) | Value::Unordered(items, _)] => {
            let mut found = false;
            for item in items.iter() {
                found = equal(value, item, budget)?;
                if found {
                    break;
                }
            }
            found
        }
        [key, Value::Map(entries)] => {
            budget.traverse(key.text_bytes())?;
            Key::of(key).is_some_and(|key| entries.contains_key(&key))
        }
        _ => return Err(no_overload()),
    };
    Ok(Value::Bool(found))
}
