//! List functions: sorting, sums, searching, slicing and flattening.

use std::cmp::Ordering;

use super::{Cost, Row, arguments};
use crate::budget::{Budget, EvaluateError};
use crate::evaluate::no_overload;
use crate::value::{Value, compare, equal};

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    (".isSorted(list(A)) bool", Cost::Items, is_sorted),
    (".sum(list(A)) A", Cost::Items, sum),
    (".min(list(A)) A", Cost::Items, |args, budget| {
        extreme(args, budget, "min", Ordering::Less)
    }),
    (".max(list(A)) A", Cost::Items, |args, budget| {
        extreme(args, budget, "max", Ordering::Greater)
    }),
    (".indexOf(list(A), A) int", Cost::Items, |args, budget| {
        index_of(args, budget, false)
    }),
    (".lastIndexOf(list(A), A) int", Cost::Items, |args, budget| {
        index_of(args, budget, true)
    }),
    (".includes(dyn, dyn) bool", Cost::Items, includes),
    (".slice(list(A), int, int) list(A)", Cost::Step, slice),
    (".reverse(list(A)) list(A)", Cost::Items, |args, _| {
        Ok(Value::list(items(&args[0])?.iter().rev().cloned().collect()))
    }),
    (".distinct(list(A)) list(A)", Cost::Items, distinct),
    (".sort(list(A)) list(A)", Cost::Items, |args, budget| {
        sort_by_keys(items(&args[0])?, items(&args[0])?, budget)
    }),
    (".flatten(list(list(A))) list(A)", Cost::Items, flatten),
    (".flatten(list(A), int) list(dyn)", Cost::Items, flatten),
    (".flatten(list(A)) list(dyn)", Cost::Items, flatten),
    ("lists.range(int) list(int)", Cost::Step, range),
];

pub(crate) fn items(value: &Value) -> Result<&[Value], EvaluateError> {
    match value {
        Value::List(items) | Value::Unordered(items, _) => Ok(items),
        _ => Err(no_overload()),
    }
}

fn order(a: &Value, b: &Value) -> Result<Ordering, EvaluateError> {
    // As upstream, values of different ordered types are neither less nor greater, and nor is NaN.
    let is_ordered = |value: &Value| matches!(value, Value::Double(_)) || compare(value, value).is_some();
    compare(a, b)
        .or_else(|| (is_ordered(a) && is_ordered(b)).then_some(Ordering::Equal))
        .ok_or_else(no_overload)
}

/// The bytes read when each item is compared once.
fn text_bytes(list: &[Value]) -> usize {
    list.iter().map(Value::text_bytes).sum()
}

fn is_sorted(args: &[Value], budget: &mut Budget) -> Outcome {
    budget.skim(text_bytes(items(&args[0])?))?;
    for pair in items(&args[0])?.windows(2) {
        if order(&pair[0], &pair[1])?.is_gt() {
            return Ok(Value::Bool(false));
        }
    }
    Ok(Value::Bool(true))
}

/// The sum of an empty list is 0 here; the evaluator gives it the checked type.
fn sum(args: &[Value], _: &mut Budget) -> Outcome {
    let overflow = || EvaluateError::new("integer overflow");
    let mut all = items(&args[0])?.iter();
    let Some(first) = all.next() else {
        return Ok(Value::Int(0));
    };
    all.try_fold(first.clone(), |total, next| match (&total, next) {
        (Value::Int(a), Value::Int(b)) => a.checked_add(*b).map(Value::Int).ok_or_else(overflow),
        (Value::Uint(a), Value::Uint(b)) => a.checked_add(*b).map(Value::Uint).ok_or_else(overflow),
        (Value::Duration(a), Value::Duration(b)) => {
            a.checked_add(*b).map(Value::Duration).ok_or_else(overflow)
        }
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a + b)),
        _ => Err(no_overload()),
    })
}

fn extreme(args: &[Value], budget: &mut Budget, name: &str, wanted: Ordering) -> Outcome {
    budget.skim(text_bytes(items(&args[0])?))?;
    let mut all = items(&args[0])?.iter();
    let first = all
        .next()
        .ok_or_else(|| EvaluateError::new(format!("{name} called on empty list")))?;
    let found = all.try_fold(first, |best, next| {
        Ok::<_, EvaluateError>(if order(next, best)? == wanted { next } else { best })
    })?;
    Ok(found.clone())
}

