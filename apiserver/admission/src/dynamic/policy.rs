//! Compiles policies with their bindings, and selects those that apply to a request.

mod mutating;
mod validating;

use std::sync::Arc;

use keelson_cel::admission::{Extras, compile_to, environment, with_variables};
use keelson_cel::{Environment, Program, Type};
use keelson_machinery::{ObjectReader, Status, meta};
use serde_json::{Value, json};

use super::conditions::Conditions;
use super::inputs::Variable;
use super::matching::Matching;
use super::{STATIC_SUFFIX, Seen, is_exempt_from_policies, params};
use crate::value::{items, str_of};

pub use keelson_policy_check::{Warning, type_check};
pub use mutating::{Mutated, mutate};
pub use validating::{Check, Verdict, validate};

/// Upstream's cost budget for one policy, request and parameter.
const BUDGET_UNITS: u64 = 10_000_000;

/// An expression of a policy as written, and compiled.
#[derive(Debug)]
struct Expression {
    text: String,
    program: Result<Program, String>,
}

impl Expression {
    fn new(text: &Value, environment: &Environment, wanted: &[Type]) -> Self {
        let text = str_of(text).to_owned();
        let program = compile_to(&text, environment, wanted);
        Self { text, program }
    }
}

/// One of `spec.validations`.
#[derive(Debug)]
struct Validation {
    expression: Expression,
    message: String,
    dynamic_message: Option<Expression>,
    reason: String,
}

/// One of `spec.mutations`.
#[derive(Debug)]
struct Mutation {
    expression: Expression,
    /// A JSON patch, not a configuration to be applied.
    patches: bool,
}

#[derive(Debug)]
struct Binding {
    name: String,
    /// `None`: all that the policy takes.
    matching: Option<Matching>,
    parameters: Value,
    actions: Vec<String>,
}

/// A policy with the bindings that put it to work.
#[derive(Debug)]
pub struct Policy {
    name: String,
    matching: Matching,
    parameter_kind: Value,
    conditions: Conditions,
    variables: Vec<Variable>,
    validations: Vec<Validation>,
    /// By key.
    audit_annotations: Vec<(String, Expression)>,
    mutations: Vec<Mutation>,
    ignores_failure: bool,
    reinvoked: bool,
    bindings: Vec<Binding>,
}

/// Compiles policies, validating or mutating, and gives each its bindings; those without any do nothing. By name.
pub fn policies(policies: &[impl AsRef<Value>], bindings: &[impl AsRef<Value>]) -> Vec<Policy> {
    let sorted = |objects: &mut Vec<&Value>| objects.sort_by_key(|object| meta::name(object));
    let mut policies: Vec<&Value> = policies.iter().map(AsRef::as_ref).collect();
    let mut bindings: Vec<&Value> = bindings.iter().map(AsRef::as_ref).collect();
    sorted(&mut policies);
    sorted(&mut bindings);
    let bound = policies.into_iter().filter_map(|policy| {
        let own = |binding: &&&Value| binding["spec"]["policyName"] == meta::name(policy);
        let own: Vec<Binding> = bindings
            .iter()
            .filter(own)
            .map(|binding| Binding::new(binding))
            .collect();
        (!own.is_empty()).then(|| Policy::new(policy, own))
    });
    bound.collect()
}

impl Binding {
    fn new(binding: &Value) -> Self {
        let spec = &binding["spec"];
        let resources = &spec["matchResources"];
        Self {
            name: meta::name(binding).to_owned(),
            matching: resources.is_object().then(|| Matching::of_resources(resources)),
            parameters: spec["paramRef"].clone(),
            actions: items(&spec["validationActions"])
                .map(|action| str_of(action).to_owned())
                .collect(),
        }
    }
}

