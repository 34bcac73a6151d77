//! Runs the admission of a write, plugins, policies and webhooks: what they change, what they refuse, what they need
//! written elsewhere.

use std::time::Instant;

use keelson_admission::{AdmissionAttributes, Effect, Operation};
use keelson_auth::authz::rbac::escalation;
use keelson_machinery::{GroupVersionKind, Status, Value, meta};

use super::{Target, rules};
use crate::handlers::Api;
use crate::handlers::admission;
use crate::metrics::Step;
use crate::registry::transaction::{Outcome, Transaction};
use crate::request;
use crate::request::context::Context;
use crate::storage::keys;

/// How often the plugins are asked again because something they decided on had changed.
const EFFECT_ATTEMPTS: usize = 5;

/// A write, as the plugins see it.
pub struct Write<'a> {
    pub target: &'a Target,
    pub operation: Operation,
    /// Kind of the object that travels; another than the target's for `scale`, `binding`, ...
    pub kind: GroupVersionKind,
    pub old: Option<&'a Value>,
    pub options: &'a Value,
    pub dry_run: bool,
    name_suffix: String,
}

impl<'a> Write<'a> {
    pub fn new(target: &'a Target, operation: Operation, old: Option<&'a Value>, dry_run: bool) -> Self {
        Self {
            target,
            operation,
            kind: target.served.gvk.clone(),
            old,
            options: &Value::Null,
            dry_run,
            name_suffix: rules::generate_name("", &mut rand::rng()),
        }
    }

    pub fn attributes<'b>(&'b self, api: &'b Api, context: &Context) -> AdmissionAttributes<'b> {
        AdmissionAttributes {
            user: context.user.clone(),
            operation: self.operation,
            kind: self.kind.clone(),
            resource: self.target.served.info.group_version_resource(),
            subresource: &self.target.subresource,
            namespace: &self.target.namespace,
            name: &self.target.name,
            old: self.old,
            options: self.options,
            dry_run: self.dry_run,
            authorizer: &*api.auth.authorizer,
            now: context.now,
            name_suffix: &self.name_suffix,
        }
    }

    /// Lets the plugins change the object, after what they need written first.
    pub async fn mutate(&self, api: &Api, context: &mut Context, object: &mut Value) -> Result<(), Status> {
        let start = Instant::now();
        let outcome = self.change(api, context, object).await;
        let (metrics, rejected) = (&api.metrics.admission, outcome.is_err());
        metrics.stepped(self.operation, Step::Admit, rejected, start.elapsed());
        outcome
    }

    async fn change(&self, api: &Api, context: &mut Context, object: &mut Value) -> Result<(), Status> {
        let early = {
            let attributes = self.attributes(api, context);
            api.admission.early_effects(&attributes, object, &*api.reader)?
        };
        if !self.dry_run {
            run_all(api, early).await?;
        }
        {
            let attributes = self.attributes(api, context);
            api.admission.mutate(&attributes, object, &*api.reader)?;
        }
        admission::mutate(api, context, self, object).await
    }

    /// Lets the plugins refuse the object, and writes what they need written.
    pub async fn validate(&self, api: &Api, context: &mut Context, object: &Value) -> Result<(), Status> {
        let start = Instant::now();
        let outcome = self.judge(api, context, object).await;
        let (metrics, rejected) = (&api.metrics.admission, outcome.is_err());
        metrics.stepped(self.operation, Step::Validate, rejected, start.elapsed());
        outcome
    }

    async fn judge(&self, api: &Api, context: &mut Context, object: &Value) -> Result<(), Status> {
        if self.operation != Operation::Delete {
            let mut request = request::attributes(context);
            request.name.clone_from(&self.target.name);
            escalation::check(&api.auth.rbac, &*api.auth.authorizer, &request, object, self.old)?;
        }
        let warnings = {
            let attributes = self.attributes(api, context);
            api.admission.validate(&attributes, object, &*api.reader)?
        };
        for warning in warnings {
            context.warn(warning);
        }
        admission::validate(api, context, self, object).await?;
        for _ in 0..EFFECT_ATTEMPTS {
            let effects = {
                let attributes = self.attributes(api, context);
                api.admission.charge(&attributes, object, &*api.reader)?
            };
            if self.dry_run || run_all(api, effects).await? {
                return Ok(());
            }
            api.progress.wait_current().await?;
        }
        Err(Status::internal(
            "admission: what was decided on keeps changing, please try again",
        ))
    }
}

/// `false`: something changed meanwhile.
async fn run_all(api: &Api, effects: Vec<Effect>) -> Result<bool, Status> {
    for effect in effects {
        let done = match effect {
            Effect::Create { resource, object } => {
                api.create_own(&resource, object).await?;
                true
            }
            Effect::UpdateStatus { resource, object } => update_status(api, &resource, object).await?,
        };
        if !done {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn update_status(
    api: &Api,
    resource: &keelson_machinery::GroupResource,
    object: Value,
) -> Result<bool, Status> {
    let served = api
        .registry
        .cached(resource)
        .ok_or_else(|| Status::internal(format!("admission writes {resource}, which is not served")))?;
    let key = keys::local(meta::namespace(&object), meta::name(&object));
    let mut transaction = Transaction::begin(api, &served.hub, key);
    let version = meta::resource_version(&object);
    let Some(current) = transaction.current() else {
        return Ok(false);
    };
    if current.revision.to_string() != version {
        return Ok(false);
    }
    let mut value = Value::clone(&current.value);
    value["status"] = object["status"].clone();
    Ok(transaction.commit(Outcome::Put(value)).await?.is_some())
}
