//! The variables and struct types available to an expression.

use std::collections::BTreeMap;

use crate::types::Type;

/// Functions that the previous release cannot run.
const NEWEST_FUNCTIONS: &[&str] = &["includes"];

/// The variables an expression may use, with their types.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, Type>,
    patches: bool,
    is_for_new_expressions: bool,
}

impl Environment {
    /// Declares a variable. A name with dots (`variables.foo`) is a variable of its own, found before a field of that name.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, of: Type) -> Self {
        self.variables.insert(name.into(), of);
        self
    }

    /// Allows `Object{...}` and `JSONPatch{...}`, which mutating policies answer with.
    #[must_use]
    pub fn with_patches(mut self) -> Self {
        self.patches = true;
        self
    }

    /// Hides the newest functions, so that an expression that is stored now still runs after a rollback.
    #[must_use]
    pub fn for_new_expressions(mut self) -> Self {
        self.is_for_new_expressions = true;
        self
    }

    pub(crate) fn is_for_new_expressions(&self) -> bool {
        self.is_for_new_expressions
    }

    pub(crate) fn hides(&self, function: &str) -> bool {
        self.is_for_new_expressions && NEWEST_FUNCTIONS.contains(&function)
    }

    pub(crate) fn variable(&self, name: &str) -> Option<&Type> {
        self.variables.get(name)
    }

    /// The fields a struct of this name may have: `None` where there is no such struct, empty where any will do.
    pub(crate) fn struct_fields(&self, name: &str) -> Option<&'static [&'static str]> {
        match name {
            _ if !self.patches => None,
            "JSONPatch" => Some(&["from", "op", "path", "value"]),
            "Object" => Some(&[]),
            _ => name.starts_with("Object.").then_some(&[]),
        }
    }
}
