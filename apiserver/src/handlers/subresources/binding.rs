//! `pods/binding`, and the older `bindings`: a scheduler's decision.

use http::StatusCode;
use keelson_admission::Operation;
use keelson_kinds::binding;
use keelson_machinery::{GroupVersionKind, GroupVersionResource, Status, Value, meta, time};
use keelson_schema::types;
use serde_json::json;

use crate::handlers::Api;
use crate::handlers::encoding::object::respond_value;
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::{Target, decode, rules, unchanged_spec};
use crate::registry::transaction::Outcome;
use crate::request::context::Context;
use crate::wire::Response;

const BINDING: GroupVersionKind = GroupVersionKind::new("", "v1", "Binding");
const BINDINGS: GroupVersionResource = GroupVersionResource::new("", "v1", "bindings");

/// Binds the pod the path names, or, posted to `bindings`, the one the Binding names.
pub async fn create(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let def = types::of_kind(&BINDING).ok_or_else(Status::no_such_path)?;
    let mut posted = decode::object(context, &BINDING, def).await?;
    let mut target = target.clone();
    if target.name.is_empty() {
        meta::name(&posted).clone_into(&mut target.name);
    }
    if target.name.is_empty() {
        return Err(Status::bad_request("Name parameter required."));
    }
    check_pod_name(&posted, &target, &BINDING)?;
    rules::place(&mut posted, &target)?;
    let dry_run = context.dry_run()?;
    let mut write = Write::new(&target, Operation::Create, None, dry_run);
    write.kind = BINDING;
    write.alias = (context.info.resource == "bindings").then_some(BINDINGS);
    write.mutate(api, context, &mut posted).await?;
    write.validate(api, context, &posted).await?;
    let now = time::format_rfc3339(context.now);
    let mut transaction = unchanged_spec::begin(api, &target, true);
    loop {
        let decided = match transaction.current() {
            None => Err(target.not_found()),
            Some(current) => binding::bind(&current.value, &posted, &now),
        };
        match decided {
            Ok(pod) => {
                let outcome = if dry_run {
                    Outcome::Show(pod)
                } else {
                    Outcome::Put(pod)
                };
                if transaction.commit(outcome).await?.is_some() {
                    return success(&target);
                }
            }
            Err(status) => {
                if !transaction.reconsider().await? {
                    return Err(status);
                }
            }
        }
    }
}

/// A Binding or Eviction must name the pod of the path.
pub(super) fn check_pod_name(posted: &Value, target: &Target, gvk: &GroupVersionKind) -> Result<(), Status> {
    if meta::name(posted) == target.name {
        return Ok(());
    }
    let message = format!("name in URL does not match name in {} object", gvk.kind);
    Err(Status::bad_request(message))
}

/// What subresources answer that have no object of their own.
pub fn success(target: &Target) -> Result<Response, Status> {
    let status =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    respond_value(StatusCode::CREATED, &status, target.form)
}
