//! The Common Expression Language (CEL) with the Kubernetes libraries, for webhooks, policies and CRDs.
//!
//! [`compile`] parses and type-checks an expression once for an [`Environment`]; [`Program::evaluate`] runs it within
//! a [`Budget`], which bounds its time and memory. The crate does no I/O. Protobuf messages are not supported.

pub mod admission;
mod ast;
mod budget;
mod check;
mod environment;
mod estimate;
mod evaluate;
pub mod formats;
mod functions;
mod issue;
mod json;
mod lexer;
mod literal;
mod macros;
mod parser;
mod pattern;
pub mod schema;
mod signature;
mod types;
mod unordered;
mod value;

pub use budget::{Budget, EvaluateError, PER_CALL_UNITS};
pub use environment::Environment;
pub use evaluate::Variables;
pub use functions::authorizer::{Authorize, Question};
pub use issue::{CompileError, Issue};
pub use parser::RESERVED;
pub use pattern::{Pattern, PatternError, go_regex};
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
    /// The result type, or `Dyn` if it is known only at run time.
    pub fn output(&self) -> &Type {
        &self.output
    }

    /// The worst-case cost when every variable conforms to `schema`.
    pub fn estimate_cost(&self, schema: &schema::Declaration) -> u64 {
        estimate::max_cost(&self.root, schema)
    }

    /// Whether the expression refers to a variable of this name.
    pub fn refers_to(&self, variable: &str) -> bool {
        self.root.refers_to(variable)
    }

    /// Runs the expression.
    ///
    /// # Errors
    /// Evaluation failed or exceeded its cost limit.
    pub fn evaluate(&self, variables: &dyn Variables, budget: &mut Budget) -> Result<Value, EvaluateError> {
        evaluate::run(&self.root, variables, budget)
    }
}
