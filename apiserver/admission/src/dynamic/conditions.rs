//! `matchConditions`: expressions that must all be true for a webhook or policy to apply.

use keelson_cel::admission::{Extras, compile_to, environment};
use keelson_cel::{Budget, Program, Type, Value as Cel, Variables};
use serde_json::Value;

use crate::value::{items, str_of};

/// Upstream's cost budget for the match conditions of one webhook or policy.
const BUDGET_UNITS: u64 = 2_500_000;

#[derive(Debug)]
struct Condition {
    expression: String,
    program: Result<Program, String>,
}

/// The compiled conditions.
#[derive(Debug)]
pub struct Conditions(Vec<Condition>);

impl Conditions {
    /// `params`: they are a policy's that has parameters.
    pub fn new(list: &Value, params: bool) -> Self {
        if items(list).len() == 0 {
            return Self(Vec::new());
        }
        let environment = environment(Extras {
            params,
            authorizer: true,
        });
        let compiled = |condition: &Value| {
            let expression = str_of(&condition["expression"]).to_owned();
            let program = compile_to(&expression, &environment, &[Type::Bool]);
            Condition { expression, program }
        };
        Self(items(list).map(compiled).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all hold. One that does not decides, whatever the others do.
    ///
    /// # Errors
    /// No condition is false but some failed, so the failure policy decides.
    pub fn hold(&self, variables: &dyn Variables) -> Result<bool, String> {
        let mut budget = Budget::new(BUDGET_UNITS);
        let mut errors: Vec<String> = Vec::new();
        for condition in &self.0 {
            match run(&condition.program, &condition.expression, variables, &mut budget) {
                Ok(Cel::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(why) => errors.push(why),
            }
        }
        match errors.len() {
            0 => Ok(true),
            1 => Err(errors.swap_remove(0)),
            _ => Err(format!("[{}]", errors.join(", "))),
        }
    }
}

/// Runs a compiled expression; errors read as upstream's.
pub(super) fn run(
    program: &Result<Program, String>,
    expression: &str,
    variables: &dyn Variables,
    budget: &mut Budget,
) -> Result<Cel, String> {
    use keelson_cel::EvaluateError::OutOfBudget;
    let program = program
        .as_ref()
        .map_err(|why| format!("compilation error: {why}"))?;
    program.evaluate(variables, budget).map_err(|error| match error {
        OutOfBudget => error.to_string(),
        _ => format!("expression '{expression}' resulted in error: {error}"),
    })
}
