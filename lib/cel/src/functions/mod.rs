//! Every function an expression may call: one row per overload, one file per library.

pub mod authorizer;
pub(crate) mod convert;
pub(crate) mod format;
pub(crate) mod lists;
mod network;
mod operators;
mod optional;
mod printf;
mod quantity;
pub(crate) mod regex;
mod semver;
mod sets;
mod strings;
mod time;
pub(crate) mod url;

use std::collections::HashMap;
use std::sync::OnceLock;

use crate::budget::{Budget, EvaluateError};
use crate::signature::Signature;
use crate::value::Value;

/// What a call costs before it runs; functions that make something larger than what they were given pay for that
/// themselves.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cost {
    /// One step.
    Step,
    /// Reading all texts it is given, twice: once to look, once to write.
    Text,
    /// A step for each item of the lists it is given.
    Items,
    /// A question to the authorizer: an evaluation has room for two.
    Check,
}

/// Upstream's cost of an authorization check.
const CHECK_UNITS: usize = 350_000;

type Call = fn(&[Value], &mut Budget) -> Result<Value, EvaluateError>;

/// One row of a table: signature, cost, what it does.
pub(crate) type Row = (&'static str, Cost, Call);

/// An overload, read from its row.
#[derive(Debug)]
pub(crate) struct Function {
    pub signature: Signature,
    cost: Cost,
    call: Call,
}

const LIBRARIES: &[&[Row]] = &[
    operators::FUNCTIONS,
    convert::FUNCTIONS,
    strings::FUNCTIONS,
    regex::FUNCTIONS,
    lists::FUNCTIONS,
    sets::FUNCTIONS,
    time::FUNCTIONS,
    optional::FUNCTIONS,
    quantity::FUNCTIONS,
    network::FUNCTIONS,
    url::FUNCTIONS,
    semver::FUNCTIONS,
    format::FUNCTIONS,
    authorizer::FUNCTIONS,
];

fn table() -> &'static HashMap<&'static str, Vec<Function>> {
    static TABLE: OnceLock<HashMap<&'static str, Vec<Function>>> = OnceLock::new();
    TABLE.get_or_init(|| {
        let mut table: HashMap<&'static str, Vec<Function>> = HashMap::new();
        for &(text, cost, call) in LIBRARIES.iter().copied().flatten() {
            let signature = Signature::parse(text);
            let function = Function {
                signature,
                cost,
                call,
            };
            table.entry(function.signature.name).or_default().push(function);
        }
        table
    })
}

/// Whether there is any function of this name.
pub(crate) fn exists(name: &str) -> bool {
    table().contains_key(name)
}

/// The overloads a call may mean by its form.
pub(crate) fn named(name: &str, member: bool, args: usize) -> impl Iterator<Item = &'static Function> {
    let all = table().get(name).map(Vec::as_slice).unwrap_or_default();
    all.iter()
        .filter(move |one| one.signature.member == member && one.signature.args.len() == args)
}

/// Pays and calls.
pub(crate) fn call(function: &Function, args: &[Value], budget: &mut Budget) -> Result<Value, EvaluateError> {
    budget.spend(1)?;
    match function.cost {
        Cost::Step => {}
        Cost::Text => budget.traverse(2 * args.iter().map(byte_length).sum::<usize>())?,
        Cost::Items => {
            for arg in args {
                if let Value::List(items) | Value::Unordered(items, _) = arg {
                    budget.spend(items.len())?;
                }
            }
        }
        Cost::Check => budget.spend(CHECK_UNITS)?,
    }
    (function.call)(args, budget)
}

/// The arguments of a call are what its signature says; where not, the table is wrong, and the call fails as one without an
/// overload.
macro_rules! arguments {
    ($args:expr, $($pattern:pat),+) => {
        let [$($pattern),+] = $args else {
            return Err($crate::evaluate::no_overload());
        };
    };
}
pub(crate) use arguments;

/// The length of a string or bytes value; 0 for any other.
fn byte_length(value: &Value) -> usize {
    match value {
        Value::Bytes(bytes) => bytes.len(),
        other => other.as_str().map_or(0, str::len),
    }
}

/// The value of a string argument.
pub(crate) fn text(value: &Value) -> Result<&str, EvaluateError> {
    value.as_str().ok_or_else(crate::evaluate::no_overload)
}
