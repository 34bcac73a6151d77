//! The evaluator. Every step is charged to the budget before it runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ast::{Expr, Item, Loop, LoopKind, Node};
use crate::budget::{Budget, EvaluateError};
use crate::functions::{self, Function, lists};
use crate::value::{Key, Struct, Value};

type Outcome = Result<Value, EvaluateError>;

/// The variable bindings of one evaluation.
pub trait Variables {
    /// The value of a declared variable; `None` where it has none. What takes an evaluation of its own to find runs within
    /// the budget.
    fn get(&self, name: &str, budget: &mut Budget) -> Option<Result<Value, EvaluateError>>;
}

impl Variables for Vec<(&str, Value)> {
    fn get(&self, name: &str, _budget: &mut Budget) -> Option<Result<Value, EvaluateError>> {
        let found = self.iter().find(|(own, _)| *own == name);
        found.map(|(_, value)| Ok(value.clone()))
    }
}

pub(crate) fn run(root: &Expr, variables: &dyn Variables, budget: &mut Budget) -> Outcome {
    let outer = budget.start_call(root.height)?;
    let mut evaluation = Evaluation {
        variables,
        budget,
        locals: Vec::new(),
    };
    let outcome = evaluation.value(root);
    budget.end_call(outer, root.height);
    outcome
}

struct Evaluation<'a> {
    variables: &'a dyn Variables,
    budget: &'a mut Budget,
    /// Local variables, innermost last.
    locals: Vec<(Arc<str>, Value)>,
}

