//! POST to a collection.

use http::StatusCode;
use keelson_admission::Operation;
use keelson_machinery::{Path, Status, Value, meta};

use super::admit::Write;
use super::attempts::Attempts;
use super::{Target, decode, held_back, owners, privileged, rules};
use crate::handlers::Api;
use crate::handlers::authorization::may_create;
use crate::handlers::encoding::object;
use crate::limits::{GENERATE_NAME_ATTEMPTS, NAME_BYTES_MAX};
use crate::registry::hooks::{self, Reservation};
use crate::registry::transaction::{Done, Outcome, Transaction, check_depth, encode_defaulted};
use crate::request::context::Context;
use crate::storage::keys;
use crate::wire::Response;

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let value = decode::object(context, &target.served.gvk, &target.served.def).await?;
    let done = run(api, context, target, value).await?;
    object::respond(
        StatusCode::CREATED,
        &target.served,
        &done.json,
        target.form,
        target.view,
    )
}

/// Creates the object as the request's user, on any path that creates.
pub async fn run(
    api: &Api,
    context: &mut Context,
    target: &Target,
    mut value: Value,
) -> Result<Done, Status> {
    rules::place(&mut value, target)?;
    rules::normalize(context, target, &mut value);
    from_defaulted(api, context, target, value).await
}

/// Creates an object that is already converted and defaulted.
pub(super) async fn from_defaulted(
    api: &Api,
    context: &mut Context,
    target: &Target,
    mut value: Value,
) -> Result<Done, Status> {
    for field in [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
    ] {
        meta::of_mut(&mut value).remove(field);
    }
    match target.served.kind.with_deferred_defaults(&value) {
        Some(mut complete) => {
            owners::record(api, context, target, None, &mut complete);
            meta::set(
                &mut value,
                "managedFields",
                complete["metadata"]["managedFields"].take(),
            );
        }
        None => owners::record(api, context, target, None, &mut value),
    }
    store_new(api, context, target, value).await
}

/// Admits, checks and stores a new object whose defaults and managedFields are in place.
pub async fn store_new(
    api: &Api,
    context: &mut Context,
    target: &Target,
    mut value: Value,
) -> Result<Done, Status> {
    // A PUT or apply that creates the object also needs the create permission.
    may_create(api, context).await?;
    if target.served.def.custom.is_some() {
        api.registry.custom_resources().refuse_create(&target.served)?;
    }
    let dry_run = context.dry_run()?;
    let mut target = target.clone();
    meta::name(&value).clone_into(&mut target.name);
    // Mutating admission comes before the name is generated, and may set the name or its prefix.
    let write = Write::new(&target, Operation::Create, None, dry_run);
    write.mutate(api, context, &mut value).await?;
    rules::dedup_admitted_owners(context, &mut value);
    // A webhook may have changed the namespace to one that was not authorized.
    rules::place(&mut value, &target)?;
    if !is_to_be_named(&value) {
        meta::name(&value).clone_into(&mut target.name);
        return attempt_once(api, context, &target, value, dry_run).await;
    }
    let (mut attempts, mut attempt) = (Attempts::new(value)?, 0);
    loop {
        let mut object = attempts.object()?;
        let prefix = meta::generate_name(&object);
        let name = match target.served.kind.suffixes_generated_name() {
            true => rules::generate_name(prefix, &mut rand::rng()),
            false => prefix.to_owned(),
        };
        meta::set_str(&mut object, "name", &name);
        target.name = name;
        let outcome = attempt_once(api, context, &target, object, dry_run).await;
        attempt += 1;
        match outcome {
            Err(status) if status.reason == "AlreadyExists" => {
                if attempt >= GENERATE_NAME_ATTEMPTS {
                    return Err(no_unique_name(status));
                }
            }
            other => return other,
        }
    }
}

/// The last collision of a generated name, as an error that tells the client to try again.
fn no_unique_name(mut collision: Status) -> Status {
    collision
        .message
        .push_str(", the server was not able to generate a unique name for the object");
    collision.details["retryAfterSeconds"] = 1.into();
    collision
}

/// Whether the object asks the server for a name.
fn is_to_be_named(object: &Value) -> bool {
    meta::name(object).is_empty() && !meta::generate_name(object).is_empty()
}