impl Policy {
    fn new(policy: &Value, bindings: Vec<Binding>) -> Self {
        let spec = &policy["spec"];
        let has_params = spec["paramKind"].is_object();
        let plain = environment(Extras {
            params: has_params,
            authorizer: true,
        });
        let (mut variables, mut environment) = (Vec::new(), with_variables(plain, &[]));
        for variable in items(&spec["variables"]) {
            let program = compile_to(str_of(&variable["expression"]), &environment, &[]);
            let name = str_of(&variable["name"]).to_owned();
            let output = program
                .as_ref()
                .map_or(Type::Dyn, |program| program.output().clone());
            environment = with_variables(environment, &[(name.clone(), output)]);
            variables.push(Variable { name, program });
        }
        let validation = |validation: &Value| Validation {
            expression: Expression::new(&validation["expression"], &environment, &[Type::Bool]),
            message: str_of(&validation["message"]).trim().to_owned(),
            dynamic_message: (!str_of(&validation["messageExpression"]).is_empty())
                .then(|| Expression::new(&validation["messageExpression"], &environment, &[Type::String])),
            reason: str_of(&validation["reason"]).to_owned(),
        };
        let annotation = |annotation: &Value| {
            let value = Expression::new(
                &annotation["valueExpression"],
                &environment,
                &[Type::String, Type::Null],
            );
            (str_of(&annotation["key"]).to_owned(), value)
        };
        let patches = environment.clone().with_patches();
        let mutation = |mutation: &Value| {
            let is_patch = mutation["patchType"] == "JSONPatch";
            let (field, wanted) = match is_patch {
                true => ("jsonPatch", Type::list(Type::Named("JSONPatch".into()))),
                false => ("applyConfiguration", Type::Named("Object".into())),
            };
            Mutation {
                expression: Expression::new(&mutation[field]["expression"], &patches, &[wanted]),
                patches: is_patch,
            }
        };
        Self {
            name: meta::name(policy).to_owned(),
            matching: Matching::of_resources(&spec["matchConstraints"]),
            parameter_kind: spec["paramKind"].clone(),
            conditions: Conditions::new(&spec["matchConditions"], has_params),
            validations: items(&spec["validations"]).map(validation).collect(),
            audit_annotations: items(&spec["auditAnnotations"]).map(annotation).collect(),
            mutations: items(&spec["mutations"]).map(mutation).collect(),
            ignores_failure: spec["failurePolicy"] == "Ignore",
            reinvoked: spec["reinvocationPolicy"] == "IfNeeded",
            variables,
            bindings,
        }
    }
}

/// Whether any of the policies is for this write.
pub fn concern(policies: &[Policy], seen: &Seen<'_>, object: &Value, reader: &dyn ObjectReader) -> bool {
    let is_met = |policy: &Policy| policy.matching.matches_by_rule(seen, object, reader);
    policies.iter().any(|policy| !matches!(is_met(policy), Ok(None)))
}

/// A policy that is to be run: for a binding, with a parameter.
struct Invocation<'a> {
    policy: &'a Policy,
    binding: &'a Binding,
    form: usize,
    parameter: Option<Arc<Value>>,
}

/// Why a policy refuses, or cannot be run.
struct Refusal<'a> {
    policy: &'a Policy,
    binding: Option<&'a Binding>,
    message: String,
    reason: &'a str,
}

/// The policy invocations that match a request, in order, including misconfigured ones.
fn invocations<'a>(
    policies: &'a [Policy],
    seen: &Seen<'_>,
    object: &Value,
    reader: &dyn ObjectReader,
) -> Vec<Result<Invocation<'a>, Refusal<'a>>> {
    let mut found = Vec::new();
    let applies =
        |policy: &&Policy| !is_exempt_from_policies(seen.attributes) || policy.name.ends_with(STATIC_SUFFIX);
    for policy in policies.iter().filter(applies) {
        let refused = |binding: Option<&'a Binding>, why: &str| {
            let what = if binding.is_some() { "binding" } else { "policy" };
            Err(Refusal {
                policy,
                binding,
                message: format!("failed to configure {what}: {why}"),
                reason: "",
            })
        };
        let form = match policy.matching.matches_by_rule(seen, object, reader) {
            Ok(None) => continue,
            Ok(Some(form)) => form,
            Err(error) => {
                found.push(refused(None, &error.message));
                continue;
            }
        };
        if let Some(why) = params::kind_problem(&policy.parameter_kind, reader) {
            found.push(refused(None, &why));
            continue;
        }
        for binding in &policy.bindings {
            let matches = binding
                .matching
                .as_ref()
                .map(|own| own.matches(seen, object, reader));
            match matches.transpose() {
                Ok(Some(None)) => continue,
                Ok(_) => {}
                Err(error) => {
                    found.push(refused(Some(binding), &error.message));
                    continue;
                }
            }
            let kind = &policy.parameter_kind;
            let convert = |cached| {
                params::converted(kind, cached, seen.versions, reader).map_err(|error| error.message)
            };
            match params::collect(kind, &binding.parameters, seen.namespace(), reader).and_then(convert) {
                Ok(parameters) => found.extend(parameters.into_iter().map(|parameter| {
                    Ok(Invocation {
                        policy,
                        binding,
                        form,
                        parameter,
                    })
                })),
                Err(why) => found.push(refused(Some(binding), &why)),
            }
        }
    }
    found
}

/// A status with the reason's code, 403 by default. The message is repeated as a cause.
fn denied(seen: &Seen<'_>, object: &Value, message: &str, reason: &str) -> Status {
    let mut status = seen.attributes.forbidden(object, message);
    let (code, reason) = match reason {
        "Forbidden" => (403, "Forbidden"),
        "Unauthorized" => (401, "Unauthorized"),
        "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
        _ => (422, "Invalid"),
    };
    status.code = code;
    status.reason = reason.into();
    status.details["causes"] = json!([{"message": message}]);
    status
}
