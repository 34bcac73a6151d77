//! The evaluator. It pays upstream's price for each node, and charges the real work and memory separately.

mod locals;
mod loops;

use std::collections::BTreeMap;
use std::sync::Arc;

use locals::Local;

use crate::admission::VARIABLES_TYPE;
use crate::ast::{Expr, Item, Node};
use crate::budget::{Budget, EvaluateError};
use crate::functions::{self, Candidate};
use crate::price::{NEW_LIST, NEW_MAP, NEW_STRUCT};
use crate::types::Type;
use crate::value::{ENTRY_BYTES, Key, Struct, Value};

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
    budget.end_call(outer)?;
    outcome
}

struct Evaluation<'a> {
    variables: &'a dyn Variables,
    budget: &'a mut Budget,
    /// Local variables, innermost last.
    locals: Vec<(Arc<str>, Local<'a>)>,
}

impl<'a> Evaluation<'a> {
    fn value(&mut self, expr: &'a Expr) -> Outcome {
        self.budget.steps(1)?;
        if let Some(value) = expr.constant() {
            return Ok(value.clone());
        }
        let held = self.budget.held();
        let outcome = self.node(expr);
        match &outcome {
            Ok(value) if value.has_members() => {}
            Ok(value) => self.budget.release_to(held + value.text_bytes()),
            // An error may quote an input, and may be ignored any number of times.
            Err(EvaluateError::Failed(message)) => {
                self.budget.release_to(held);
                self.budget.skim(message.len())?;
            }
            Err(_) => {}
        }
        outcome
    }

    /// Recursion happens here: the arms are functions of their own, so that a step takes little of the stack.
    fn node(&mut self, expr: &'a Expr) -> Outcome {
        match &expr.node {
            Node::Literal(value) => Ok(value.clone()),
            Node::Ident(_) | Node::Select { .. } | Node::Index { .. } => {
                self.budget.pay(path_price(expr))?;
                self.path(expr)
            }
            Node::Has { of, field } => self.has(of, field),
            Node::Call { args, candidates, .. } => self.call(candidates, args, &expr.checked),
            Node::All(parts) => self.decide(parts, false),
            Node::Any(parts) => self.decide(parts, true),
            Node::Conditional(parts) => match self.value(&parts[0])? {
                Value::Bool(true) => self.path(&parts[1]),
                Value::Bool(false) => self.path(&parts[2]),
                _ => Err(no_overload()),
            },
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Struct { name, fields } => self.structure(name, fields),
            Node::Loop(of) => self.repeat(of),
            Node::Bind { name, value, body } => self.bind(name, value, body),
            Node::OptionalMap { of, name, body, flat } => self.optional_map(of, name, body, *flat),
        }
    }

    /// A variable or value with the fields and indexes that follow it, without [`path_price`]. Upstream does not charge that
    /// for an index or for a branch of a conditional.
    fn path(&mut self, expr: &'a Expr) -> Outcome {
        match &expr.node {
            Node::Ident(name) => self.variable(name)?.readable(),
            Node::Select { of, field, optional } => {
                let of = self.path(of)?;
                self.member(&of, &Value::String(field.clone()), *optional, false)
            }
            Node::Index { of, index, optional } => {
                let of = self.path(of)?;
                let index = self.path(index)?;
                self.member(&of, &index, *optional, true)
            }
            _ => self.value(expr),
        }
    }

    fn variable(&mut self, name: &Arc<str>) -> Outcome {
        self.budget.skim(name.len() * (1 + self.locals.len()))?;
        if let Some(index) = self.locals.iter().rposition(|(own, _)| own == name) {
            return self.local(index);
        }
        self.variables
            .get(name, self.budget)
            .unwrap_or_else(|| Err(EvaluateError::new(format!("no such attribute(s): {name}"))))
    }

    /// A field, entry or item. It is optional if the operator or the operand is, and then its absence is free.
    fn member(&mut self, of: &Value, key: &Value, optional: bool, is_index: bool) -> Outcome {
        self.budget.steps(1)?;
        self.budget.traverse(key.text_bytes())?;
        let (of, optional) = match of {
            Value::Optional(None) => return Ok(Value::Optional(None)),
            Value::Optional(Some(inner)) => (&**inner, true),
            _ => (of, optional),
        };
        let found = self.find(of, key, is_index)?;
        self.budget.pay(u64::from(found.is_some() || !optional))?;
        match (found.map(Value::readable).transpose()?, optional) {
            (Some(value), false) => Ok(value),
            (found, true) => Ok(Value::Optional(found.map(Arc::new))),
            (None, false) => {
                let shown = functions::convert::text(key).unwrap_or_default();
                Err(EvaluateError::new(match of {
                    Value::List(_) | Value::Unordered(..) => format!("index out of bounds: {shown}"),
                    _ => format!("no such key: {shown}"),
                }))
            }
        }
    }

    /// As [`lookup`], but a field of a policy's `variables` is computed.
    fn find(&mut self, of: &Value, key: &Value, is_index: bool) -> Result<Option<Value>, EvaluateError> {
        match (of, key) {
            (Value::Struct(object), Value::String(field)) if &*object.name == VARIABLES_TYPE => {
                let name = format!("variables.{field}");
                self.variables.get(&name, self.budget).transpose()
            }
            _ => Ok(lookup(of, key, is_index)?.cloned()),
        }
    }

