//! Lets the writes that leave a pod's spec as it is work on its [abridged form](FixedSpec).

use keelson_admission::{AdmissionAttributes, Operation};
use keelson_machinery::{Status, Value, time};
use keelson_schema::managed;
use serde_json::{Map, json};

use super::Target;
use crate::registry::fixed_spec::FixedSpec;
use crate::registry::transaction::Transaction;
use crate::request::context::Context;

const NEEDS_WHOLE_SPEC: &str = "NeedsWholeSpec";
/// An apply replaces this list and admission adds the defaults again, so only admission shows whether it changes.
const TOLERATIONS: &str = "tolerations";

pub(super) fn is_pod(target: &Target) -> bool {
    target.served.api_version == "v1" && target.served.gvk.kind == "Pod"
}

/// Makes the transaction's whole spec available to webhooks, policies and error messages.
pub(super) fn attach(context: &mut Context, transaction: &Transaction<'_>) {
    match transaction.fixed_spec() {
        Some(spec) => context.parts.extensions.insert(spec.clone()),
        None => context.parts.extensions.remove(),
    };
}

/// Ends an attempt with an abridged spec. The handler then decides again, so no client gets this status.
fn abandon() -> Status {
    Status::new(
        500,
        NEEDS_WHOLE_SPEC,
        "the write may change the pod's spec",
        Value::Null,
    )
}

pub(super) fn is_abandoned(status: &Status) -> bool {
    status.reason == NEEDS_WHOLE_SPEC
}

/// Abandons an update whose abridged spec has changed. Subresources discard such a change themselves.
pub(super) fn check(
    context: &Context,
    target: &Target,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let is_abridged = context.parts.extensions.get::<FixedSpec>().is_some();
    let is_update = target.subresource.is_empty() && !new.is_null();
    match is_abridged && is_update && old.is_some_and(|old| old["spec"] != new["spec"]) {
        true => Err(abandon()),
        false => Ok(()),
    }
}

/// Abandons an update before a mutating webhook is called. If that changed the spec, the next attempt would call it again.
pub(crate) fn before_mutating_webhook(
    context: &Context,
    write: &AdmissionAttributes<'_>,
) -> Result<(), Status> {
    let is_abridged = context.parts.extensions.get::<FixedSpec>().is_some();
    match is_abridged && write.operation == Operation::Update && write.subresource.is_empty() {
        true => Err(abandon()),
        false => Ok(()),
    }
}

/// Applies a configuration to an abridged pod, or abandons the attempt.
pub(super) fn apply(
    context: &Context,
    target: &Target,
    spec: &FixedSpec,
    live: &Value,
    config: &Value,
    force: bool,
) -> Result<Value, Status> {
    let def = &*target.served.def;
    let spec_def = def
        .field("spec")
        .and_then(|field| field.shape.object())
        .ok_or_else(abandon)?;
    let mut changes = Map::new();
    for (name, value) in config.as_object().into_iter().flatten() {
        if name != "spec" {
            changes.insert(name.clone(), value.clone());
        } else if !managed::is_unchanged_by(spec.text(), value, spec_def, TOLERATIONS) {
            return Err(abandon());
        } else if let Some(tolerations) = value.get(TOLERATIONS) {
            changes.insert(name.clone(), json!({TOLERATIONS: tolerations}));
        }
    }
    let (manager, now) = (context.field_manager(), time::format_rfc3339(context.now));
    managed::apply_changes(live, config, &changes.into(), def, &manager, force, &now)?.ok_or_else(abandon)
}
