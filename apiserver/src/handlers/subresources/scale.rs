//! `scale`: an `autoscaling/v1 Scale` over whatever has replicas.

use http::StatusCode;
use keelson_admission::Operation;
use keelson_kinds::scale;
use keelson_machinery::{GroupVersionKind, Status, Value, meta, time, yaml};
use keelson_schema::{decode as schema_decode, managed, types};
use serde_json::json;

use crate::handlers::Api;
use crate::handlers::encoding::object::{plain_json, respond_json};
use crate::handlers::encoding::{metadata, table};
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::update::{Change, Managed};
use crate::handlers::verbs::{Target, decode, get, method_not_allowed, owners, patch, rules};
use crate::registry::hooks::Reservation;
use crate::registry::transaction::{Current, Outcome, Transaction};
use crate::request::context::Context;
use crate::wire::Response;
use crate::wire::negotiate::Shape;

const SCALE: GroupVersionKind = GroupVersionKind::new("autoscaling", "v1", "Scale");

/// The replicas that a patch starts from if the object has none, as upstream.
const UNSET_REPLICAS: i32 = i32::MIN;

/// Answers get, update and patch of a Scale.
pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    match context.info.verb.as_str() {
        "get" => {
            let entry = get::fetch(api, context, target).await?;
            let (kind, object) = (&target.served.kind, entry.value());
            if let Some(path) = kind.missing_replicas(&object) {
                return Err(Status::internal(format!(
                    "the spec replicas field {path:?} does not exist"
                )));
            }
            respond(target, &kind.scale_of(&object))
        }
        "update" | "patch" => write(api, context, target).await,
        _ => Err(method_not_allowed()),
    }
}

/// The Scale, or the row of it that kubectl shows.
fn respond(target: &Target, scale: &Value) -> Result<Response, Status> {
    let (json, form) = (plain_json(scale), target.form);
    let json = match form.shape {
        Shape::Whole => json,
        Shape::Metadata => metadata::partial(&json),
        Shape::Table => {
            let cells = scale::cells(scale, target.view.now);
            table::of_value(scale::COLUMNS, &cells, &json, target.view)
        }
    };
    respond_json(StatusCode::OK, json, form)
}

/// What the client sent: a whole Scale, or a patch of one.
enum Sent {
    Whole(Value),
    Patch(bytes::Bytes),
}