/// Validates and stores an object that has passed mutating admission and has its name.
async fn attempt_once(
    api: &Api,
    context: &mut Context,
    target: &Target,
    mut object: Value,
    dry_run: bool,
) -> Result<Done, Status> {
    let served = &target.served;
    let write = Write::new(target, Operation::Create, None, dry_run);
    held_back::refuse_fields(api, target, &object, None).await?;
    rules::fill_metadata(&mut object, context.now, &uuid::Uuid::new_v4().to_string());

    rules::drop_disabled(context, target, &mut object, None);
    for warning in served.kind.warnings_if_invalid(&object) {
        context.warn(warning);
    }
    let hooks = hooks::of(&served.hub);
    hooks.prepare(api, &mut object, None, &context.user, &|new| {
        served.kind.prepare_create(new)
    })?;
    served.kind.stamp(&mut object, context.now);
    if let Err(refusal) = check(api, context, target, &mut object) {
        if rules::simulate_allocation(api, target, &mut object, None, &refusal).await? {
            check(api, context, target, &mut object)?;
        }
        return Err(refusal);
    }
    let reservation = hooks.reserve(api, &mut object, None, dry_run).await?;
    // The strategy may have dropped the status, which webhooks see as an empty one.
    keelson_schema::decode::complete(&mut object, &served.hub.def);
    if let Err(status) = write.validate(api, context, &object).await {
        reservation.release(api).await;
        return Err(status);
    }
    if dry_run {
        return simulate(target, object).await;
    }
    // Upstream checks this last, and only for POST.
    let version = meta::resource_version(&object).parse::<u64>();
    if context.info.verb == "create" && version.is_ok_and(|version| version != 0) {
        reservation.release(api).await;
        let message = "resourceVersion should not be set on objects to be created";
        return Err(Status::new(500, "", message, Value::Null));
    }
    let is_apply = context.info.verb == "patch";
    store(api, target, (object, is_apply), reservation).await
}

/// The kind's rules.
fn check(api: &Api, context: &mut Context, target: &Target, object: &mut Value) -> Result<(), Status> {
    let served = &target.served;
    let mut errors = served.validate(object, None);
    if !api.options.allow_privileged {
        privileged::refuse(&mut errors, object, &Value::Null, &served.hub.def);
    }
    // Most kinds have a lower limit, and report it themselves.
    if errors.is_empty() && meta::name(object).len() > NAME_BYTES_MAX {
        errors.too_long(&Path::new("metadata").child("name"), NAME_BYTES_MAX);
    }
    if !errors.is_empty() {
        return Err(Status::invalid(
            &served.hub.gvk.group_kind(),
            meta::name(object),
            &errors,
        ));
    }
    for warning in served.kind.warnings(object, None) {
        context.warn(warning);
    }
    served.kind.canonicalize(object);
    Ok(())
}

/// A dry run fails for too deep an object or an existing name, as the write would.
async fn simulate(target: &Target, mut object: Value) -> Result<Done, Status> {
    let hub = &target.served.hub;
    let json = encode_defaulted(&mut object, hub);
    check_depth(&json, None)?;
    hub.progress().wait_current().await?;
    let key = keys::local(meta::namespace(&object), meta::name(&object));
    if let Some(existing) = hub.get(&key).await? {
        return Err(already_exists(
            target,
            meta::name(&object),
            Some(&existing.value()),
        ));
    }
    Ok(Done {
        json,
        created: true,
        removed: false,
    })
}

fn already_exists(target: &Target, name: &str, existing: Option<&Value>) -> Status {
    let mut status = Status::already_exists(&target.served.group_resource(), name);
    if existing.and_then(meta::deletion_timestamp).is_some() {
        status.message.insert_str(0, "object is being deleted: ");
    }
    status
}

async fn store(
    api: &Api,
    target: &Target,
    (object, is_apply): (Value, bool),
    reservation: Reservation,
) -> Result<Done, Status> {
    let namespace = if target.served.info.namespaced {
        &target.namespace
    } else {
        ""
    };
    let key = keys::local(namespace, meta::name(&object));
    let mut transaction = Transaction::create(api, &target.served.hub, key);
    transaction.set_needs_owners(is_apply);
    let name = meta::name(&object).to_owned();
    let decided = (Outcome::Put(object), reservation);
    match transaction.commit_reserved(decided).await? {
        Some(done) => Ok(done),
        None => Err(already_exists(
            target,
            &name,
            transaction.current().map(|current| &*current.value),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_machinery::GroupResource;

    #[test]
    fn last_name_collision_asks_for_a_retry() {
        let status = no_unique_name(Status::already_exists(&GroupResource::new("", "pods"), "a"));
        assert_eq!(status.code, 409);
        assert_eq!(status.details["retryAfterSeconds"], 1);
        assert!(status.message.contains("unique name"), "{}", status.message);
    }
}
