//! String functions. Positions count code points.

use super::{Cost, Row, arguments, convert, text};
use crate::budget::{Budget, EvaluateError};
use crate::evaluate::no_overload;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    (".contains(string, string) bool", Cost::Text, |args, _| {
        compare(args, |text, part| text.contains(part))
    }),
    (".startsWith(string, string) bool", Cost::Step, |args, _| {
        compare(args, |text, part| text.starts_with(part))
    }),
    (".endsWith(string, string) bool", Cost::Step, |args, _| {
        compare(args, |text, part| text.ends_with(part))
    }),
    (".charAt(string, int) string", Cost::Text, char_at),
    (".indexOf(string, string) int", Cost::Text, |args, _| {
        index_of(args, false)
    }),
    (".indexOf(string, string, int) int", Cost::Text, |args, _| {
        index_of(args, false)
    }),
    (".lastIndexOf(string, string) int", Cost::Text, |args, _| {
        index_of(args, true)
    }),
    (".lastIndexOf(string, string, int) int", Cost::Text, |args, _| {
        index_of(args, true)
    }),
    (".lowerAscii(string) string", Cost::Text, |args, _| {
        Ok(Value::string(text(&args[0])?.to_ascii_lowercase()))
    }),
    (".upperAscii(string) string", Cost::Text, |args, _| {
        Ok(Value::string(text(&args[0])?.to_ascii_uppercase()))
    }),
    (".trim(string) string", Cost::Text, |args, _| {
        Ok(Value::string(text(&args[0])?.trim()))
    }),
    (".reverse(string) string", Cost::Text, |args, _| {
        Ok(Value::string(text(&args[0])?.chars().rev().collect::<String>()))
    }),
    (".replace(string, string, string) string", Cost::Text, replace),
    (
        ".replace(string, string, string, int) string",
        Cost::Text,
        replace,
    ),
    (".split(string, string) list(string)", Cost::Text, split),
    (".split(string, string, int) list(string)", Cost::Text, split),
    (".substring(string, int) string", Cost::Text, substring),
    (".substring(string, int, int) string", Cost::Text, substring),
    (".join(list(string)) string", Cost::Items, join),
    (".join(list(string), string) string", Cost::Items, join),
    (
        ".format(string, list(dyn)) string",
        Cost::Text,
        super::printf::format,
    ),
    ("strings.quote(string) string", Cost::Parse, quote),
    ("jsonpatch.escapeKey(string) string", Cost::Text, |args, _| {
        Ok(Value::string(
            text(&args[0])?.replace('~', "~0").replace('/', "~1"),
        ))
    }),
];

fn compare(args: &[Value], by: fn(&str, &str) -> bool) -> Outcome {
    arguments!(args, whole, part);
    Ok(Value::Bool(by(text(whole)?, text(part)?)))
}

fn out_of_range(index: i64) -> EvaluateError {
    EvaluateError::new(format!("index out of range: {index}"))
}

/// The byte at which the code point of this number starts; the end counts too.
fn offset(of: &str, index: &Value) -> Result<usize, EvaluateError> {
    let Value::Int(index) = index else {
        return Err(no_overload());
    };
    let ends = of.char_indices().map(|(at, _)| at).chain([of.len()]);
    usize::try_from(*index)
        .ok()
        .and_then(|count| ends.into_iter().nth(count))
        .ok_or_else(|| out_of_range(*index))
}

fn char_at(args: &[Value], _: &mut Budget) -> Outcome {
    arguments!(args, whole, index);
    let rest = &text(whole)?[offset(text(whole)?, index)?..];
    Ok(Value::string(rest.chars().take(1).collect::<String>()))
}

