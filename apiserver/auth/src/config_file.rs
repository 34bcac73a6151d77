//! Strict decoding of the `apiserver.config.k8s.io` files, and the CEL expressions in them.

use std::collections::HashSet;

use keelson_cel::{Budget, Environment, EvaluateError, PER_CALL_UNITS, Program, Type};
use keelson_machinery::{FieldErrors, Path, yaml};
use serde::de::DeserializeOwned;
use serde_json::Value;

const VERSIONS: [&str; 3] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
];

/// Why a configuration file is rejected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Syntax(#[from] yaml::Error),
    #[error("expected one document with kind {0} and apiVersion apiserver.config.k8s.io/v1")]
    Kind(&'static str),
    #[error("{0}")]
    Invalid(FieldErrors),
}

/// Decodes a file of the given kind. As in Go, a null field is an absent one.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], kind: &'static str) -> Result<T, ConfigError> {
    let Ok([Value::Object(mut fields)]) = <[Value; 1]>::try_from(yaml::documents(bytes)?) else {
        return Err(ConfigError::Kind(kind));
    };
    let version = fields.remove("apiVersion").unwrap_or_default();
    if fields.remove("kind").unwrap_or_default() != kind || !VERSIONS.iter().any(|known| version == *known) {
        return Err(ConfigError::Kind(kind));
    }
    let mut document = Value::Object(fields);
    drop_nulls(&mut document);
    Ok(yaml::from_value(document)?)
}

pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        _ => {}
    }
}

/// A warning for each item that an earlier one equals.
pub(crate) fn repeats<'a>(list: &str, items: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut seen = HashSet::new();
    let repeated = items.filter(|item| !seen.insert(*item));
    repeated
        .map(|item| format!("{list}: {item:?} is repeated"))
        .collect()
}

/// Warnings for conditions that are repeated, or that are not known to be boolean.
pub(crate) fn conditions_warnings<'a>(
    list: &str,
    conditions: impl Iterator<Item = &'a Expression> + Clone,
) -> Vec<String> {
    let mut warnings = repeats(list, conditions.clone().map(|one| one.source.as_str()));
    let untyped = conditions.filter(|one| !matches!(one.program.output(), Type::Bool));
    warnings
        .extend(untyped.map(|one| format!("{list}: {:?} fails unless its value is a boolean", one.source)));
    warnings
}

pub(crate) fn validated<T>(value: T, errors: FieldErrors) -> Result<T, ConfigError> {
    match errors.is_empty() {
        true => Ok(value),
        false => Err(ConfigError::Invalid(errors)),
    }
}

/// The one variable that an expression may use.
pub(crate) struct Variable(pub &'static str, pub Type);

/// A compiled expression over one variable.
#[derive(Debug)]
pub(crate) struct Expression {
    pub source: String,
    variable: &'static str,
    program: Program,
}

impl Variable {
    /// Compiles an expression of any type. `None` only after an error was recorded.
    pub fn expression(&self, source: &str, path: &Path, errors: &mut FieldErrors) -> Option<Expression> {
        if source.trim().is_empty() {
            errors.required(path, "");
            return None;
        }
        let compiled = keelson_cel::compile(source, &Environment::default().with(self.0, self.1.clone()));
        let program = compiled
            .map_err(|error| errors.invalid(path, source, format!("compilation failed: {error}")))
            .ok()?;
        Some(Expression {
            source: source.to_owned(),
            variable: self.0,
            program,
        })
    }

    /// Compiles an expression that must be boolean.
    pub fn condition(&self, source: &str, path: &Path, errors: &mut FieldErrors) -> Option<Expression> {
        let expression = self.expression(source, path, errors)?;
        let output = expression.program.output();
        if !matches!(output, Type::Bool | Type::Dyn) {
            errors.invalid(path, source, format!("must evaluate to bool but got {output}"));
        }
        Some(expression)
    }
}

impl Expression {
    pub fn evaluate(&self, input: &keelson_cel::Value) -> Result<Value, EvaluateError> {
        let variables = vec![(self.variable, input.clone())];
        let result = self
            .program
            .evaluate(&variables, &mut Budget::new(PER_CALL_UNITS))?;
        result
            .to_json()
            .ok_or_else(|| EvaluateError::Failed(format!("unexpected result of type {}", result.type_name())))
    }

    pub fn holds(&self, input: &keelson_cel::Value) -> Result<bool, EvaluateError> {
        let result = self.evaluate(input)?.as_bool();
        result.ok_or_else(|| EvaluateError::Failed("expression must return a boolean".to_owned()))
    }
}
