//! A regular expression in an annotation.

use std::sync::Arc;

use crate::limits::MATCH_STEPS_MAX;
use crate::routing::expression::{Expression, ExpressionError};
use crate::routing::values::OptionError;

/// Case-sensitive and not anchored. It matches nothing until it is compiled.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: String,
    compiled: Option<Arc<Expression>>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Pattern {
    pub fn parse(text: &str) -> Result<Self, OptionError> {
        // An unbalanced parenthesis would otherwise close the group that `compile` adds.
        let syntax = regex_syntax::ast::parse::Parser::new().parse(text);
        if text.is_empty() || syntax.is_err() {
            return Err(OptionError::Invalid("a regular expression without look-around"));
        }
        Ok(Self {
            text: text.to_owned(),
            compiled: None,
        })
    }

    /// It counts against the namespace's limits, like the expression of a path.
    pub fn compile(
        &mut self,
        compile: impl FnOnce(&str) -> Result<Arc<Expression>, ExpressionError>,
    ) -> Result<(), ExpressionError> {
        self.compiled = Some(compile(&format!(".*?(?-i:{})", self.text))?);
        Ok(())
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        let compiled = self.compiled.as_ref();
        compiled.is_some_and(|compiled| compiled.cost(text) <= MATCH_STEPS_MAX && compiled.is_match(text))
    }
}
