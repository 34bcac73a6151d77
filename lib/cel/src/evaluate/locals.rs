//! Local variables. As upstream, the value of `cel.bind` is computed when it is first used, so an unused one is free and cannot fail.

use std::sync::Arc;

use super::{Evaluation, Outcome};
use crate::ast::Expr;
use crate::value::Value;

pub(super) enum Local<'a> {
    Known(Value),
    Unused(&'a Expr),
    /// With the bytes that stay in use while the variable is in scope.
    Computed(Outcome, usize),
}

impl<'a> Evaluation<'a> {
    /// Evaluates `body` with one more variable, and gives that back.
    pub(super) fn with(
        &mut self,
        name: &Arc<str>,
        local: Local<'a>,
        body: &'a Expr,
    ) -> (Option<Local<'a>>, Outcome) {
        self.locals.push((name.clone(), local));
        let outcome = self.value(body);
        (self.locals.pop().map(|(_, local)| local), outcome)
    }

    pub(super) fn bind(&mut self, name: &Arc<str>, value: &'a Expr, body: &'a Expr) -> Outcome {
        // A value runs on the stack of its first use. If that could be too deep, it runs now.
        if !self.budget.deepen(value.height) {
            let value = self.value(value)?;
            return self.with(name, Local::Known(value), body).1;
        }
        let (local, outcome) = self.with(name, Local::Unused(value), body);
        self.budget.flatten(value.height);
        if let Some(Local::Computed(_, bytes)) = local {
            self.budget.stop_retaining(bytes);
        }
        outcome
    }

    pub(super) fn local(&mut self, index: usize) -> Outcome {
        let value = match &self.locals[index].1 {
            Local::Known(value) => return Ok(value.clone()),
            Local::Computed(outcome, _) => return outcome.clone(),
            Local::Unused(value) => *value,
        };
        let mut inner = self.locals.split_off(index);
        let held = self.budget.held();
        let outcome = self.value(value);
        inner[0].1 = Local::Computed(outcome.clone(), self.budget.retain_above(held));
        self.locals.append(&mut inner);
        outcome
    }
}
