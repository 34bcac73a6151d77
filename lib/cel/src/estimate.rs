//! The static worst-case cost of an expression.
//!
//! The estimate decides whether a CRD is accepted, so it reproduces upstream's figures, including those that are too
//! low. Macros are priced as the comprehensions that upstream expands them to. All arithmetic saturates.

mod calls;

use std::num::Saturating;

use crate::ast::{Expr, Loop, LoopKind, Node};
use crate::schema::Declaration;
use crate::{Type, Value, price};

type Count = Saturating<u64>;

const ZERO: Count = Saturating(0);
const ONE: Count = Saturating(1);
const UNBOUNDED: Count = Saturating(u64::MAX);
const NEW_LIST: Count = Saturating(price::NEW_LIST);
const NEW_MAP: Count = Saturating(price::NEW_MAP);
const NEW_STRUCT: Count = Saturating(price::NEW_STRUCT);

pub(crate) fn max_cost(root: &Expr, schema: &Declaration) -> u64 {
    Estimator {
        schema,
        locals: Vec::new(),
    }
    .estimate(root)
    .cost
    .0
}

/// Where in the schema a value comes from.
#[derive(Clone, Copy, Default)]
enum Origin<'a> {
    /// A literal or the result of a call.
    #[default]
    Computed,
    Schema(&'a Declaration),
    /// The key of a map, with its size.
    MapKey(u64),
    Undeclared,
}

impl Origin<'_> {
    fn size(self) -> Option<Count> {
        match self {
            Self::Schema(declared) => Some(Saturating(declared.max_size)),
            Self::MapKey(size) => Some(Saturating(size)),
            Self::Computed | Self::Undeclared => None,
        }
    }
}

/// The largest key and value of a computed list or map.
#[derive(Clone, Copy)]
struct Entries {
    key: Count,
    value: Count,
}

#[derive(Clone, Copy, Default)]
struct Estimate<'a> {
    cost: Count,
    known_size: Option<Count>,
    entries: Option<Entries>,
    origin: Origin<'a>,
}

impl Estimate<'_> {
    fn new(cost: Count, known_size: Option<Count>) -> Self {
        Self {
            cost,
            known_size,
            ..Self::default()
        }
    }

    fn size(&self) -> Count {
        self.known_size.unwrap_or(UNBOUNDED)
    }

    fn entries_with(&self, other: &Self) -> Option<Entries> {
        let (own, other) = self.entries.zip(other.entries)?;
        Some(Entries {
            key: own.key.max(other.key),
            value: own.value.max(other.value),
        })
    }
}

struct Estimator<'a> {
    schema: &'a Declaration,
    locals: Vec<(&'a str, Estimate<'a>)>,
}

