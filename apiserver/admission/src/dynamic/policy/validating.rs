//! Evaluates ValidatingAdmissionPolicies and applies their bindings' actions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use keelson_cel::{Authorize, Budget, Value as Cel};
use keelson_machinery::{ObjectReader, Status};
use serde_json::{Value, json};

use super::{BUDGET_UNITS, Binding, Invocation, Policy, Refusal, Validation, denied, invocations};
use crate::dynamic::conditions::run;
use crate::dynamic::inputs::{Composed, Inputs};
use crate::dynamic::{Seen, is_review};

/// Bytes a computed message may have, as upstream.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// Longer values of audit annotations are truncated.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
/// How many failed validations one audit event lists.
const AUDITED_FAILURES_MAX: usize = 50;

/// The outcome of a failed validation, for metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Check {
    pub policy: String,
    pub binding: String,
    /// `deny`, `warn`, `audit`, or `allow` where a failure was ignored.
    pub action: &'static str,
    /// It could not be run.
    pub failed: bool,
}

/// The combined result of all policies.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The first refusal.
    pub refusal: Option<Status>,
    pub warnings: Vec<String>,
    pub checks: Vec<Check>,
    /// Failed validations whose binding has the `Audit` action.
    pub audited_failures: Vec<Value>,
    /// The distinct values of each `auditAnnotations` key, across bindings and parameters.
    pub annotation_values: BTreeMap<String, Vec<String>>,
}

impl Verdict {
    /// The annotations for the request's audit event.
    pub fn audit_annotations(&self) -> impl Iterator<Item = (String, String)> {
        let key = "validation.policy.admission.k8s.io/validation_failure";
        let failures: Vec<String> = self.audited_failures.iter().map(encode_failure).collect();
        let failures = (!failures.is_empty()).then(|| (key.to_owned(), format!("[{}]", failures.join(","))));
        failures.into_iter().chain(
            self.annotation_values
                .iter()
                .map(|(key, values)| (key.clone(), values.join(", "))),
        )
    }
}

/// JSON with upstream's order of keys, since audit rules match the annotation as text.
fn encode_failure(failure: &Value) -> String {
    let keys = [
        "message",
        "policy",
        "binding",
        "expressionIndex",
        "validationActions",
    ];
    let fields = keys.map(|key| format!("\"{key}\":{}", failure[key]));
    format!("{{{}}}", fields.join(","))
}

/// A validation that did not hold, or could not be run.
struct Violation<'a> {
    /// The position in `spec.validations`.
    index: usize,
    message: String,
    reason: &'a str,
    failed: bool,
}

/// Runs every policy that is for this write. `object` is of the stored version; null for deletes.
pub fn validate(
    policies: &[Policy],
    seen: &Seen<'_>,
    object: &Value,
    reader: &dyn ObjectReader,
    authorizer: &Arc<dyn Authorize>,
) -> Verdict {
    let mut verdict = Verdict::default();
    if policies.is_empty() || is_review(seen.attributes) {
        return verdict;
    }
    let mut inputs: HashMap<usize, Inputs> = HashMap::new();
    for invocation in invocations(policies, seen, object, reader) {
        let invocation = match invocation {
            Ok(invocation) => invocation,
            Err(refusal) if refusal.policy.ignores_failure => continue,
            Err(refusal) => {
                refuse(&mut verdict, seen, object, &refusal);
                continue;
            }
        };
        let form = invocation.form;
        let inputs = inputs.entry(form).or_insert_with(|| {
            let shown = |object: &Value| match object {
                Value::Null => Value::Null,
                object => seen.versions.shown(object, form),
            };
            let old = seen.attributes.old.map_or(Value::Null, shown);
            Inputs::new(seen, form, &shown(object), &old, reader, authorizer)
        });
        let policy = invocation.policy;
        let variables = Composed::new(inputs, invocation.parameter.as_deref(), &policy.variables);
        match policy.conditions.hold(&variables) {
            Ok(false) => {}
            Err(why) => act(&mut verdict, seen, object, &invocation, failed(0, why)),
            Ok(true) => {
                for violation in violations(policy, &variables) {
                    act(&mut verdict, seen, object, &invocation, violation);
                }
                annotate(&mut verdict, seen, object, &invocation, &variables);
            }
        }
    }
    verdict
}

fn failed(index: usize, message: String) -> Violation<'static> {
    Violation {
        index,
        message,
        reason: "",
        failed: true,
    }
}