fn index_of(args: &[Value], last: bool) -> Outcome {
    let (whole, part) = (text(&args[0])?, text(&args[1])?);
    let from = match args.get(2) {
        Some(Value::Int(from)) if part.is_empty() => return Ok(Value::Int(*from)),
        Some(Value::Int(from)) => {
            let from = usize::try_from(*from).map_err(|_| out_of_range(*from))?;
            let Some((at, _)) = whole.char_indices().nth(from) else {
                return Ok(Value::Int(-1));
            };
            Some(at)
        }
        _ => None,
    };
    let found = match (from, last) {
        (None, false) => whole.find(part),
        (None, true) => whole.rfind(part),
        (Some(from), false) => whole[from..].find(part).map(|at| from + at),
        // A match may start at `from` at the latest.
        (Some(from), true) => whole[..whole.floor_char_boundary(from + part.len())].rfind(part),
    };
    let position = found.map_or(-1, |at| whole[..at].chars().count() as i64);
    Ok(Value::Int(position))
}

fn quote(args: &[Value], _: &mut Budget) -> Outcome {
    let mut quoted = String::from('"');
    for letter in text(&args[0])?.chars() {
        match letter {
            '\x07'..='\r' => quoted.extend(['\\', char::from(b"abtnvfr"[letter as usize - 7])]),
            '\\' | '"' => quoted.extend(['\\', letter]),
            _ => quoted.push(letter),
        }
    }
    Ok(Value::string(quoted + "\""))
}

fn limit(value: Option<&Value>) -> Option<usize> {
    match value {
        Some(Value::Int(limit)) => usize::try_from(*limit).ok(),
        _ => None,
    }
}

fn replace(args: &[Value], budget: &mut Budget) -> Outcome {
    let (whole, from, to) = (text(&args[0])?, text(&args[1])?, text(&args[2])?);
    let limit = limit(args.get(3)).unwrap_or(usize::MAX);
    let count = whole.matches(from).take(limit).count();
    budget.steps(count)?;
    budget.reserve(
        count
            .saturating_mul(to.len())
            .saturating_add(whole.len() - count * from.len()),
    )?;
    Ok(Value::string(whole.replacen(from, to, limit)))
}

fn split(args: &[Value], budget: &mut Budget) -> Outcome {
    let (whole, separator) = (text(&args[0])?, text(&args[1])?);
    let limit = limit(args.get(2)).unwrap_or(usize::MAX);
    let count = whole.matches(separator).take(limit).count() + 1;
    budget.hold_strings(count, whole.len())?;
    budget.reserve(count * size_of::<Value>())?;
    let parts: Vec<Value> = match (separator.is_empty(), limit) {
        (_, 0) => Vec::new(),
        (false, limit) => whole.splitn(limit, separator).map(Value::string).collect(),
        // Letter by letter; what is over the limit stays together.
        (true, limit) => {
            let cut = whole
                .char_indices()
                .nth(limit - 1)
                .map_or(whole.len(), |(at, _)| at);
            let letters = whole[..cut]
                .chars()
                .map(|letter| Value::string(letter.to_string()));
            let rest = Some(&whole[cut..]).filter(|rest| !rest.is_empty());
            letters.chain(rest.map(Value::string)).collect()
        }
    };
    Ok(Value::list(parts))
}

fn substring(args: &[Value], _: &mut Budget) -> Outcome {
    let whole = text(&args[0])?;
    let from = offset(whole, &args[1])?;
    let to = match args.get(2) {
        Some(to) => offset(whole, to)?,
        None => whole.len(),
    };
    if from > to {
        return Err(EvaluateError::new(format!(
            "invalid substring range. start: {}, end: {}",
            convert::text(&args[1]).unwrap_or_default(),
            args.get(2).and_then(convert::text).unwrap_or_default()
        )));
    }
    Ok(Value::string(&whole[from..to]))
}

fn join(args: &[Value], budget: &mut Budget) -> Outcome {
    let items = super::lists::items(&args[0])?;
    let separator = args.get(1).map_or(Ok(""), text)?;
    let parts = items
        .iter()
        .map(text)
        .collect::<Result<Vec<&str>, EvaluateError>>()?;
    let size: usize = parts.iter().map(|part| part.len() + separator.len()).sum();
    budget.reserve(size)?;
    Ok(Value::string(parts.join(separator)))
}