    fn has(&mut self, path: &'a Expr, field: &Arc<str>) -> Outcome {
        let of = self.path(path)?;
        let (of, optional) = match &of {
            Value::Optional(None) => return Ok(Value::Bool(false)),
            Value::Optional(Some(inner)) => (&**inner, true),
            _ => (&of, false),
        };
        self.budget.traverse(field.len())?;
        let found = self.find(of, &Value::String(field.clone()), false)?;
        if found.is_some() || !optional {
            self.budget.pay(path_price(path))?;
        }
        Ok(Value::Bool(found.is_some()))
    }

    fn call(&mut self, candidates: &[Candidate], args: &'a [Expr], result: &Type) -> Outcome {
        let mut values: Vec<Value> = Vec::with_capacity(args.len());
        for arg in args {
            values.push(self.value(arg)?);
            if let Some(value) = without_alternative(candidates, &values) {
                return Ok(value);
            }
        }
        self.apply(candidates, &values, result)
    }

    fn apply(&mut self, candidates: &[Candidate], args: &[Value], result: &Type) -> Outcome {
        let Candidate { function, price } = functions::choose(candidates, args).ok_or_else(no_overload)?;
        price.pay(args, self.budget)?;
        let value = functions::call(function, args, self.budget)?;
        // An empty list does not know the type of its items.
        let is_empty_sum = function.signature.name == "sum" && args[0].is_zero();
        Ok(match result {
            Type::Uint if is_empty_sum => Value::Uint(0),
            Type::Double if is_empty_sum => Value::Double(0.0),
            Type::Duration if is_empty_sum => Value::Duration(0),
            _ => value,
        })
    }

    /// `||` (`decisive` is true) and `&&`: one decisive part decides, whatever the others do.
    fn decide(&mut self, parts: &'a [Expr], decisive: bool) -> Outcome {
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
    fn part<K>(&mut self, item: &'a Item<K>) -> Result<Option<Value>, EvaluateError> {
        match (item.optional, self.value(&item.value)?) {
            (true, Value::Optional(value)) => Ok(value.map(|value| Value::clone(&value))),
            (true, _) => Err(no_overload()),
            (false, value) => Ok(Some(value)),
        }
    }

    fn list(&mut self, items: &'a [Item<()>]) -> Outcome {
        self.budget.pay(NEW_LIST)?;
        self.budget.hold(items.len() * size_of::<Value>())?;
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            values.extend(self.part(item)?);
        }
        Ok(Value::list(values))
    }

    fn map(&mut self, entries: &'a [Item<Expr>]) -> Outcome {
        self.budget.pay(NEW_MAP)?;
        self.budget.hold(entries.len() * ENTRY_BYTES)?;
        let mut map = BTreeMap::new();
        for entry in entries {
            let key = key_of(&self.value(&entry.key)?)?;
            self.budget.traverse(key.bytes())?;
            match self.part(entry)? {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        Ok(Value::Map(Arc::new(map)))
    }

    fn structure(&mut self, name: &Arc<str>, fields: &'a [Item<Arc<str>>]) -> Outcome {
        self.budget.pay(NEW_STRUCT)?;
        self.budget.hold(fields.len() * ENTRY_BYTES)?;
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

    fn optional_map(&mut self, of: &'a Expr, name: &Arc<str>, body: &'a Expr, flat: bool) -> Outcome {
        self.budget.pay(2)?;
        match self.value(of)? {
            Value::Optional(None) => Ok(Value::Optional(None)),
            Value::Optional(Some(value)) => {
                let made = self.with(name, Local::Known(Value::clone(&value)), body).1?;
                Ok(if flat { made } else { Value::some(made) })
            }
            _ => Err(no_overload()),
        }
    }
}

pub(crate) fn no_overload() -> EvaluateError {
    EvaluateError::new("no such overload")
}

/// The result of `or` or `orValue`, if it does not need the alternative. As upstream, a receiver that is no optional is the result.
fn without_alternative(candidates: &[Candidate], args: &[Value]) -> Option<Value> {
    let ([only], [receiver]) = (candidates, args) else {
        return None;
    };
    match (only.function.signature.name, receiver) {
        (_, Value::Optional(None)) => None,
        ("orValue", Value::Optional(Some(value))) => Some(Value::clone(value)),
        ("or" | "orValue", _) => Some(receiver.clone()),
        _ => None,
    }
}

fn key_of(value: &Value) -> Result<Key, EvaluateError> {
    Key::of(value).ok_or_else(|| EvaluateError::new(format!("unsupported key type: {}", value.type_name())))
}

/// The price of a path apart from its steps: one unit, unless it starts at a conditional.
fn path_price(mut path: &Expr) -> u64 {
    while let Node::Select { of, .. } | Node::Index { of, .. } = &path.node {
        path = of;
    }
    u64::from(!matches!(path.node, Node::Conditional(_)))
}

fn lookup<'a>(of: &'a Value, key: &Value, is_index: bool) -> Result<Option<&'a Value>, EvaluateError> {
    match (of, Key::of(key)) {
        (Value::List(items) | Value::Unordered(items, _), Some(Key::Int(at))) => {
            Ok(usize::try_from(at).ok().and_then(|at| items.get(at)))
        }
        (Value::List(_) | Value::Unordered(..), _) => Err(EvaluateError::new(format!(
            "unsupported index type '{}' in list",
            key.type_name()
        ))),
        (Value::Map(entries), key) => Ok(entries.get(&key.ok_or_else(no_overload)?)),
        (Value::Struct(object), Some(Key::String(field))) if !is_index => Ok(object.fields.get(&field)),
        _ => Ok(None),
    }
}
