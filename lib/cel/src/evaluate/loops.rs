//! Comprehensions. Each is charged what upstream charges for the expression that it expands the macro to.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Evaluation, Local, Outcome, key_of, no_overload};
use crate::ast::{Loop, LoopKind};
use crate::budget::{Budget, EvaluateError};
use crate::functions::{convert, lists};
use crate::price::{self, NEW_LIST};
use crate::types::Type;
use crate::value::{ENTRY_BYTES, Key, Value};

impl<'a> Evaluation<'a> {
    pub(super) fn repeat(&mut self, of: &'a Loop) -> Outcome {
        let range = self.value(&of.range)?;
        self.iterate(of, &range)
    }

    /// Its large stack frame is not in use while the range is computed, which may be the next loop of a long chain.
    fn iterate(&mut self, of: &'a Loop, range: &Value) -> Outcome {
        let mut gathered = Gathered::new(of.kind);
        match range {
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
                    let key = typed_key(key, &of.range.checked);
                    if self.step(of, key.clone(), value.clone(), &key, &mut gathered)? {
                        break;
                    }
                }
            }
            _ => return Err(no_overload()),
        }
        // Upstream reads its accumulator, and `exists_one` compares it.
        self.budget.pay(1 + u64::from(of.kind == LoopKind::ExistsOne))?;
        if of.kind != LoopKind::SortBy {
            return gathered.end();
        }
        // Upstream binds the list to a variable, and reads that twice.
        self.budget.pay(2)?;
        let is_resolved = of.body.checked != Type::Dyn;
        self.budget.pay(if is_resolved {
            price::sort(&gathered.items)
        } else {
            1
        })?;
        lists::sort_by_keys(lists::items(range)?, &gathered.items, self.budget)
    }

    /// One iteration. `single` binds a one-variable loop. Returns `true` to stop early.
    fn step(
        &mut self,
        of: &'a Loop,
        key: Value,
        value: Value,
        single: &Value,
        gathered: &mut Gathered,
    ) -> Result<bool, EvaluateError> {
        self.budget.steps(1)?;
        self.budget.pay(condition_price(of.kind))?;
        if gathered.decided {
            return Ok(true);
        }
        let outer = self.locals.len();
        match &of.second {
            Some(second) => {
                self.locals.push((of.first.clone(), Local::Known(key.clone())));
                self.locals.push((second.clone(), Local::Known(value)));
            }
            None => self.locals.push((of.first.clone(), Local::Known(single.clone()))),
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
        if let Some(made) = made {
            self.budget.pay(step_price(of, &made))?;
            gathered.take(made, &key, single, self.budget)?;
        }
        Ok(false)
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

    /// Adds the result of one iteration.
    fn take(
        &mut self,
        made: Outcome,
        key: &Value,
        single: &Value,
        budget: &mut Budget,
    ) -> Result<(), EvaluateError> {
        match (self.kind, made) {
            (LoopKind::All | LoopKind::Exists, Err(error)) if error.can_be_absorbed() => {
                self.error.get_or_insert(error);
            }
            (_, Err(error)) => return Err(error),
            (LoopKind::All, Ok(Value::Bool(value))) => self.decided = !value,
            (LoopKind::Exists, Ok(Value::Bool(value))) => self.decided = value,
            (LoopKind::ExistsOne, Ok(Value::Bool(value))) => self.count += usize::from(value),
            (LoopKind::Filter, Ok(Value::Bool(true))) => self.push(single.clone(), budget)?,
            (LoopKind::Filter, Ok(Value::Bool(false))) => {}
            (LoopKind::List | LoopKind::SortBy, Ok(value)) => self.push(value, budget)?,
            (LoopKind::Map, Ok(value)) => insert(&mut self.entries, key_of(key)?, value, budget)?,
            (LoopKind::Entries, Ok(Value::Map(made))) => {
                for (key, value) in made.iter() {
                    insert(&mut self.entries, key.clone(), value.clone(), budget)?;
                }
            }
            _ => return Err(no_overload()),
        }
        Ok(())
    }

    fn push(&mut self, item: Value, budget: &mut Budget) -> Result<(), EvaluateError> {
        self.items.push(item);
        budget.hold(size_of::<Value>())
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

/// The price of testing whether a loop goes on.
fn condition_price(kind: LoopKind) -> u64 {
    match kind {
        LoopKind::All => 2,
        LoopKind::Exists => 3,
        _ => 0,
    }
}

/// The price of adding the result of one iteration to the accumulator.
fn step_price(of: &Loop, made: &Outcome) -> u64 {
    let is_true = matches!(made, Ok(Value::Bool(true)));
    match of.kind {
        LoopKind::All | LoopKind::Exists => 1,
        LoopKind::ExistsOne if is_true => 2,
        LoopKind::Filter if is_true => NEW_LIST + 3,
        LoopKind::ExistsOne | LoopKind::Filter => 0,
        _ if made.is_err() => 0,
        LoopKind::List | LoopKind::SortBy if of.body.constant().is_some() => 2,
        LoopKind::List | LoopKind::SortBy => NEW_LIST + 2,
        LoopKind::Map => 3,
        LoopKind::Entries => 2,
    }
}

/// A key as a value of its checked type. A map stores all whole numbers alike.
fn typed_key(key: &Key, range: &Type) -> Value {
    match (key, range) {
        (Key::Int(number), Type::Map(of, _)) if **of == Type::Uint => Value::Uint(number.cast_unsigned()),
        (Key::Int(number), Type::Map(of, _)) if **of == Type::Double => Value::Double(*number as f64),
        _ => key.to_value(),
    }
}

fn insert(
    map: &mut BTreeMap<Key, Value>,
    key: Key,
    value: Value,
    budget: &mut Budget,
) -> Result<(), EvaluateError> {
    budget.hold(ENTRY_BYTES)?;
    budget.traverse(key.bytes())?;
    if map.insert(key.clone(), value).is_none() {
        return Ok(());
    }
    let shown = convert::text(&key.to_value()).unwrap_or_default();
    Err(EvaluateError::new(format!(
        "insert failed: key {shown} already exists"
    )))
}
