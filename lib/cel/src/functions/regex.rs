//! Patterns: `matches`, `find`, `findAll`.

use super::{Cost, Row, text};
use crate::budget::{Budget, EvaluateError};
use crate::pattern::Search;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    (".matches(string, string) bool", Cost::Step, matches),
    ("matches(string, string) bool", Cost::Step, matches),
    (".find(string, string) string", Cost::Step, find),
    (".findAll(string, string) list(string)", Cost::Step, find_all),
    (".findAll(string, string, int) list(string)", Cost::Step, find_all),
];

fn search<'a>(args: &'a [Value], locates: bool, budget: &mut Budget) -> Result<Search<'a>, EvaluateError> {
    let source = match &args[1] {
        Value::String(source) => source.clone(),
        other => text(other)?.into(),
    };
    Search::new(source, text(&args[0])?, locates, budget)
}

fn matches(args: &[Value], budget: &mut Budget) -> Outcome {
    search(args, false, budget)?.is_match(budget).map(Value::Bool)
}

fn find(args: &[Value], budget: &mut Budget) -> Outcome {
    let found = search(args, true, budget)?.find(0, budget)?;
    Ok(Value::string(&text(&args[0])?[found.unwrap_or_default()]))
}

fn find_all(args: &[Value], budget: &mut Budget) -> Outcome {
    let whole = text(&args[0])?;
    let limit = match args.get(2) {
        Some(Value::Int(limit)) => usize::try_from(*limit).unwrap_or(usize::MAX),
        _ => usize::MAX,
    };
    let mut search = search(args, true, budget)?;
    let (mut all, mut from, mut last_end) = (Vec::new(), 0, None);
    while all.len() < limit
        && from <= whole.len()
        && let Some(found) = search.find(from, budget)?
    {
        budget.steps(3)?;
        from = match found.is_empty() {
            true => found.end + whole[found.end..].chars().next().map_or(1, char::len_utf8),
            false => found.end,
        };
        // An empty match does not count directly after another match.
        if last_end.replace(found.end) != Some(found.end) {
            budget.hold_strings(1, found.len())?;
            all.push(Value::string(&whole[found]));
        }
    }
    Ok(Value::list(all))
}