fn index_of(args: &[Value], budget: &mut Budget, last: bool) -> Outcome {
    arguments!(args, list, wanted);
    let mut found = -1;
    for (index, item) in items(list)?.iter().enumerate() {
        if equal(item, wanted, budget)? {
            found = index as i64;
            if !last {
                break;
            }
        }
    }
    Ok(Value::Int(found))
}

/// A value that is not a list counts as a list of itself.
fn includes(args: &[Value], budget: &mut Budget) -> Outcome {
    arguments!(args, target, wanted);
    for item in items(target).unwrap_or(std::slice::from_ref(target)) {
        if equal(item, wanted, budget)? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

fn slice(args: &[Value], _: &mut Budget) -> Outcome {
    let [list, Value::Int(from), Value::Int(to)] = args else {
        return Err(no_overload());
    };
    let list = items(list)?;
    let place = |index: i64| usize::try_from(index).ok().filter(|at| *at <= list.len());
    match (place(*from), place(*to)) {
        (Some(from), Some(to)) if from <= to => Ok(Value::list(list[from..to].to_vec())),
        _ => {
            let why = if *from < 0 || *to < 0 {
                "negative indexes not supported".to_owned()
            } else if from > to {
                "start index must be less than or equal to end index".to_owned()
            } else {
                format!("list is length {}", list.len())
            };
            Err(EvaluateError::new(format!("cannot slice({from}, {to}), {why}")))
        }
    }
}

fn distinct(args: &[Value], budget: &mut Budget) -> Outcome {
    let mut kept: Vec<Value> = Vec::new();
    for item in items(&args[0])? {
        let mut known = false;
        for other in &kept {
            if equal(item, other, budget)? {
                known = true;
                break;
            }
        }
        if !known {
            kept.push(item.clone());
        }
    }
    Ok(Value::list(kept))
}

/// Orders `list` by the key at the same index.
pub(crate) fn sort_by_keys(list: &[Value], keys: &[Value], budget: &mut Budget) -> Outcome {
    let rounds = keys.len().checked_ilog2().unwrap_or(0) as usize;
    budget.steps(keys.len() * rounds)?;
    budget.skim(text_bytes(keys).saturating_mul(rounds + 1))?;
    for key in keys {
        // Numbers of different types, and NaN, have no total order.
        if key.type_name() != keys[0].type_name() {
            return Err(EvaluateError::new("list elements must have the same type"));
        }
        compare(key, key).ok_or_else(no_overload)?;
    }
    let mut sorted: Vec<(&Value, &Value)> = keys.iter().zip(list).collect();
    sorted.sort_by(|a, b| compare(a.0, b.0).unwrap_or(Ordering::Equal));
    Ok(Value::list(
        sorted.into_iter().map(|(_, item)| item.clone()).collect(),
    ))
}

fn flatten(args: &[Value], budget: &mut Budget) -> Outcome {
    let depth = match args.get(1) {
        Some(Value::Int(..0)) => return Err(EvaluateError::new("level must be non-negative")),
        Some(Value::Int(depth)) => *depth,
        _ => 1,
    };
    let mut flat = items(&args[0])?.to_vec();
    for _ in 0..depth {
        if flat.iter().all(|item| items(item).is_err()) {
            break;
        }
        for item in std::mem::take(&mut flat) {
            let inner = items(&item).unwrap_or(std::slice::from_ref(&item));
            budget.steps(1 + inner.len())?;
            budget.reserve((flat.len() + inner.len()) * size_of::<Value>())?;
            flat.extend_from_slice(inner);
        }
    }
    Ok(Value::list(flat))
}

fn range(args: &[Value], budget: &mut Budget) -> Outcome {
    let [Value::Int(end)] = args else {
        return Err(no_overload());
    };
    budget.reserve(
        usize::try_from(*end)
            .unwrap_or(0)
            .saturating_mul(size_of::<Value>()),
    )?;
    Ok(Value::list((0..*end).map(Value::Int).collect()))
}
