//! Evaluates MutatingAdmissionPolicies, which produce apply configurations or JSON patches.

use std::sync::Arc;

use keelson_cel::{Authorize, Budget, Value as Cel};
use keelson_machinery::{ObjectReader, Status, meta};
use keelson_schema::types::TypeDef;
use keelson_schema::{decode, managed, patch};
use serde_json::Value;

use super::{BUDGET_UNITS, Invocation, Mutation, Policy, Refusal, denied, invocations};
use crate::dynamic::conditions::run;
use crate::dynamic::inputs::{Composed, Inputs};
use crate::dynamic::reinvocation::Reinvocation;
use crate::dynamic::{Seen, is_review};

/// The result of the mutating policies.
#[derive(Debug)]
pub struct Mutated {
    /// Of the stored version.
    pub object: Value,
    pub changed: bool,
}

/// Runs every policy that is for this write, each on what those before it left.
///
/// # Errors
/// A policy failed that must not.
pub fn mutate(
    policies: &[Policy],
    seen: &Seen<'_>,
    object: Value,
    reader: &dyn ObjectReader,
    authorizer: &Arc<dyn Authorize>,
    rounds: &mut Reinvocation,
) -> Result<Mutated, Status> {
    let mut all = Mutated {
        object,
        changed: false,
    };
    if policies.is_empty() || is_review(seen.attributes) || all.object.is_null() {
        return Ok(all);
    }
    let mut refusals: Vec<Refusal<'_>> = Vec::new();
    for invocation in invocations(policies, seen, &all.object, reader) {
        let invocation = match invocation {
            Ok(invocation) => invocation,
            Err(refusal) => {
                refusals.push(refusal);
                continue;
            }
        };
        let (policy, binding) = (invocation.policy, invocation.binding);
        let parameter = invocation.parameter.as_deref().map(meta::key).unwrap_or_default();
        let key = format!("{}/{}/{parameter}", policy.name, binding.name);
        if !rounds.takes(&key) {
            continue;
        }
        match invoke(&invocation, seen, &all.object, reader, authorizer) {
            Ok(None) => {}
            Ok(Some(made)) => {
                let changed = made != all.object;
                all.changed |= changed;
                all.object = made;
                rounds.asked(key, changed, policy.reinvoked);
            }
            Err(Failure::Undecodable(status)) => return Err(status),
            Err(Failure::Policy(message)) => refusals.push(Refusal {
                policy,
                binding: Some(binding),
                message,
                reason: "Invalid",
            }),
        }
    }
    // Unlike a webhook, a policy also runs again after its own change, as upstream.
    if all.changed {
        rounds.outdate_all();
    }
    match refusals.iter().find(|refusal| !refusal.policy.ignores_failure) {
        Some(refusal) => Err(refused(seen, &all.object, refusal)),
        None => Ok(all),
    }
}

fn refused(seen: &Seen<'_>, object: &Value, refusal: &Refusal<'_>) -> Status {
    let (policy, why) = (&refusal.policy.name, &refusal.message);
    let message = match refusal.binding {
        Some(binding) => format!(
            "policy '{policy}' with binding '{}' denied request: {why}",
            binding.name
        ),
        None => format!("policy {policy:?} denied request: {why}"),
    };
    let mut status = denied(seen, object, &message, "Forbidden");
    if !refusal.reason.is_empty() {
        status.reason = refusal.reason.to_owned().into();
    }
    status.message = message;
    status
}

/// Why an invocation failed.
enum Failure {
    /// The policy's `failurePolicy` decides.
    Policy(String),
    /// A patch left an invalid object, which always fails the request.
    Undecodable(Status),
}

/// Why the result of a mutation's expression cannot be applied.
#[derive(Debug, thiserror::Error)]
enum MutationError {
    #[error("type mismatch: the configuration is too large or contains values that are not JSON")]
    ConfigurationNotJson,
    #[error("type mismatch: JSONPatchType.expression should evaluate to array")]
    NotAList,
    #[error("JSONPath valueExpression evaluated to a type that could not marshal to JSON")]
    PatchNotJson,
    #[error(
        "type mismatch: unexpected type name {name:?}, expected {path:?}, which matches field name path from \
         root Object type"
    )]
    Misplaced { name: String, path: String },
    #[error("error applying patch: the object has no schema")]
    NoSchema,
    #[error("error applying patch: {0}")]
    Merge(String),
    #[error("JSON Patch: {0}")]
    Patch(String),
}