impl<'a> Estimator<'a> {
    fn estimate(&mut self, expr: &'a Expr) -> Estimate<'a> {
        let mut found = self.node(&expr.node);
        found.known_size = found
            .known_size
            .or(found.origin.size())
            .or(is_scalar(&expr.checked).then_some(ONE));
        if let Node::Ident(name) = &expr.node {
            found.known_size = found.known_size.or(self.variable(name).known_size);
        }
        found
    }

    fn node(&mut self, node: &'a Node) -> Estimate<'a> {
        match node {
            Node::Ident(name) | Node::Literal(Value::Type(name)) => Estimate {
                cost: ONE,
                known_size: None,
                ..self.variable(name)
            },
            Node::Literal(value) => Estimate::new(ZERO, Some(literal_size(value))),
            Node::Select {
                of, optional: true, ..
            } => Estimate::new(self.estimate(of).cost + ONE, None),
            Node::Select { of, field, .. } => self.select(of, field),
            Node::Has { of, .. } => Estimate::new(self.estimate(of).cost, None),
            Node::Index { of, index, optional } => self.index(of, index, *optional),
            Node::Call { args, candidates, .. } => self.call(candidates, args),
            Node::All(parts) | Node::Any(parts) => Estimate::new(self.total(parts.iter()).0, None),
            Node::Conditional(parts) => self.conditional(parts),
            Node::List(items) => {
                let (cost, value) = self.total(items.iter().map(|item| &item.value));
                collection(cost + NEW_LIST, Saturating(items.len() as u64), ONE, value)
            }
            Node::Map(entries) => {
                let (keys, key) = self.total(entries.iter().map(|entry| &entry.key));
                let (values, value) = self.total(entries.iter().map(|entry| &entry.value));
                collection(
                    keys + values + NEW_MAP,
                    Saturating(entries.len() as u64),
                    key,
                    value,
                )
            }
            Node::Struct { fields, .. } => Estimate::new(
                self.total(fields.iter().map(|field| &field.value)).0 + NEW_STRUCT,
                None,
            ),
            Node::Loop(of) => self.comprehension(of),
            Node::Bind { name, value, body } => {
                let value = self.estimate(value);
                self.bind(name, value, body)
            }
            Node::OptionalMap { of, name, body, flat } => {
                // The receiver is evaluated twice: for `hasValue()` and for `value()`.
                let access = self.estimate(of).cost + ONE;
                let body = self.bind(name, Estimate::new(access, None), body);
                Estimate::new(access + body.cost + Saturating(u64::from(!flat)), None)
            }
        }
    }

    /// The sum of the costs, and the largest size.
    fn total(&mut self, parts: impl Iterator<Item = &'a Expr>) -> (Count, Count) {
        let parts = parts.map(|part| self.estimate(part));
        parts.fold((ZERO, ZERO), |(cost, size), part| {
            (cost + part.cost, size.max(part.size()))
        })
    }

    fn variable(&self, name: &str) -> Estimate<'a> {
        match self.locals.iter().rev().find(|(local, _)| *local == name) {
            Some((_, local)) => *local,
            None => Estimate {
                origin: Origin::Schema(self.schema),
                ..Estimate::default()
            },
        }
    }

    /// Upstream takes the first step of any path to be `self`, also when the path starts at a computed value.
    fn descend(&self, from: Origin<'a>, step: impl Fn(&'a Declaration) -> Option<Origin<'a>>) -> Origin<'a> {
        match from {
            Origin::Computed => Origin::Schema(self.schema),
            Origin::Schema(declared) => step(declared).unwrap_or(Origin::Undeclared),
            Origin::MapKey(_) | Origin::Undeclared => Origin::Undeclared,
        }
    }

    fn element(&self, of: &Estimate<'a>) -> Estimate<'a> {
        Estimate {
            origin: self.descend(of.origin, |declared| Some(Origin::Schema(declared.element()?))),
            ..Estimate::new(ZERO, of.entries.map(|entries| entries.value))
        }
    }

    fn key(&self, of: &Estimate<'a>) -> Estimate<'a> {
        Estimate {
            origin: self.descend(of.origin, |declared| {
                matches!(declared.cel_type(), Type::Map(..))
                    .then_some(Origin::MapKey(declared.max_key_size.unwrap_or(0)))
            }),
            ..Estimate::new(ZERO, of.entries.map(|entries| entries.key))
        }
    }

    fn select(&mut self, of: &'a Expr, field: &str) -> Estimate<'a> {
        let operand = self.estimate(of);
        let lookup = matches!(of.checked, Type::Map(..) | Type::Object(_));
        Estimate {
            origin: self.descend(operand.origin, |declared| {
                let entry = declared.element().filter(|_| declared.max_key_size.is_some());
                Some(Origin::Schema(declared.fields.get(field).or(entry)?))
            }),
            ..Estimate::new(operand.cost + Saturating(u64::from(lookup)), None)
        }
    }

    fn index(&mut self, of: &'a Expr, index: &'a Expr, optional: bool) -> Estimate<'a> {
        let operand = self.estimate(of);
        let cost = operand.cost + self.estimate(index).cost + ONE;
        match optional || matches!(of.checked, Type::Optional(_)) {
            true => Estimate::new(cost, None),
            false => Estimate {
                cost,
                ..self.element(&operand)
            },
        }
    }

    fn conditional(&mut self, parts: &'a [Expr; 3]) -> Estimate<'a> {
        let (condition, yes, no) = (
            self.estimate(&parts[0]),
            self.estimate(&parts[1]),
            self.estimate(&parts[2]),
        );
        Estimate {
            entries: yes.entries_with(&no),
            ..Estimate::new(
                condition.cost + yes.cost.max(no.cost),
                Some(yes.size().max(no.size())),
            )
        }
    }

    fn bind(&mut self, name: &'a str, value: Estimate<'a>, body: &'a Expr) -> Estimate<'a> {
        self.locals.push((name, value));
        let body = self.estimate(body);
        self.locals.pop();
        Estimate {
            cost: NEW_LIST + value.cost + body.cost,
            origin: Origin::Computed,
            ..body
        }
    }

    fn comprehension(&mut self, of: &'a Loop) -> Estimate<'a> {
        let range = self.estimate(&of.range);
        let outer = self.locals.len();
        let first = match (&of.second, &of.range.checked) {
            (None, Type::List(_)) => self.element(&range),
            _ => self.key(&range),
        };
        self.locals.push((&of.first, first));
        if let Some(second) = &of.second {
            self.locals.push((second, self.element(&range)));
        }
        let filter = self.total(of.filter.iter()).0;
        let body = self.estimate(&of.body);
        self.locals.truncate(outer);
        // The accumulator's share: once for the loop, and per iteration.
        let (once, each) = match of.kind {
            LoopKind::All => (1, 3),
            LoopKind::Exists => (1, 4),
            LoopKind::ExistsOne => (2, 2),
            LoopKind::Filter => (11, 13),
            LoopKind::List | LoopKind::SortBy => (11, 12),
            LoopKind::Map => (31, 3),
            LoopKind::Entries => (31, 2),
        };
        let cost = range.cost + Saturating(once) + range.size() * (filter + body.cost + Saturating(each));
        match of.kind {
            LoopKind::All | LoopKind::Exists | LoopKind::ExistsOne => Estimate::new(cost, None),
            LoopKind::List => collection(cost, range.size(), ONE, body.size()),
            LoopKind::Filter => {
                let scalar = matches!(&of.range.checked, Type::List(item) if is_scalar(item));
                let item = first.origin.size().or(scalar.then_some(ONE));
                collection(cost, range.size(), ONE, item.unwrap_or(first.size()))
            }
            LoopKind::SortBy => Estimate::new(cost + calls::pairwise(range.size()), Some(range.size())),
            LoopKind::Map | LoopKind::Entries => Estimate::new(cost, Some(range.size())),
        }
    }
}

fn collection<'a>(cost: Count, size: Count, key: Count, value: Count) -> Estimate<'a> {
    Estimate {
        entries: Some(Entries { key, value }),
        ..Estimate::new(cost, Some(size))
    }
}

fn literal_size(value: &Value) -> Count {
    Saturating(match value {
        Value::String(text) => text.chars().count() as u64,
        Value::Bytes(bytes) => bytes.len() as u64,
        _ => 1,
    })
}

fn is_scalar(of: &Type) -> bool {
    match of {
        Type::Optional(inner) => is_scalar(inner),
        _ => matches!(
            of,
            Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Duration | Type::Timestamp
        ),
    }
}
