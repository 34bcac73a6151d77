//! JSONPath for printer columns, the scale subresource and selectable fields: `.status.conditions[?(@.type=="Ready")]`.
//!
//! Only the first match is ever needed. A missing key or an index out of range gives no match.

use std::cmp::Ordering;

use keelson_machinery::Value;

/// Maximum nesting of filters, which are parsed recursively.
const CONDITIONS_MAX: usize = 16;

/// The most steps in one path, which bounds recursion.
const STEPS_MAX: usize = 64;
/// How many values one search may visit: unions and recursive descent multiply the work.
const VISITS_MAX: usize = 100_000;

/// A path from the root of an object.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    /// `['a.b']`: fields within each other.
    Fields(Vec<String>),
    /// From the end where negative.
    Index(i64),
    All,
    /// `[start:end:stride]`
    Slice(Option<i64>, Option<i64>, usize),
    /// `[0,2]`, `['a','b']`
    Union(Vec<Step>),
    /// `..`
    Descend,
    Filter(Filter),
}

/// `?(@.type=="Ready")`, or `?(@.type)`: what is there.
#[derive(Clone, Debug, PartialEq)]
struct Filter {
    left: JsonPath,
    compared: Option<(Operator, Operand)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(JsonPath),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operator {
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
}

/// Longer ones first: `<=` is no `<`.
const OPERATORS: &[(&str, Operator)] = &[
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

impl JsonPath {
    /// `None`: the text is no such path.
    pub fn parse(text: &str) -> Option<Self> {
        Self::parse_within(text, CONDITIONS_MAX).filter(|path| !path.0.is_empty())
    }

    /// `deeper`: the remaining levels of filter nesting.
    fn parse_within(text: &str, deeper: usize) -> Option<Self> {
        let mut steps = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let step;
            (step, rest) = match rest.strip_prefix('[') {
                Some(inside) => {
                    let end = closing(inside)?;
                    (bracket(inside[..end].trim(), deeper)?, &inside[end + 1..])
                }
                None if rest.starts_with("..[") => (Step::Descend, &rest[2..]),
                None if rest.starts_with("..") => (Step::Descend, &rest[1..]),
                None => field(rest.strip_prefix('.')?)?,
            };
            steps.push(step);
            rest = rest.trim_start();
        }
        (steps.len() <= STEPS_MAX).then_some(Self(steps))
    }

    /// The first value at the path.
    pub fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        Search {
            visits_left: VISITS_MAX,
        }
        .find(&self.0, value)
    }

    /// Puts a value there, with the objects above it; a path through lists changes nothing.
    pub fn put(&self, object: &mut Value, new: Value) {
        let mut place = object;
        for step in &self.0 {
            let Step::Field(name) = step else { return };
            if !place.is_object() {
                *place = Value::Object(serde_json::Map::new());
            }
            place = &mut place[name.as_str()];
        }
        *place = new;
    }
}

/// The end of a bracket's inside, quoted brackets left out.
fn closing(text: &str) -> Option<usize> {
    let (mut depth, mut quote) = (0_usize, None);
    for (at, letter) in text.char_indices() {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(letter),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(at),
            (None, ']') => depth -= 1,
            (None, _) => {}
        }
    }
    None
}

fn bracket(inside: &str, deeper: usize) -> Option<Step> {
    match inside.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) {
        Some(condition) => filter(condition.trim(), deeper.checked_sub(1)?).map(Step::Filter),
        None if inside.contains(',') => inside
            .split(',')
            .map(subscript)
            .collect::<Option<_>>()
            .map(Step::Union),
        None => subscript(inside),
    }
}

fn subscript(text: &str) -> Option<Step> {
    if let Some(name) = quoted(text.trim()) {
        return Some(quoted_name(name));
    }
    let bound = |text: &str| {
        if text.is_empty() {
            Some(None)
        } else {
            text.parse().ok().map(Some)
        }
    };
    Some(match text.trim().split(':').collect::<Vec<_>>()[..] {
        ["*"] => Step::All,
        [index] => Step::Index(bound(index)?.unwrap_or(0)),
        [start, end] | [start, end, ""] => Step::Slice(bound(start)?, bound(end)?, 1),
        [start, end, stride] => Step::Slice(
            bound(start)?,
            bound(end)?,
            stride.parse().ok().filter(|stride| *stride > 0)?,
        ),
        _ => return None,
    })
}

/// Upstream reads dots in a quoted name as a path. A key that contains the dots is tried next.
fn quoted_name(text: &str) -> Step {
    let key = Step::Field(text.replace('\\', ""));
    let (mut names, mut rest) = (Vec::new(), text);
    while let Some((Step::Field(name), after)) = field(rest) {
        names.push(name);
        match after.strip_prefix('.') {
            Some(next) => rest = next,
            None if after.is_empty() && names.len() > 1 => {
                return Step::Union(vec![Step::Fields(names), key]);
            }
            None => break,
        }
    }
    key
}