async fn write(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let def = types::of_kind(&SCALE).ok_or_else(Status::no_such_path)?;
    let sent = match context.info.verb.as_str() {
        "update" => {
            let mut whole = decode::object(context, &SCALE, def).await?;
            rules::name(&mut whole, target)?;
            rules::place(&mut whole, target)?;
            Sent::Whole(whole)
        }
        _ => Sent::Patch(decode::read_body(context).await?),
    };
    let dry_run = context.dry_run()?;
    let mut transaction = Transaction::begin(api, &target.served.hub, target.key());
    loop {
        let decided = match transaction.current() {
            None => Err(target.not_found()),
            Some(current) => {
                let wanted = match &sent {
                    Sent::Whole(whole) => Ok(whole.clone()),
                    Sent::Patch(body) => patched(context, target, &current.value, body, def),
                };
                match wanted {
                    Err(status) => Err(status),
                    Ok(wanted) => decide(api, context, target, current, wanted, &sent, dry_run).await,
                }
            }
        };
        match decided {
            Ok(decided) => {
                if let Some(done) = transaction.commit_reserved(decided).await? {
                    let object: Value = serde_json::from_slice(&done.json).unwrap_or(Value::Null);
                    return respond(target, &target.served.kind.scale_of(&object));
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

/// Admission judges the Scale; then the object itself changes, by its own rules: only its replicas can have moved.
async fn decide(
    api: &Api,
    context: &mut Context,
    target: &Target,
    current: &Current,
    mut wanted: Value,
    sent: &Sent,
    dry_run: bool,
) -> Result<(Outcome, Reservation), Status> {
    let old = target.served.kind.scale_of(&current.value);
    let mut write = Write::new(target, Operation::Update, Some(&old), dry_run);
    write.kind = SCALE;
    write.mutate(api, context, &mut wanted).await?;
    let mut new = checked(target, &current.value, &wanted)?;
    record_owners(api, context, target, &old, &mut new, sent)?;
    write.validate(api, context, &wanted).await?;
    let own = Target {
        subresource: String::new(),
        ..target.clone()
    };
    let change = Change {
        target: &own,
        managed: Managed::Done,
        dry_run,
        admitted: true,
    };
    change.decide(api, context, current, new).await
}

fn patched(
    context: &mut Context,
    target: &Target,
    object: &Value,
    body: &[u8],
    def: &types::TypeDef,
) -> Result<Value, Status> {
    let kind = &target.served.kind;
    let (mut scale, missing) = (kind.scale_of(object), kind.missing_replicas(object));
    if missing.is_some() {
        scale["spec"]["replicas"] = UNSET_REPLICAS.into();
    }
    let merged = patch::plain(context, target, &scale, body, def)?;
    let mut decoded = schema_decode::value(merged, def, decode::strictness(context)?)?;
    for warning in decoded.warnings {
        context.warn(warning);
    }
    rules::name(&mut decoded.value, target)?;
    match missing.filter(|_| decoded.value["spec"]["replicas"] == UNSET_REPLICAS) {
        Some(path) => Err(Status::bad_request(format!(
            "the spec replicas field {path:?} cannot be empty"
        ))),
        None => Ok(decoded.value),
    }
}

fn checked(target: &Target, object: &Value, wanted: &Value) -> Result<Value, Status> {
    // A custom resource reports a bad count at its own field.
    if types::of_kind(&target.served.gvk).is_some() {
        let mut errors = scale::validate_metadata(wanted);
        errors.extend(scale::validate(wanted));
        if !errors.is_empty() {
            return Err(Status::invalid(&SCALE.group_kind(), &target.name, &errors));
        }
    }
    let (uid, stored) = (meta::uid(wanted), meta::uid(object));
    if !uid.is_empty() && uid != stored {
        let mut resource = target.served.group_resource();
        resource.resource.to_mut().push_str("/scale");
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {stored}");
        return Err(Status::conflict(&resource, &target.name, &why));
    }
    Ok(target.served.kind.apply_scale(object, wanted))
}

/// Records the write in the managedFields of `new`, the scaled object. `old` is the Scale before the write.
fn record_owners(
    api: &Api,
    context: &Context,
    target: &Target,
    old: &Value,
    new: &mut Value,
    sent: &Sent,
) -> Result<(), Status> {
    let def = types::of_kind(&SCALE).ok_or_else(Status::no_such_path)?;
    let served = &target.served;
    let replicas_in = |api_version: &str| {
        let version = api_version.rsplit('/').next().unwrap_or_default();
        let other = api
            .registry
            .find(&served.gvk.group, version, &served.info.resource);
        let kind = other.as_ref().map_or(&served.kind, |other| &other.kind);
        kind.apply_scale(&json!({}), &json!({"spec": {"replicas": 1}}))
    };
    let mut old = old.clone();
    managed::scale::copy_owners(new, &mut old, &replicas_in);
    let (manager, now) = (context.field_manager(), time::format_rfc3339(context.now));
    let written = match sent {
        Sent::Patch(body)
            if context
                .header("content-type")
                .starts_with("application/apply-patch") =>
        {
            let mut config = yaml::document(body).map_err(|error| Status::bad_request(error.to_string()))?;
            patch::check_applied(&mut config, &SCALE)?;
            let force = context.query.flag("force").unwrap_or(false);
            managed::apply(
                Some(&old),
                &config,
                def,
                &manager,
                force,
                &target.subresource,
                &now,
            )?
        }
        _ => {
            let mut written = served.kind.scale_of(new);
            managed::update(Some(&old), &mut written, def, &manager, &target.subresource, &now);
            written
        }
    };
    managed::scale::return_owners(&written, new, &replicas_in);
    owners::unpack_custom(target, new);
    Ok(())
}