impl Evaluation<'_> {
    /// Recursion happens here: the arms are functions of their own, so that a step takes little of the stack.
    fn value(&mut self, expr: &Expr) -> Outcome {
        match &expr.node {
            Node::Literal(value) => Ok(value.clone()),
            Node::Ident(name) => self.variable(name),
            Node::Select { of, field, optional } => {
                let of = self.value(of)?;
                self.select(of, field, *optional)
            }
            Node::Has { of, field } => {
                let of = self.value(of)?;
                Ok(Value::Bool(has(&of, field)))
            }
            Node::Index { of, index, optional } => {
                let of = self.value(of)?;
                let index = self.value(index)?;
                self.index(of, &index, *optional)
            }
            Node::Call { args, candidates, .. } => self.call(candidates, args),
            Node::All(parts) => self.decide(parts, false),
            Node::Any(parts) => self.decide(parts, true),
            Node::Conditional(parts) => match self.value(&parts[0])? {
                Value::Bool(true) => self.value(&parts[1]),
                Value::Bool(false) => self.value(&parts[2]),
                _ => Err(no_overload()),
            },
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Struct { name, fields } => self.structure(name, fields),
            Node::Loop(of) => self.repeat(of),
            Node::Bind { name, value, body } => {
                let value = self.value(value)?;
                self.with(name, value, body)
            }
            Node::OptionalMap { of, name, body, flat } => self.optional_map(of, name, body, *flat),
        }
    }

    fn variable(&mut self, name: &Arc<str>) -> Outcome {
        self.budget.spend(1)?;
        if let Some((_, value)) = self.locals.iter().rev().find(|(own, _)| own == name) {
            return Ok(value.clone());
        }
        self.variables
            .get(name, self.budget)
            .unwrap_or_else(|| Err(EvaluateError::new(format!("no such attribute(s): {name}"))))
    }

    fn with(&mut self, name: &Arc<str>, value: Value, body: &Expr) -> Outcome {
        self.locals.push((name.clone(), value));
        let outcome = self.value(body);
        self.locals.pop();
        outcome
    }

    fn select(&mut self, of: Value, field: &Arc<str>, optional: bool) -> Outcome {
        self.budget.spend(1)?;
        let key = Key::String(field.clone());
        found(&of, optional, |of| match of {
            Value::Map(entries) => Ok(entries.get(&key).cloned()),
            Value::Struct(object) => Ok(object.fields.get(field).cloned()),
            _ => Ok(None),
        })?
        .ok_or_else(|| EvaluateError::new(format!("no such key: {field}")))
    }

    fn index(&mut self, of: Value, index: &Value, optional: bool) -> Outcome {
        self.budget.spend(1)?;
        let shown = || functions::convert::text(index).unwrap_or_default();
        let is_list = matches!(of, Value::List(_) | Value::Unordered(..));
        found(&of, optional, |of| match of {
            Value::List(items) | Value::Unordered(items, _) => match Key::of(index) {
                Some(Key::Int(at)) => Ok(usize::try_from(at).ok().and_then(|at| items.get(at).cloned())),
                _ => Err(EvaluateError::new(format!(
                    "unsupported index type '{}' in list",
                    index.type_name()
                ))),
            },
            Value::Map(entries) => match Key::of(index) {
                Some(key) => Ok(entries.get(&key).cloned()),
                None => Err(no_overload()),
            },
            _ => Ok(None),
        })?
        .ok_or_else(|| match is_list {
            true => EvaluateError::new(format!("index out of bounds: {}", shown())),
            false => EvaluateError::new(format!("no such key: {}", shown())),
        })
    }

    fn call(&mut self, candidates: &[&'static Function], args: &[Expr]) -> Outcome {
        let mut values: Vec<Value> = Vec::with_capacity(args.len());
        for arg in args {
            values.push(self.value(arg)?);
            // The alternative of an optional is evaluated only when it is needed.
            if let ([present @ Value::Optional(Some(value))], [function]) = (&values[..], candidates) {
                match function.signature.name {
                    "or" => return Ok(present.clone()),
                    "orValue" => return Ok(Value::clone(value)),
                    _ => {}
                }
            }
        }
        let function = candidates.iter().find(|function| {
            let wanted = function.signature.args.iter();
            wanted.zip(&values).all(|(wanted, given)| wanted.accepts(given))
        });
        functions::call(function.ok_or_else(no_overload)?, &values, self.budget)
    }

    /// `||` (`decisive` is true) and `&&`: one decisive part decides, whatever the others do.
    fn decide(&mut self, parts: &[Expr], decisive: bool) -> Outcome {
        let mut error = None;
        for part in parts {
            match self.value(part) {
                Ok(Value::Bool(value)) if value == decisive => return Ok(Value::Bool(decisive)),
                Ok(Value::Bool(_)) => {}
                Ok(_) => error = error.or(Some(no_overload())),
                Err(other) if other.can_be_absorbed() => error = error.or(Some(other)),
                Err(limit) => return Err(limit),
            }
        }
        match error {
            Some(error) => Err(error),
            None => Ok(Value::Bool(!decisive)),
        }
    }

    /// The value of a part; `None` where an optional one has none.
    fn part<K>(&mut self, item: &Item<K>) -> Result<Option<Value>, EvaluateError> {
        self.budget.spend(1)?;
        match (item.optional, self.value(&item.value)?) {
            (true, Value::Optional(value)) => Ok(value.map(|value| Value::clone(&value))),
            (true, _) => Err(no_overload()),
            (false, value) => Ok(Some(value)),
        }
    }

    fn list(&mut self, items: &[Item<()>]) -> Outcome {
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            values.extend(self.part(item)?);
        }
        Ok(Value::list(values))
    }

    fn map(&mut self, entries: &[Item<Expr>]) -> Outcome {
        let mut map = BTreeMap::new();
        for entry in entries {
            let key = key_of(&self.value(&entry.key)?)?;
            if let Some(value) = self.part(entry)? {
                insert(&mut map, key, value)?;
            }
        }
        Ok(Value::Map(Arc::new(map)))
    }

    fn structure(&mut self, name: &Arc<str>, fields: &[Item<Arc<str>>]) -> Outcome {
        let mut made = BTreeMap::new();
        for field in fields {
            if let Some(value) = self.part(field)? {
                made.insert(field.key.clone(), value);
            }
        }
        Ok(Value::Struct(Arc::new(Struct {
            name: name.clone(),
            fields: made,
        })))
    }

    fn optional_map(&mut self, of: &Expr, name: &Arc<str>, body: &Expr, flat: bool) -> Outcome {
        match self.value(of)? {
            Value::Optional(None) => Ok(Value::Optional(None)),
            Value::Optional(Some(value)) => {
                let made = self.with(name, Value::clone(&value), body)?;
                Ok(if flat { made } else { Value::some(made) })
            }
            _ => Err(no_overload()),
        }
    }

    fn repeat(&mut self, of: &Loop) -> Outcome {
        let range = self.value(&of.range)?;
        let mut gathered = Gathered::new(of.kind);
        match &range {
            Value::List(items) | Value::Unordered(items, _) => {
                for (index, item) in items.iter().enumerate() {
                    let key = Value::Int(index as i64);
                    if self.step(of, key, item.clone(), item, &mut gathered)? {
                        break;
                    }
                }
            }
            Value::Map(entries) => {
                for (key, value) in entries.iter() {
                    let key = key.to_value();
                    if self.step(of, key.clone(), value.clone(), &key, &mut gathered)? {
                        break;
                    }
                }
            }
            _ => return Err(no_overload()),
        }
        match of.kind {
            LoopKind::SortBy => lists::sort_by_keys(lists::items(&range)?, &gathered.items, self.budget),
            _ => gathered.end(),
        }
    }

    /// One iteration. `single` binds a one-variable loop. Returns `true` to stop early.
    fn step(
        &mut self,
        of: &Loop,
        key: Value,
        value: Value,
        single: &Value,
        gathered: &mut Gathered,
    ) -> Result<bool, EvaluateError> {
        self.budget.spend(1)?;
        let outer = self.locals.len();
        match &of.second {
            Some(second) => {
                self.locals.push((of.first.clone(), key.clone()));
                self.locals.push((second.clone(), value));
            }
            None => self.locals.push((of.first.clone(), single.clone())),
        }
        let chosen = match &of.filter {
            Some(filter) => self.value(filter),
            None => Ok(Value::Bool(true)),
        };
        let made = match chosen {
            Ok(Value::Bool(true)) => Some(self.value(&of.body)),
            Ok(Value::Bool(false)) => None,
            Ok(_) => Some(Err(no_overload())),
            Err(error) => Some(Err(error)),
        };
        self.locals.truncate(outer);
        match made {
            Some(made) => gathered.take(made, &key, single),
            None => Ok(false),
        }
    }
}

