//! DELETE with `ignoreStoreReadErrorWithClusterBreakingPotential`: removes an object that cannot be decrypted or decoded.
//!
//! Admission, finalizers and preconditions need the object, so they are skipped. The caller needs a verb of its own.

use http::StatusCode;
use keelson_auth::{Attributes, Decision};
use keelson_encryption::Error;
use keelson_machinery::{GroupKind, Status};
use keelson_proto::etcd::mvccpb::KeyValue;
use serde_json::json;

use super::Target;
use super::delete_options::ignoring_read_errors_is_invalid;
use crate::cache::feed::Decode;
use crate::handlers::Api;
use crate::handlers::encoding::object::respond_value;
use crate::registry::Hub;
use crate::request::attributes;
use crate::request::context::Context;
use crate::storage::Written;
use crate::wire::Response;

const VERB: &str = "unsafe-delete-ignore-read-errors";

pub(super) async fn serve(
    api: &Api,
    context: &Context,
    target: &Target,
    dry_run: bool,
) -> Result<Response, Status> {
    run(api, context, target, dry_run).await?;
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 200,
        "details": {"name": target.name, "kind": target.served.gvk.kind},
    });
    respond_value(StatusCode::OK, &status, target.form)
}

async fn run(api: &Api, context: &Context, target: &Target, dry_run: bool) -> Result<(), Status> {
    authorize(api, context, target).await?;
    let (hub, local) = (&*target.served.hub, target.key());
    let key = format!("{}{}/{local}", api.keys.root(), hub.storage_prefix);
    let stored = match hub.store().get(&key).await? {
        Some(stored) if !is_readable(hub, &local, &stored).await? => stored,
        _ => return Err(not_corrupt(target)),
    };
    if dry_run {
        return Ok(());
    }
    match hub.store().delete_if(&key, stored.mod_revision).await? {
        Written::Done(revision) => {
            tracing::warn!(key, user = context.user.name, "deleted an unreadable object");
            api.wrote(hub, revision).await;
            Ok(())
        }
        Written::Conflict(None) => Err(target.not_found()),
        Written::Conflict(Some(_)) => Err(Status::modified(&target.served.group_resource(), &target.name)),
    }
}

/// As upstream, also for an absent object, and with the resource in the place of the kind.
fn not_corrupt(target: &Target) -> Status {
    let kind = GroupKind {
        group: target.served.info.group.clone(),
        kind: target.served.info.resource.clone(),
    };
    let why = "is exclusively used to delete corrupt object(s), try again by removing this option";
    Status::invalid(&kind, &target.name, &ignoring_read_errors_is_invalid(why))
}

async fn authorize(api: &Api, context: &Context, target: &Target) -> Result<(), Status> {
    let asked = Attributes {
        verb: VERB.into(),
        ..attributes(context)
    };
    let verdict = api.authorizers.decide(&asked).await;
    if verdict.decision == Decision::Allow || verdict.error.is_some() {
        return verdict.require(&asked);
    }
    let why = format!("not permitted to do {VERB:?}, reason: {}", verdict.reason);
    Err(Status::forbidden(
        &target.served.group_resource(),
        &target.name,
        &why,
    ))
}

/// Fails while a KMS plugin is down, because the object may be intact.
async fn is_readable(hub: &Hub, local: &str, stored: &KeyValue) -> Result<bool, Status> {
    let encryption = hub.store().encryption();
    let outage = match encryption
        .decrypt(&hub.resource(), &stored.key, &stored.value)
        .await
    {
        Ok(value) => return Ok(hub.entry(local, &value.plain, stored.mod_revision).is_some()),
        Err(error @ Error::KmsTimeout { .. }) => Some(error),
        Err(Error::Kms { .. }) => encryption.health().err(),
        Err(_) => None,
    };
    outage.map_or(Ok(false), |error| {
        Err(Status::service_unavailable(format!(
            "cannot tell whether the object is corrupt: {error}"
        )))
    })
}
