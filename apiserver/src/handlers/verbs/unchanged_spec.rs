//! Lets the writes that leave a pod's spec as it is work on its [abridged form](FixedSpec).

use keelson_admission::{AdmissionAttributes, Operation};
use keelson_machinery::{Status, Value, time};
use keelson_schema::managed;
use serde_json::{Map, json};

use super::Target;
use crate::handlers::Api;
use crate::registry::fixed_spec::FixedSpec;
use crate::registry::transaction::Transaction;
use crate::request::context::Context;

/// An apply replaces this list and admission adds the defaults again, so only admission shows whether it changes.
const TOLERATIONS: &str = "tolerations";

/// Why an attempt at a write ended without a decision.
#[derive(Debug)]
pub(crate) enum Stop {
    Refused(Status),
    /// The write may change an abridged spec. No webhook has been called, and the handler starts again with the whole one.
    NeedsWholeSpec,
}

impl From<Status> for Stop {
    fn from(status: Status) -> Self {
        Self::Refused(status)
    }
}

impl Stop {
    /// For callers that never update an abridged pod.
    pub(super) fn into_status(self) -> Status {
        match self {
            Self::Refused(status) => status,
            Self::NeedsWholeSpec => Status::internal("the write needs the pod's whole spec"),
        }
    }
}

/// Starts a write. A pod is abridged if the write is expected to keep its spec, and every admission plugin accepts that.
pub(crate) fn begin<'a>(api: &'a Api, target: &'a Target, keeps_spec: bool) -> Transaction<'a> {
    let served = &target.served;
    let is_pod = served.api_version == "v1" && served.gvk.kind == "Pod";
    match api.admission.abridge_permit().filter(|_| is_pod && keeps_spec) {
        Some(permit) => Transaction::begin_with_fixed_spec(api, &served.hub, target.key(), permit),
        None => Transaction::begin(api, &served.hub, target.key()),
    }
}

/// Makes the transaction's whole spec available to webhooks, policies and error messages.
pub(super) fn attach(context: &mut Context, transaction: &Transaction<'_>) {
    match transaction.fixed_spec() {
        Some(spec) => context.parts.extensions.insert(spec.clone()),
        None => context.parts.extensions.remove(),
    };
}

/// Abandons an update whose abridged spec has changed. Subresources discard such a change themselves.
pub(super) fn check(
    context: &Context,
    target: &Target,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Stop> {
    let is_abridged = context.parts.extensions.get::<FixedSpec>().is_some();
    let is_update = target.subresource.is_empty() && !new.is_null();
    match is_abridged && is_update && old.is_some_and(|old| old["spec"] != new["spec"]) {
        true => Err(Stop::NeedsWholeSpec),
        false => Ok(()),
    }
}

/// Abandons an update before a mutating webhook is called. If that changed the spec, the next attempt would call it again.
pub(crate) fn before_mutating_webhook(
    context: &Context,
    write: &AdmissionAttributes<'_>,
) -> Result<(), Stop> {
    let is_abridged = context.parts.extensions.get::<FixedSpec>().is_some();
    match is_abridged && write.operation == Operation::Update && write.subresource.is_empty() {
        true => Err(Stop::NeedsWholeSpec),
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
) -> Result<Value, Stop> {
    let def = &*target.served.def;
    let spec_def = def
        .field("spec")
        .and_then(|field| field.shape.object())
        .ok_or(Stop::NeedsWholeSpec)?;
    let mut changes = Map::new();
    for (name, value) in config.as_object().into_iter().flatten() {
        if name != "spec" {
            changes.insert(name.clone(), value.clone());
        } else if !managed::is_unchanged_by(spec.text(), value, spec_def, TOLERATIONS) {
            return Err(Stop::NeedsWholeSpec);
        } else if let Some(tolerations) = value.get(TOLERATIONS) {
            changes.insert(name.clone(), json!({TOLERATIONS: tolerations}));
        }
    }
    let (manager, now) = (context.field_manager(), time::format_rfc3339(context.now));
    managed::apply_changes(live, config, &changes.into(), def, &manager, force, &now)?
        .ok_or(Stop::NeedsWholeSpec)
}
