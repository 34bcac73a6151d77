//! Finds the parts of an expression that upstream computes once, and for which it charges nothing at run time.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ast::{Expr, Item, Node};
use crate::budget::Budget;
use crate::functions;
use crate::value::{Key, Value};

const CONVERSIONS: &[&str] = &[
    "bool",
    "bytes",
    "double",
    "duration",
    "dyn",
    "int",
    "string",
    "timestamp",
    "type",
    "uint",
];

/// The value of a list, map or conversion whose parts are constant. The parts have been folded before.
pub(crate) fn constant(node: &Node, budget: &mut Budget) -> Option<Value> {
    match node {
        Node::List(items) => items.iter().map(required).collect::<Option<_>>().map(Value::list),
        Node::Map(entries) => {
            let entry = |entry: &Item<Expr>| Some((Key::of(entry.key.constant()?)?, required(entry)?));
            let entries: Option<BTreeMap<_, _>> = entries.iter().map(entry).collect();
            Some(Value::Map(Arc::new(entries?)))
        }
        Node::Call { name, args, .. } if &**name == "@in" => {
            matches!(args.last()?.constant()?, Value::List(items) if items.is_empty())
                .then_some(Value::Bool(false))
        }
        Node::Call {
            name,
            args,
            candidates,
            ..
        } if CONVERSIONS.contains(&&**name) => {
            let args = std::slice::from_ref(args.first()?.constant()?);
            functions::call(functions::choose(candidates, args)?.function, args, budget).ok()
        }
        _ => None,
    }
}

/// Whether upstream turns the right side of `in` into a set, in which a lookup is free.
pub(crate) fn is_set(list: &Expr) -> bool {
    let is_plain = |item: &Value| {
        matches!(
            item,
            Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::String(_)
        )
    };
    matches!(list.constant(), Some(Value::List(items)) if items.iter().all(is_plain))
}

fn required<K>(item: &Item<K>) -> Option<Value> {
    item.value.constant().filter(|_| !item.optional).cloned()
}