fn quoted(text: &str) -> Option<&str> {
    ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
}

/// A name after a dot, dots within it escaped: `.annotations.example\.com/a`.
fn field(text: &str) -> Option<(Step, &str)> {
    let mut name = String::new();
    let mut letters = text.char_indices();
    let end = loop {
        match letters.next() {
            None => break text.len(),
            Some((at, '.' | '[' | ' ')) => break at,
            Some((_, '\\')) => name.push(letters.next()?.1),
            Some((_, letter)) => name.push(letter),
        }
    };
    let step = match name.as_str() {
        "" => return None,
        "*" => Step::All,
        _ => Step::Field(name),
    };
    Some((step, &text[end..]))
}

fn filter(text: &str, deeper: usize) -> Option<Filter> {
    let path = |text: &str| JsonPath::parse_within(text.trim().strip_prefix('@')?, deeper);
    let found = OPERATORS
        .iter()
        .filter_map(|(sign, operator)| Some((text.find(sign)?, sign, *operator)))
        .min_by_key(|(at, sign, _)| (*at, std::cmp::Reverse(sign.len())));
    let Some((at, sign, operator)) = found else {
        return Some(Filter {
            left: path(text)?,
            compared: None,
        });
    };
    let right = text[at + sign.len()..].trim();
    let right = match quoted(right) {
        Some(text) => Operand::Literal(text.into()),
        None if right.starts_with('@') => Operand::Path(path(right)?),
        None => Operand::Literal(serde_json::from_str(right).ok()?),
    };
    Some(Filter {
        left: path(&text[..at])?,
        compared: Some((operator, right)),
    })
}

/// A negative index counts from the end.
fn position(index: i64, length: usize) -> Option<usize> {
    usize::try_from(index)
        .ok()
        .or_else(|| length.checked_add_signed(index.try_into().ok()?))
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let fields = value.as_object().into_iter().flat_map(|map| map.values());
    fields.chain(crate::cells::list(value))
}

struct Search {
    visits_left: usize,
}

impl Search {
    fn find<'a>(&mut self, steps: &[Step], value: &'a Value) -> Option<&'a Value> {
        match steps.split_first() {
            Some((step, rest)) => self.apply(step, rest, value),
            None => Some(value),
        }
    }

    fn apply<'a>(&mut self, step: &Step, rest: &[Step], value: &'a Value) -> Option<&'a Value> {
        self.visits_left = self.visits_left.checked_sub(1)?;
        let items = crate::cells::list(value);
        let at = |index: i64| position(index, items.len());
        match step {
            Step::Field(name) => self.find(rest, value.get(name)?),
            Step::Fields(names) => {
                self.find(rest, names.iter().try_fold(value, |value, name| value.get(name))?)
            }
            Step::Index(index) => self.find(rest, items.get(at(*index)?)?),
            Step::All => children(value).find_map(|child| self.find(rest, child)),
            Step::Slice(start, end, stride) => {
                let range = start.map_or(Some(0), at)?..end.map_or(Some(items.len()), at)?;
                items
                    .get(range)?
                    .iter()
                    .step_by(*stride)
                    .find_map(|item| self.find(rest, item))
            }
            Step::Union(members) => members.iter().find_map(|member| self.apply(member, rest, value)),
            Step::Descend => self
                .find(rest, value)
                .or_else(|| children(value).find_map(|child| self.apply(step, rest, child))),
            Step::Filter(filter) => items
                .iter()
                .find_map(|item| self.test(filter, item)?.then(|| self.find(rest, item))?),
        }
    }

    /// `None` if the item lacks an operand.
    fn test(&mut self, filter: &Filter, item: &Value) -> Option<bool> {
        let left = self.find(&filter.left.0, item)?;
        Some(match &filter.compared {
            None => true,
            Some((operator, Operand::Literal(right))) => operator.holds(left, right),
            Some((operator, Operand::Path(right))) => operator.holds(left, self.find(&right.0, item)?),
        })
    }
}

