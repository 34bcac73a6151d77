//! Versions: `1.2.3`.

use std::cmp::Ordering;
use std::sync::Arc;

use semver::Version;

use super::{Cost, Row, arguments, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    ("semver(string) kubernetes.Semver", Cost::Parse, |args, _| {
        made(args)
    }),
    (
        "semver(string, bool) kubernetes.Semver",
        Cost::Parse,
        |args, _| made(args),
    ),
    ("isSemver(string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(parse(args)?.is_ok()))
    }),
    ("isSemver(string, bool) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(parse(args)?.is_ok()))
    }),
    (".major(kubernetes.Semver) int", Cost::Text, |args, _| {
        number(args, |version| version.major)
    }),
    (".minor(kubernetes.Semver) int", Cost::Text, |args, _| {
        number(args, |version| version.minor)
    }),
    (".patch(kubernetes.Semver) int", Cost::Text, |args, _| {
        number(args, |version| version.patch)
    }),
    (
        ".isLessThan(kubernetes.Semver, kubernetes.Semver) bool",
        Cost::Text,
        |args, _| Ok(Value::Bool(order(args)?.is_lt())),
    ),
    (
        ".isGreaterThan(kubernetes.Semver, kubernetes.Semver) bool",
        Cost::Text,
        |args, _| Ok(Value::Bool(order(args)?.is_gt())),
    ),
    (
        ".compareTo(kubernetes.Semver, kubernetes.Semver) int",
        Cost::Text,
        |args, _| Ok(Value::Int(order(args)? as i64)),
    ),
];

/// The version; with `true` beside it also in loose forms: `v1`, `01.2`.
fn parse(args: &[Value]) -> Result<Result<Version, semver::Error>, EvaluateError> {
    let given = text(&args[0])?;
    Ok(match args.get(1) {
        Some(Value::Bool(true)) => Version::parse(&normal(given)),
        _ => Version::parse(given),
    })
}

fn normal(text: &str) -> String {
    let text = text.strip_prefix('v').unwrap_or(text);
    let (numbers, rest) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
    let mut parts: Vec<&str> = numbers
        .split('.')
        .map(|part| match part.trim_start_matches('0') {
            "" if !part.is_empty() => "0",
            trimmed => trimmed,
        })
        .collect();
    // A short version may have no pre-release or build.
    while parts.len() < 3 && rest.is_empty() {
        parts.push("0");
    }
    format!("{}{rest}", parts.join("."))
}

fn made(args: &[Value]) -> Outcome {
    let version = parse(args)?.map_err(|error| EvaluateError::new(error.to_string()))?;
    Ok(Value::Semver(Arc::new(version)))
}

fn version(value: &Value) -> Result<&Version, EvaluateError> {
    match value {
        Value::Semver(version) => Ok(version),
        _ => Err(no_overload()),
    }
}

fn number(args: &[Value], of: fn(&Version) -> u64) -> Outcome {
    Ok(Value::Int(of(version(&args[0])?).cast_signed()))
}

/// Build metadata does not count.
fn order(args: &[Value]) -> Result<Ordering, EvaluateError> {
    arguments!(args, a, b);
    Ok(version(a)?.cmp_precedence(version(b)?))
}
