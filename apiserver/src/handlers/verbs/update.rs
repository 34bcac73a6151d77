//! PUT, and the steps shared by every update.

use http::StatusCode;
use keelson_admission::Operation;
use keelson_machinery::{Path, Status, Value, meta};

use super::admit::Write;
use super::attempts::Attempts;
use super::unchanged_spec::Stop;
use super::{Target, create, decode, held_back, owners, privileged, rules};
use crate::handlers::Api;
use crate::handlers::encoding::object;
use crate::registry::hooks::{self, Reservation};
use crate::registry::transaction::{Current, Done, Outcome, Transaction};
use crate::request::context::Context;
use crate::wire::Response;

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let served = &target.served;
    let mut value = decode::replacement(api, context, target).await?;
    rules::check_identity(&mut value, target)?;
    rules::normalize(context, target, &mut value);
    let dry_run = context.dry_run()?;
    let uid = meta::uid(&value).to_owned();
    let mut attempts = Attempts::new(value)?;
    let mut transaction = Transaction::begin(api, &served.hub, target.key());
    loop {
        let decided = match transaction.current() {
            None if served.kind.create_on_update() && target.subresource.is_empty() => {
                if !transaction.reconsider().await? {
                    check_uid(api, target, &uid, "")?;
                    match Box::pin(create::from_defaulted(api, context, target, attempts.object()?)).await {
                        // Another request created it first: update that object.
                        Err(status) if status.reason == "AlreadyExists" => {
                            transaction = Transaction::begin(api, &served.hub, target.key());
                        }
                        outcome => return respond(target, &outcome?),
                    }
                }
                continue;
            }
            None => Err(target.not_found()),
            Some(current) => {
                let change = Change {
                    target,
                    managed: Managed::Update,
                    dry_run,
                    admitted: false,
                };
                match check_uid(api, target, &uid, meta::uid(&current.value)) {
                    Ok(()) => change.decide(api, context, current, attempts.object()?).await,
                    Err(status) => Err(status),
                }
            }
        };
        match decided {
            Ok(decided) => {
                if let Some(done) = transaction.commit_reserved(decided).await? {
                    return respond(target, &done);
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

/// A UID in the body of a PUT is a precondition. `stored` is empty for an absent object.
fn check_uid(api: &Api, target: &Target, uid: &str, stored: &str) -> Result<(), Status> {
    if uid.is_empty() || uid == stored {
        return Ok(());
    }
    let key = api.keys.resource(&target.served.info) + &target.key();
    let why = format!(
        "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: \
         Precondition failed: UID in precondition: {uid}, UID in object meta: {stored}"
    );
    Err(Status::conflict(
        &target.served.group_resource(),
        &target.name,
        &why,
    ))
}

pub fn respond(target: &Target, done: &Done) -> Result<Response, Status> {
    let code = if done.created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    object::respond_written(code, &target.served, &done.json, target.form, target.view)
}

/// Whether managedFields still need updating.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Managed {
    /// The change is an update by the request's manager.
    Update,
    /// The new object's managedFields are right already.
    Done,
}

/// A change of an existing object.
pub struct Change<'a> {
    pub target: &'a Target,
    pub managed: Managed,
    pub dry_run: bool,
    /// Admission has judged the part that was sent (a `Scale`), and is not asked about the whole.
    pub admitted: bool,
}

impl Change<'_> {
    /// From the stored object and the one asked for, both in the cached version, to what is stored, and what was taken
    /// for it.
    pub async fn decide(
        &self,
        api: &Api,
        context: &mut Context,
        current: &Current,
        new: Value,
    ) -> Result<(Outcome, Reservation), Status> {
        self.try_decide(api, context, current, new)
            .await
            .map_err(Stop::into_status)
    }

    /// As [`Self::decide`], for objects that may be abridged pods.
    pub(super) async fn try_decide(
        &self,
        api: &Api,
        context: &mut Context,
        current: &Current,
        mut new: Value,
    ) -> Result<(Outcome, Reservation), Stop> {
        let (target, served) = (self.target, &self.target.served);
        let old: &Value = &current.value;
        rules::check_version(&new, old, target)?;
        keelson_kinds::upgrade::keep_stored_quantities(&mut new, old, &served.hub.def);
        keelson_schema::long_numbers::keep(&mut new, old, &served.hub.def);

        if self.managed == Managed::Update {
            owners::updated(api, context, target, old, &mut new).await?;
        }
        let write = Write::new(target, Operation::Update, Some(old), self.dry_run);
        if !self.admitted {
            write.try_mutate(api, context, &mut new).await?;
        }
        held_back::refuse_fields(api, target, &new, Some(old)).await?;
        rules::dedup_admitted_owners(context, &mut new);
        let refused = self.refused_metadata(&new, old);
        rules::keep_metadata(&mut new, old);
        rules::drop_disabled(context, target, &mut new, Some(old));
        let hooks = hooks::of(&served.hub);
        match target.subresource.is_empty() {
            true => {
                let strategy = |new: &mut Value| served.kind.prepare_update(new, old);
                hooks.prepare(api, &mut new, Some(old), &context.user, &strategy)?;
                served.kind.stamp(&mut new, context.now);
            }
            false => {
                let part = self.subresource()?;
                part.prepare_update(&mut new, old);
                part.stamp(&mut new, old, context.now);
            }
        }
        if let Err(refusal) = self.check(api, context, &mut new, old, &refused) {
            if rules::simulate_allocation(api, target, &mut new, Some(old), &refusal).await? {
                self.check(api, context, &mut new, old, &refused)?;
            }
            return Err(refusal.into());
        }
        let mut reservation = Reservation::default();
        if !self.admitted {
            if target.subresource.is_empty() {
                reservation = hooks.reserve(api, &mut new, Some(old), self.dry_run).await?;
            }
            if let Err(status) = write.validate(api, context, &new).await {
                reservation.release(api).await;
                return Err(status.into());
            }
        }
        rules::ignore_managed_times(&mut new, old);
        let outcome = match (self.dry_run, rules::is_finished(&new)) {
            (true, _) => Outcome::Show(new),
            (false, true) if meta::deletion_timestamp(old).is_some() => Outcome::Remove(Some(new)),
            (false, _) => Outcome::Put(new),
        };
        Ok((outcome, reservation))
    }

    fn subresource(&self) -> Result<&dyn keelson_kinds::Subresource, Status> {
        let kind = &self.target.served.kind;
        kind.subresource(&self.target.subresource)
            .ok_or_else(Status::no_such_path)
    }

    /// Changes to metadata that only the server sets, found before the stored values are restored.
    fn refused_metadata(&self, new: &Value, old: &Value) -> Vec<(&'static str, Value)> {
        let refused = server_metadata_changes(new, old);
        // Some subresources ignore these fields.
        if !refused.is_empty()
            && let Ok(part) = self.subresource()
        {
            let mut prepared = new.clone();
            part.prepare_update(&mut prepared, old);
            return server_metadata_changes(&prepared, old);
        }
        refused
    }

    /// Validates the change. The kind's rules see the `refused` metadata, which is an error in any case.
    fn check(
        &self,
        api: &Api,
        context: &mut Context,
        new: &mut Value,
        old: &Value,
        refused: &[(&'static str, Value)],
    ) -> Result<(), Status> {
        let served = &self.target.served;
        for (field, sent) in refused {
            meta::of_mut(new).insert((*field).to_owned(), sent.clone());
        }
        let (mut errors, warnings) = match self.target.subresource.is_empty() {
            true => (
                served.validate(new, Some(old)),
                served.kind.warnings(new, Some(old)),
            ),
            false => {
                let part = self.subresource()?;
                (served.validate_part(part, new, old), part.warnings(new, old))
            }
        };
        if errors.is_empty() {
            for (field, sent) in refused {
                errors.invalid(
                    &Path::new("metadata").child(field),
                    sent.clone(),
                    "field is immutable",
                );
            }
        }
        let changes_containers = matches!(&*self.target.subresource, "" | "ephemeralcontainers");
        if !api.options.allow_privileged && changes_containers {
            privileged::refuse(&mut errors, new, old, &served.hub.def);
        }
        // Upstream warns about a custom resource's unchanged values while it validates the others.
        if errors.is_empty() || served.is_custom() {
            for warning in warnings {
                context.warn(warning);
            }
        }
        if !errors.is_empty() {
            let write = Write::new(self.target, Operation::Update, Some(old), self.dry_run);
            let mut all = write.claim_refusals(api, context, new);
            all.extend(errors);
            return Err(Status::invalid(
                &served.hub.gvk.group_kind(),
                &self.target.name,
                &all,
            ));
        }
        served.kind.canonicalize(new);
        Ok(())
    }
}

/// The changed fields that a client cannot change. Only DELETE starts a deletion or changes its grace period.
fn server_metadata_changes(new: &Value, old: &Value) -> Vec<(&'static str, Value)> {
    let fields = [
        ("deletionTimestamp", meta::deletion_timestamp(old).is_some()),
        ("deletionGracePeriodSeconds", false),
        ("uid", meta::uid(new).is_empty()),
    ];
    let changed = fields.into_iter().filter_map(|(field, is_restored)| {
        let sent = meta::field(new, field);
        (!is_restored && !sent.is_null() && sent != meta::field(old, field)).then(|| (field, sent.clone()))
    });
    changed.collect()
}
