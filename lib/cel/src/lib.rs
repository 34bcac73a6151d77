//! The Common Expression Language as Kubernetes has it: expressions in webhooks, policies and custom resources.
//!
//! [`compile`] parses and type-checks an expression for an [`Environment`], once; [`Program::evaluate`] runs it many
//! times, each time within a [`Budget`]. Pure: no clock, no I/O.
//!
//! Every step costs, as upstream counts, and what works through texts, lists or objects costs by their size: an
//! expression ends, in bounded time and memory, whoever wrote it.
//!
//! Left out: protobuf messages, which nothing in the API hands to an expression.

pub mod admission;
mod ast;
mod budget;
mod check;
mod environment;
mod evaluate;
mod functions;
mod issue;
mod json;
mod lexer;
mod literal;
mod macros;
mod parser;
mod pattern;
mod signature;
mod types;
mod value;

pub use budget::{Budget, EvaluateError, PER_CALL_UNITS};
pub use environment::Environment;
pub use evaluate::Variables;
pub use functions::authorizer::{Authorize, Question};
pub use issue::{CompileError, Issue};
pub use parser::RESERVED;
pub use pattern::go_regex;
pub use types::{ObjectType, Type};
pub use value::{Key, Struct, Value};

/// Code points an expression may have, as upstream.
pub const EXPRESSION_LENGTH_MAX: usize = 100_000;
/// How deep expressions may be nested, as upstream.
pub const DEPTH_MAX: usize = 250;

/// A checked expression, ready to be run any number of times.
#[derive(Debug)]
pub struct Program {
    root: ast::Expr,
    output: Type,
}

/// Parses and checks an expression.
///
/// # Errors
/// Every mistake found, worded and placed as upstream does.
pub fn compile(expression: &str, environment: &Environment) -> Result<Program, CompileError> {
    let issues = |list: Vec<Issue>| CompileError::new(expression, list);
    let mut root = parser::parse(expression).map_err(|issue| issues(vec![issue]))?;
    let output = check::check(&mut root, environment).map_err(issues)?;
    Ok(Program { root, output })
}

impl Program {
    /// The type the expression has; `Dyn` where only running it tells.
    pub fn output(&self) -> &Type {
        &self.output
    }

    /// Runs the expression.
    ///
    /// # Errors
    /// What the expression did wrong, or that it cost too much.
    pub fn evaluate(&self, variables: &dyn Variables, budget: &mut Budget) -> Result<Value, EvaluateError> {
        evaluate::run(&self.root, variables, budget)
    }
}
