//! The Common Expression Language (CEL) with the Kubernetes libraries, for webhooks, policies and CRDs.
//!
//! [`compile`] parses and type-checks an expression once for an [`Environment`]; [`Program::evaluate`] runs it within
//! a [`Budget`] of upstream's cost units. [`Work`] bounds the real time and memory of both. The crate does no I/O.
//! Protobuf messages are not supported.

pub mod admission;
mod ast;
mod budget;
mod check;
mod environment;
mod estimate;
mod evaluate;
mod fold;
pub mod formats;
mod functions;
mod issue;
mod json;
mod lexer;
mod literal;
mod macros;
mod parser;
mod pattern;
mod price;
pub mod schema;
mod signature;
mod timestamp;
mod types;
mod unordered;
mod value;
mod work;

pub use budget::{Budget, EvaluateError, PER_CALL_UNITS};
pub use environment::Environment;
pub use evaluate::Variables;
pub use functions::authorizer::{Authorize, Question};
pub use issue::{CompileError, Issue};
pub use parser::RESERVED;
pub use pattern::{Pattern, PatternError, go_regex};
pub use types::{ObjectType, Type};
pub use value::{Key, Struct, Value};
pub use work::{Work, WorkError};

/// Code points an expression may have, as upstream.
pub const EXPRESSION_LENGTH_MAX: usize = 100_000;
/// How deep expressions may be nested, as upstream.
pub const DEPTH_MAX: usize = 250;
/// The height of such a tree. Upstream does not count its leaves.
const HEIGHT_MAX: usize = DEPTH_MAX + 1;

/// A checked expression, ready to be run any number of times.
#[derive(Debug)]
pub struct Program {
    root: ast::Expr,
    output: Type,
}

/// The work of compiling one byte of an expression, which also accounts for the memory of its tree.
const SOURCE_BYTE_WORK: usize = 200;
/// The work of one byte of a compile error, which callers copy into their answers.
const ERROR_BYTE_WORK: usize = 250;

/// Parses and checks an expression.
///
/// A new expression is charged to the current [`Work`]. A stored one has an allowance of its own, because its program is kept for
/// later requests.
///
/// # Errors
/// Every mistake found, worded and placed as upstream does.
pub fn compile(expression: &str, environment: &Environment) -> Result<Program, CompileError> {
    match environment.is_for_new_expressions() {
        true => compile_within(expression, environment, &Work::current()),
        false => compile_within(expression, environment, &Work::for_request()),
    }
}

/// As [`compile`], charged to `work`.
///
/// # Errors
/// The mistakes in the expression, or the reason why `work` has stopped.
pub fn compile_within(
    expression: &str,
    environment: &Environment,
    work: &Work,
) -> Result<Program, CompileError> {
    let stopped = |error: WorkError| CompileError::new("", vec![Issue::new(0, error.to_string())]);
    work.spend((expression.len() * SOURCE_BYTE_WORK) as u64)
        .map_err(stopped)?;
    let compiled = parser::parse(expression)
        .map_err(|issue| vec![issue])
        .and_then(|mut root| {
            let output = work.run(|| check::check(&mut root, environment))?;
            Ok(Program { root, output })
        });
    let compiled = compiled.map_err(|issues| CompileError::new(expression, issues));
    let error_bytes = compiled
        .as_ref()
        .map_or_else(|error| error.to_string().len(), |_| 0);
    work.spend((error_bytes * ERROR_BYTE_WORK) as u64)
        .map_err(stopped)?;
    compiled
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