impl Operator {
    fn holds(self, left: &Value, right: &Value) -> bool {
        let order = match (left, right) {
            (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
            (Value::Number(left), Value::Number(right)) => left
                .as_f64()
                .zip(right.as_f64())
                .and_then(|(l, r)| l.partial_cmp(&r)),
            (left, right) => (left == right).then_some(Ordering::Equal),
        };
        match self {
            Operator::Equal => order == Some(Ordering::Equal),
            Operator::NotEqual => order != Some(Ordering::Equal),
            Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
            Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
            Operator::Less => order.is_some_and(Ordering::is_lt),
            Operator::Greater => order.is_some_and(Ordering::is_gt),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn paths_find_what_columns_show() {
        let object = json!({
            "metadata": {"annotations": {"a.b/c": "x"}},
            "spec": {"list": [{"n": 1, "t": "a"}, {"n": 2, "t": "b]"}], "zero": 0},
            "status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "Other", "status": "False"}]},
        });
        for (path, want) in [
            (".spec.zero", json!(0)),
            (r".metadata.annotations.a\.b/c", json!("x")),
            (".metadata.annotations['a.b/c']", json!("x")),
            (".spec.list[1].n", json!(2)),
            (".spec.list[-1].n", json!(2)),
            (".spec.list[*].n", json!(1)),
            (r#".status.conditions[?(@.type=="Other")].status"#, json!("False")),
            (".status.conditions[?(@.type == 'Ready')].status", json!("True")),
            (".spec.list[?(@.n>1)].t", json!("b]")),
            (".spec.list[?(@.t=='b]')].n", json!(2)),
            (".spec.list[?(@.n)].n", json!(1)),
            (".spec.list[-1:].n", json!(2)),
            (".spec.list[1,0].n", json!(2)),
            (".spec..t", json!("a")),
            (".status.conditions[?(@.type>@.status)].type", json!("Other")),
            (".spec.none.x", json!(null)),
            (".spec.list[7]", json!(null)),
            (".spec.list[-3]", json!(null)),
        ] {
            let found = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(found.first(&object).unwrap_or(&Value::Null), &want, "{path}");
        }
        let nested = |depth: usize| format!(".a{}{}", "[?(@".repeat(depth), ".b)]".repeat(depth));
        assert!(JsonPath::parse(&nested(CONDITIONS_MAX)).is_some());
        assert_eq!(JsonPath::parse(&nested(100_000)), None);
        for odd in ["", "spec", ".", ".a[::0]", ".a[", ".a[x]", ".a\\"] {
            assert_eq!(JsonPath::parse(odd), None, "{odd}");
        }
    }

    #[test]
    fn a_value_is_put_where_the_path_leads() {
        let mut object = json!({"spec": {"a": 1}});
        JsonPath::parse(".spec.size.replicas")
            .unwrap()
            .put(&mut object, json!(3));
        assert_eq!(object, json!({"spec": {"a": 1, "size": {"replicas": 3}}}));
    }

    #[test]
    fn quoted_name_with_dots_is_a_path() {
        let object = serde_json::json!({"a": {"b": {"c": 1}, "b.c": 2, "d.e": 3}});
        for (path, expected) in [
            (".a['x.y', 'b.c']", 1),
            (".a['b.c']", 1),
            (r".a['b\.c']", 2),
            (".a['d.e']", 3),
        ] {
            assert_eq!(
                JsonPath::parse(path).unwrap().first(&object),
                Some(&expected.into()),
                "{path}"
            );
        }
    }

    /// Each step leads from the second value to the `null` within it.
    const STEPS: [(&str, &str); 8] = [
        (".a", r#"{"a": null}"#),
        ("['a']", r#"{"a": null}"#),
        ("['z','a']", r#"{"a": null}"#),
        (".*", r#"{"a": null}"#),
        ("[-1]", "[0, null]"),
        ("[1:]", "[0, null]"),
        ("[7,0]", "[null]"),
        ("[?(@)]", "[null]"),
    ];

    #[test]
    fn long_path_is_refused_or_followed() {
        keelson_testkit::nests::generate(200, |choices| {
            let depth = choices.depth(STEPS_MAX).max(1);
            let steps = choices.levels(&STEPS, depth);
            let text = String::from_iter(steps.iter().map(|step| step.0));
            let Some(path) = JsonPath::parse(&text) else {
                return assert!(depth > STEPS_MAX, "{text}");
            };
            assert!(depth <= STEPS_MAX, "{text}");
            let object = steps
                .iter()
                .rev()
                .fold("1".to_owned(), |inner, step| step.1.replace("null", &inner));
            assert_eq!(
                path.first(&serde_json::from_str(&object).unwrap()),
                Some(&json!(1)),
                "{text}"
            );
        });
    }

    #[test]
    fn nested_filter_is_refused_or_evaluated() {
        // Each keeps the item of a list that has one item.
        let filters = [("[?(@", ")]"), ("[?( @", " )]"), ("[?(@", ")] ")];
        keelson_testkit::nests::generate(200, |choices| {
            let depth = choices.depth(CONDITIONS_MAX).max(1);
            let (innermost, holds) =
                choices.pick(&[(".a", true), (".a>0", true), (".a!=']'", true), (".b", false)]);
            // The first operator in a filter ends its left side, so only the outermost filter can compare.
            let innermost = if depth > 1 { &innermost[..2] } else { innermost };
            let text = choices.text(&filters, depth, innermost);
            let Some(path) = JsonPath::parse(&text) else {
                return assert!(depth > CONDITIONS_MAX, "{text}");
            };
            assert!(depth <= CONDITIONS_MAX, "{text}");
            let list = (0..depth).fold(json!({"a": 1}), |inner, _| json!([inner]));
            assert_eq!(path.first(&list), holds.then(|| &list[0]), "{text}");
        });
    }
}
