//! The variables of match conditions and policies.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use keelson_cel::admission::{NAMESPACE, REQUEST};
use keelson_cel::{Authorize, Budget, EvaluateError, Program, Question, Value as Cel, Variables};
use keelson_machinery::{GroupResource, ObjectReader};
use keelson_schema::long_numbers;
use serde_json::Value;

use super::Seen;

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");

/// The variables of one write in one form.
#[derive(Clone)]
pub struct Inputs(Vec<(&'static str, Cel)>);

impl Inputs {
    /// `object` and the old object are as the form shows them; null is what there is not.
    pub fn new(
        seen: &Seen<'_>,
        form: usize,
        object: &Value,
        old: &Value,
        reader: &dyn ObjectReader,
        authorizer: &Arc<dyn Authorize>,
    ) -> Self {
        let a = seen.attributes;
        let namespace = Some(seen.namespace()).filter(|name| !name.is_empty() && !a.is_any("", "namespaces"));
        let namespace = namespace.and_then(|name| reader.get(&NAMESPACES, None, name));
        let question = Question {
            group: a.resource.group.to_string(),
            resource: a.resource.resource.to_string(),
            subresource: a.subresource.to_owned(),
            namespace: a.namespace.to_owned(),
            name: a.name.to_owned(),
            ..Question::default()
        };
        let read =
            |object: &Value| Cel::from(&*long_numbers::rounded(object, seen.versions.definition(form)));
        Self(vec![
            ("object", read(object)),
            ("oldObject", read(old)),
            ("request", Cel::typed(&seen.request(form), &REQUEST)),
            (
                "namespaceObject",
                namespace.map_or(Cel::Null, |namespace| Cel::typed(&namespace, &NAMESPACE)),
            ),
            ("authorizer", Cel::authorizer(authorizer.clone())),
            (
                "authorizer.requestResource",
                Cel::resource_check(authorizer.clone(), question),
            ),
        ])
    }
}

impl Variables for Inputs {
    fn get(&self, name: &str, budget: &mut Budget) -> Option<Result<Cel, EvaluateError>> {
        self.0.get(name, budget)
    }
}

/// A policy's variable: its expression, or why that does not compile.
#[derive(Debug)]
pub struct Variable {
    pub name: String,
    pub program: Result<Program, String>,
}

/// Adds a policy's parameter and variables. Variables are evaluated lazily, at most once.
pub struct Composed<'a> {
    inputs: &'a Inputs,
    params: Cel,
    variables: &'a [Variable],
    /// Of two variables with one name, the last counts.
    by_name: OnceCell<HashMap<&'a str, &'a Variable>>,
    known: RefCell<HashMap<&'a str, Result<Cel, EvaluateError>>>,
}

impl<'a> Composed<'a> {
    pub fn new(inputs: &'a Inputs, params: Option<&Value>, variables: &'a [Variable]) -> Self {
        Self {
            inputs,
            params: params.map_or(Cel::Null, Cel::from),
            variables,
            by_name: OnceCell::new(),
            known: RefCell::default(),
        }
    }

    fn compute(&self, variable: &Variable, budget: &mut Budget) -> Result<Cel, EvaluateError> {
        let name = &variable.name;
        let failed =
            |why: String| EvaluateError::Failed(format!("composited variable {name:?} fails to {why}"));
        let program = variable
            .program
            .as_ref()
            .map_err(|why| failed(format!("compile: {why}")))?;
        program.evaluate(self, budget).map_err(|error| match error {
            EvaluateError::Failed(why) => failed(format!("evaluate: {why}")),
            limit => limit,
        })
    }
}

impl Variables for Composed<'_> {
    fn get(&self, name: &str, budget: &mut Budget) -> Option<Result<Cel, EvaluateError>> {
        let Some(own) = name.strip_prefix("variables.") else {
            return match name {
                "params" => Some(Ok(self.params.clone())),
                _ => self.inputs.get(name, budget),
            };
        };
        let index = || {
            self.variables
                .iter()
                .map(|one| (one.name.as_str(), one))
                .collect()
        };
        let variable = *self.by_name.get_or_init(index).get(own)?;
        if let Some(known) = self.known.borrow().get(own) {
            return Some(known.clone());
        }
        let value = self.compute(variable, budget);
        self.known.borrow_mut().insert(&variable.name, value.clone());
        Some(value)
    }
}