/// A comprehension's accumulator.
struct Gathered {
    kind: LoopKind,
    items: Vec<Value>,
    entries: BTreeMap<Key, Value>,
    count: usize,
    decided: bool,
    error: Option<EvaluateError>,
}

impl Gathered {
    fn new(kind: LoopKind) -> Self {
        Self {
            kind,
            items: Vec::new(),
            entries: BTreeMap::new(),
            count: 0,
            decided: false,
            error: None,
        }
    }

    /// Takes what a round made; `true`: it decides the loop.
    fn take(&mut self, made: Outcome, key: &Value, single: &Value) -> Result<bool, EvaluateError> {
        match (self.kind, made) {
            (LoopKind::All | LoopKind::Exists, Err(error)) if error.can_be_absorbed() => {
                self.error.get_or_insert(error);
            }
            (_, Err(error)) => return Err(error),
            (LoopKind::All, Ok(Value::Bool(value))) => self.decided = !value,
            (LoopKind::Exists, Ok(Value::Bool(value))) => self.decided = value,
            (LoopKind::ExistsOne, Ok(Value::Bool(value))) => self.count += usize::from(value),
            (LoopKind::Filter, Ok(Value::Bool(true))) => self.items.push(single.clone()),
            (LoopKind::Filter, Ok(Value::Bool(false))) => {}
            (LoopKind::List | LoopKind::SortBy, Ok(value)) => self.items.push(value),
            (LoopKind::Map, Ok(value)) => insert(&mut self.entries, key_of(key)?, value)?,
            (LoopKind::Entries, Ok(Value::Map(made))) => {
                for (key, value) in made.iter() {
                    insert(&mut self.entries, key.clone(), value.clone())?;
                }
            }
            _ => return Err(no_overload()),
        }
        Ok(self.decided)
    }

    fn end(self) -> Outcome {
        let all = self.kind == LoopKind::All;
        match (self.kind, self.error) {
            (LoopKind::All | LoopKind::Exists, _) if self.decided => Ok(Value::Bool(!all)),
            (LoopKind::All | LoopKind::Exists, Some(error)) => Err(error),
            (LoopKind::All | LoopKind::Exists, None) => Ok(Value::Bool(all)),
            (LoopKind::ExistsOne, _) => Ok(Value::Bool(self.count == 1)),
            (LoopKind::Filter | LoopKind::List | LoopKind::SortBy, _) => Ok(Value::list(self.items)),
            (LoopKind::Map | LoopKind::Entries, _) => Ok(Value::Map(Arc::new(self.entries))),
        }
    }
}

pub(crate) fn no_overload() -> EvaluateError {
    EvaluateError::new("no such overload")
}

fn key_of(value: &Value) -> Result<Key, EvaluateError> {
    Key::of(value).ok_or_else(|| EvaluateError::new(format!("unsupported key type: {}", value.type_name())))
}

fn insert(map: &mut BTreeMap<Key, Value>, key: Key, value: Value) -> Result<(), EvaluateError> {
    let shown = functions::convert::text(&key.to_value()).unwrap_or_default();
    match map.insert(key, value) {
        None => Ok(()),
        Some(_) => Err(EvaluateError::new(format!(
            "insert failed: key {shown} already exists"
        ))),
    }
}

/// Looks into a value, or into what an optional holds; `None`: it is not there, and nobody said that it may not be.
fn found(
    of: &Value,
    optional: bool,
    look: impl Fn(&Value) -> Result<Option<Value>, EvaluateError>,
) -> Result<Option<Value>, EvaluateError> {
    let as_optional = |value: Option<Value>| match value {
        Some(value @ Value::Optional(_)) => value,
        value => Value::Optional(value.map(Arc::new)),
    };
    match of {
        Value::Optional(None) => Ok(Some(Value::Optional(None))),
        Value::Optional(Some(inner)) => Ok(Some(as_optional(look(inner)?))),
        of if optional => Ok(Some(as_optional(look(of)?))),
        of => look(of),
    }
}

fn has(of: &Value, field: &Arc<str>) -> bool {
    match of {
        Value::Map(entries) => entries.contains_key(&Key::String(field.clone())),
        Value::Struct(object) => object.fields.contains_key(field),
        Value::Optional(Some(inner)) => has(inner, field),
        _ => false,
    }
}