/// `None`: the policy's conditions do not hold.
fn invoke(
    invocation: &Invocation<'_>,
    seen: &Seen<'_>,
    object: &Value,
    reader: &dyn ObjectReader,
    authorizer: &Arc<dyn Authorize>,
) -> Result<Option<Value>, Failure> {
    let (policy, form) = (invocation.policy, invocation.form);
    let old = seen
        .attributes
        .old
        .map_or(Value::Null, |old| seen.versions.shown(old, form));
    let mut object = object.clone();
    for (index, mutation) in policy.mutations.iter().enumerate() {
        let shown = seen.versions.shown(&object, form);
        let inputs = Inputs::new(seen, form, &shown, &old, reader, authorizer);
        let variables = Composed::new(&inputs, invocation.parameter.as_deref(), &policy.variables);
        if index == 0 && !policy.conditions.hold(&variables).map_err(Failure::Policy)? {
            return Ok(None);
        }
        let (program, text) = (&mutation.expression.program, &mutation.expression.text);
        let def = seen.versions.definition(form);
        let made = run(program, text, &variables, &mut Budget::new(BUDGET_UNITS))
            .and_then(|value| apply(mutation, &shown, &value, def).map_err(|error| error.to_string()));
        if let (true, Ok(made), Some(def)) = (mutation.patches, &made, def) {
            decode_strictly(made, &shown, def).map_err(Failure::Undecodable)?;
        }
        match made.and_then(|made| {
            seen.versions
                .taken_after(made, &shown, form)
                .map_err(|error| error.message)
        }) {
            Ok(made) => object = made,
            // The policy's other mutations still apply.
            Err(_) if policy.ignores_failure => {}
            Err(why) => return Err(Failure::Policy(why)),
        }
    }
    Ok(Some(object))
}

/// Refuses a patch that gives a built-in kind an unknown field or a value of the wrong type.
fn decode_strictly(patched: &Value, before: &Value, def: &TypeDef) -> Result<(), Status> {
    if def.custom.is_some() || patched == before {
        return Ok(());
    }
    let unknown = |object: &Value| decode::fit_update(&mut object.clone(), Some(before), def);
    let mut added = unknown(patched).map_err(|why| Status::internal(why.to_string()))?;
    if !added.is_empty() {
        let earlier = unknown(before).unwrap_or_default();
        added.retain(|field| !earlier.contains(field));
    }
    match added.is_empty() {
        true => Ok(()),
        false => Err(Status::internal(format!(
            "strict decoding error: {}",
            added.join(", ")
        ))),
    }
}

fn apply(
    mutation: &Mutation,
    shown: &Value,
    value: &Cel,
    def: Option<&TypeDef>,
) -> Result<Value, MutationError> {
    if mutation.patches {
        return patched(shown, &operations(value)?);
    }
    // First: it bounds how much there is to look at.
    let mut configuration = value.to_json().ok_or(MutationError::ConfigurationNotJson)?;
    well_named(value, "Object")?;
    configuration["apiVersion"] = shown["apiVersion"].clone();
    configuration["kind"] = shown["kind"].clone();
    let def = def.ok_or(MutationError::NoSchema)?;
    managed::merge(shown, &configuration, def).map_err(MutationError::Merge)
}

/// Converts `JSONPatch` values to patch operations.
fn operations(value: &Cel) -> Result<Value, MutationError> {
    let Cel::List(list) = value else {
        return Err(MutationError::NotAList);
    };
    // The list is converted as a whole, so that the limit on its size covers all operations.
    let json = value.to_json().ok_or(MutationError::PatchNotJson)?;
    for operation in list.iter() {
        if let Cel::Struct(operation) = operation
            && let Some(value) = operation.fields.get("value")
        {
            well_named_anywhere(value)?;
        }
    }
    Ok(json)
}

/// The patched object, or the original if a `test` operation fails.
fn patched(object: &Value, operations: &Value) -> Result<Value, MutationError> {
    match patch::try_json_patch(object, operations) {
        Ok(Ok(patched)) => Ok(patched),
        Ok(Err(operation)) if operation["op"] == "test" => Ok(object.clone()),
        Ok(Err(operation)) => Err(MutationError::Patch(patch::does_not_apply(operation))),
        Err(error) => Err(MutationError::Patch(error.message)),
    }
}

/// `Object.spec{...}` is valid only at the object's `spec`.
fn well_named(value: &Cel, path: &str) -> Result<(), MutationError> {
    match value {
        Cel::Struct(_) if value.type_name() == "google.protobuf.Timestamp" => Ok(()),
        Cel::Struct(object) if &*object.name != path => Err(MutationError::Misplaced {
            name: object.name.to_string(),
            path: path.to_owned(),
        }),
        Cel::Struct(object) => {
            (object.fields.iter()).try_for_each(|(name, field)| well_named(field, &format!("{path}.{name}")))
        }
        Cel::List(items) => items.iter().try_for_each(|item| well_named(item, path)),
        _ => Ok(()),
    }
}

/// The same for a part of the object: its own name says where it is.
fn well_named_anywhere(value: &Cel) -> Result<(), MutationError> {
    match value {
        Cel::Struct(object) => well_named(value, &object.name),
        Cel::List(items) => items.iter().try_for_each(well_named_anywhere),
        _ => Ok(()),
    }
}
