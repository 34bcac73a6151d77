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
use crate::price::Price;
use crate::signature::Signature;
use crate::value::Value;

/// The real work of a call, which is charged before it runs. A function charges any further work itself. Its price in upstream's
/// units is in [`crate::price`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cost {
    /// One step.
    Step,
    /// Reading or copying the texts that it is given.
    Text,
    /// Parsing or escaping those texts.
    Parse,
    /// A step for each item of the lists that it is given.
    Items,
}

/// The work of parsing or escaping one byte.
const PARSE_BYTE_WORK: usize = 20;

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

/// An overload that a call may resolve to, with its price in that call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub function: &'static Function,
    pub price: Price,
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

/// The first overload that accepts these values.
pub(crate) fn choose(candidates: &[Candidate], args: &[Value]) -> Option<Candidate> {
    candidates.iter().copied().find(|candidate| {
        let wanted = candidate.function.signature.args.iter();
        wanted.zip(args).all(|(wanted, given)| wanted.accepts(given))
    })
}

/// Calls a function, and charges its work and the memory of its result.
pub(crate) fn call(function: &Function, args: &[Value], budget: &mut Budget) -> Result<Value, EvaluateError> {
    let bytes = || args.iter().map(Value::text_bytes).sum::<usize>();
    budget.steps(1)?;
    match function.cost {
        Cost::Step => {}
        Cost::Text => budget.traverse(bytes())?,
        Cost::Parse => budget.work(bytes() * PARSE_BYTE_WORK)?,
        Cost::Items => budget.steps(args.iter().flat_map(lists::items).map(<[_]>::len).sum())?,
    }
    let result = (function.call)(args, budget)?;
    budget.hold(result.own_bytes())?;
    Ok(result)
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

/// The value of a string argument.
pub(crate) fn text(value: &Value) -> Result<&str, EvaluateError> {
    value.as_str().ok_or_else(crate::evaluate::no_overload)
}
