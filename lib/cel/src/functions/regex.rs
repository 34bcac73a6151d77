//! Patterns: `matches`, `find`, `findAll`. Patterns that are literals are compiled with the expression.

use std::borrow::Cow;

use regex::Regex;

use super::{Cost, Row, text};
use crate::budget::{Budget, EvaluateError};
use crate::pattern::build;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

/// Bytes a compiled pattern may take.
const PATTERN_BYTES_MAX: usize = 1024 * 1024;
/// The base cost of compiling a pattern at run time. Each byte adds one unit.
const COMPILE_UNITS: usize = 500;

pub(crate) const FUNCTIONS: &[Row] = &[
    (".matches(string, string) bool", Cost::Step, matches),
    ("matches(string, string) bool", Cost::Step, matches),
    (".find(string, string) string", Cost::Step, find),
    (".findAll(string, string) list(string)", Cost::Step, find_all),
    (".findAll(string, string, int) list(string)", Cost::Step, find_all),
];

/// Charges for one search and returns the pattern, which the checker has appended if it is a literal.
fn pattern<'a>(args: &'a [Value], text: &str, budget: &mut Budget) -> Result<Cow<'a, Regex>, EvaluateError> {
    let source = super::text(&args[1])?;
    budget.traverse((text.len() + 1).saturating_mul(source.len().div_ceil(4)))?;
    if let Some(Value::Pattern(ready)) = args.last() {
        return Ok(Cow::Borrowed(ready));
    }
    budget.spend(COMPILE_UNITS + source.len())?;
    let made = build(source, text.is_ascii(), PATTERN_BYTES_MAX)
        .map_err(|error| EvaluateError::new(format!("Illegal regex: {error}")))?;
    Ok(Cow::Owned(made))
}

fn matches(args: &[Value], budget: &mut Budget) -> Outcome {
    let whole = text(&args[0])?;
    Ok(Value::Bool(pattern(args, whole, budget)?.is_match(whole)))
}

fn find(args: &[Value], budget: &mut Budget) -> Outcome {
    let whole = text(&args[0])?;
    let found = pattern(args, whole, budget)?
        .find(whole)
        .map_or("", |found| found.as_str());
    Ok(Value::string(found))
}

fn find_all(args: &[Value], budget: &mut Budget) -> Outcome {
    let whole = text(&args[0])?;
    let limit = match args.get(2) {
        Some(Value::Int(limit)) => usize::try_from(*limit).unwrap_or(usize::MAX),
        _ => usize::MAX,
    };
    let pattern = pattern(args, whole, budget)?;
    let mut all = Vec::new();
    for found in pattern.find_iter(whole).take(limit) {
        budget.spend(1)?;
        all.push(Value::string(found.as_str()));
    }
    Ok(Value::list(all))
}