/// Evaluates `spec.auditAnnotations`. An error denies the request unless the policy ignores failures.
fn annotate(
    verdict: &mut Verdict,
    seen: &Seen<'_>,
    object: &Value,
    invocation: &Invocation<'_>,
    variables: &Composed<'_>,
) {
    let (policy, mut budget) = (invocation.policy, Budget::new(BUDGET_UNITS));
    for (key, expression) in &policy.audit_annotations {
        match run(&expression.program, &expression.text, variables, &mut budget) {
            Ok(Cel::String(text)) if !text.trim().is_empty() => {
                let text = text[..text.floor_char_boundary(ANNOTATION_BYTES_MAX)]
                    .trim()
                    .to_owned();
                let values = verdict
                    .annotation_values
                    .entry(format!("{}/{key}", policy.name))
                    .or_default();
                if !values.contains(&text) {
                    values.push(text);
                }
            }
            Err(message) if !policy.ignores_failure => {
                refuse(
                    verdict,
                    seen,
                    object,
                    &Refusal {
                        policy,
                        binding: Some(invocation.binding),
                        message,
                        reason: "",
                    },
                );
            }
            _ => {}
        }
    }
}

fn violations<'a>(policy: &'a Policy, variables: &Composed<'_>) -> Vec<Violation<'a>> {
    let mut budget = Budget::new(BUDGET_UNITS);
    let mut found = Vec::new();
    for (index, validation) in policy.validations.iter().enumerate() {
        let (program, text) = (&validation.expression.program, &validation.expression.text);
        match run(program, text, variables, &mut budget) {
            Ok(Cel::Bool(true)) => {}
            Ok(_) => found.push(Violation {
                index,
                message: message(validation, variables, &mut budget),
                reason: &validation.reason,
                failed: false,
            }),
            Err(why) => found.push(failed(index, why)),
        }
    }
    found
}

/// The computed message where it is one line, else the written one, else the expression.
fn message(validation: &Validation, variables: &Composed<'_>, budget: &mut Budget) -> String {
    let computed = validation.dynamic_message.as_ref().and_then(|dynamic| {
        let value = run(&dynamic.program, &dynamic.text, variables, budget).ok()?;
        let text = value.as_str()?.trim().to_owned();
        let usable = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
        usable.then_some(text)
    });
    match (computed, validation.message.as_str()) {
        (Some(computed), _) => computed,
        (None, "") => format!("failed expression: {}", validation.expression.text.trim()),
        (None, written) => written.to_owned(),
    }
}

fn act(
    verdict: &mut Verdict,
    seen: &Seen<'_>,
    object: &Value,
    invocation: &Invocation<'_>,
    violation: Violation<'_>,
) {
    let (policy, binding) = (invocation.policy, invocation.binding);
    let check = |action| Check {
        policy: policy.name.clone(),
        binding: binding.name.clone(),
        action,
        failed: violation.failed,
    };
    if violation.failed && policy.ignores_failure {
        verdict.checks.push(check("allow"));
        return;
    }
    for action in &binding.actions {
        match action.as_str() {
            "Deny" => {
                verdict.checks.push(check("deny"));
                let refusal = Refusal {
                    policy,
                    binding: Some(binding),
                    message: violation.message.clone(),
                    reason: violation.reason,
                };
                refuse(verdict, seen, object, &refusal);
            }
            "Warn" => {
                verdict.checks.push(check("warn"));
                verdict.warnings.push(format!(
                    "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {}",
                    policy.name, binding.name, violation.message
                ));
            }
            _ => {
                verdict.checks.push(check("audit"));
                verdict.audited_failures.push(json!({
                    "message": violation.message, "policy": policy.name, "binding": binding.name,
                    "expressionIndex": violation.index, "validationActions": binding.actions,
                }));
                verdict.audited_failures.truncate(AUDITED_FAILURES_MAX);
            }
        }
    }
}

fn refuse(verdict: &mut Verdict, seen: &Seen<'_>, object: &Value, refusal: &Refusal<'_>) {
    let (policy, message) = (&refusal.policy.name, &refusal.message);
    let text = match refusal.binding {
        Some(Binding { name, .. }) => {
            format!("ValidatingAdmissionPolicy '{policy}' with binding '{name}' denied request: {message}")
        }
        None => format!("ValidatingAdmissionPolicy '{policy}' denied request: {message}"),
    };
    verdict
        .refusal
        .get_or_insert_with(|| denied(seen, object, &text, refusal.reason));
}
