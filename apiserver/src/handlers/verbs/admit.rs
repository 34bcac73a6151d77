//! Runs admission for a write: plugins, policies, webhooks and quota.

use std::time::Instant;

use keelson_admission::{AdmissionAttributes, Operation, pod_certificates, resource_claims};
use keelson_auth::authz::rbac::escalation;
use keelson_cel::Work;
use keelson_machinery::{
    FieldErrors, GroupResource, GroupVersionKind, GroupVersionResource, ObjectReader, Status, Value,
};

use super::unchanged_spec::{self, Stop};
use super::{Target, rules};
use crate::handlers::Api;
use crate::handlers::admission;
use crate::incomplete;
use crate::limits::DEFAULT_ACCOUNT_WAIT;
use crate::metrics::Step;
use crate::registry::changes::Changes;
use crate::registry::effects;
use crate::request;
use crate::request::context::Context;

const REGISTRATION: &str = "admissionregistration.k8s.io";
const NO_DEFAULT_ACCOUNT: &str = r#"serviceaccount "default" not found"#;
/// Resources whose objects restrict writes.
const POLICIES: &[GroupResource] = &[
    GroupResource::new("", "limitranges"),
    GroupResource::new("", "resourcequotas"),
    GroupResource::new(REGISTRATION, "mutatingadmissionpolicies"),
    GroupResource::new(REGISTRATION, "mutatingadmissionpolicybindings"),
    GroupResource::new(REGISTRATION, "mutatingwebhookconfigurations"),
    GroupResource::new(REGISTRATION, "validatingadmissionpolicies"),
    GroupResource::new(REGISTRATION, "validatingadmissionpolicybindings"),
    GroupResource::new(REGISTRATION, "validatingwebhookconfigurations"),
];

/// A write, as the plugins see it.
pub struct Write<'a> {
    pub target: &'a Target,
    pub operation: Operation,
    /// Kind of the object that travels; another than the target's for `scale`, `binding`, ...
    pub kind: GroupVersionKind,
    pub old: Option<&'a Value>,
    pub options: &'a Value,
    pub dry_run: bool,
    /// The resource in the request's path, if that is not the target's.
    pub(crate) alias: Option<GroupVersionResource>,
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
            alias: None,
            name_suffix: rules::generate_name("", &mut rand::rng()),
        }
    }

    pub fn attributes<'b>(&'b self, api: &'b Api, context: &Context) -> AdmissionAttributes<'b> {
        let (resource, subresource) = match &self.alias {
            Some(alias) => (alias.clone(), ""),
            None => (
                self.target.served.info.group_version_resource(),
                &*self.target.subresource,
            ),
        };
        AdmissionAttributes {
            user: context.user.clone(),
            operation: self.operation,
            kind: self.kind.clone(),
            resource,
            subresource,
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

    /// Runs mutating admission.
    pub async fn mutate(&self, api: &Api, context: &mut Context, object: &mut Value) -> Result<(), Status> {
        self.try_mutate(api, context, object)
            .await
            .map_err(Stop::into_status)
    }

    /// As [`Self::mutate`], for an object that may be an abridged pod.
    pub(super) async fn try_mutate(
        &self,
        api: &Api,
        context: &mut Context,
        object: &mut Value,
    ) -> Result<(), Stop> {
        let start = Instant::now();
        let outcome = self.change(api, context, object).await;
        let rejected = matches!(outcome, Err(Stop::Refused(_)));
        let metrics = &api.metrics.admission;
        metrics.stepped(self.operation, Step::Admit, rejected, start.elapsed());
        outcome
    }

    async fn change(&self, api: &Api, context: &mut Context, object: &mut Value) -> Result<(), Stop> {
        self.check_policies(api)?;
        let early = {
            let attributes = self.attributes(api, context);
            api.admission.early_effects(&attributes, object, &*api.reader)?
        };
        incomplete::check()?;
        if !self.dry_run {
            for effect in early {
                Box::pin(effects::execute(api, effect)).await?;
            }
        }
        {
            let attributes = self.attributes(api, context);
            let mut run_plugins = || api.admission.mutate(&attributes, object, &*api.reader);
            match retry_if_stale(api, &mut run_plugins).await {
                Err(refusal) if refusal.message.ends_with(NO_DEFAULT_ACCOUNT) => {
                    Box::pin(wait_for_default_account(api, &self.target.namespace)).await;
                    run_plugins()?;
                }
                outcome => outcome?,
            }
        }
        // Webhooks can be shown the whole spec only while the abridged one is unchanged.
        unchanged_spec::check(context, self.target, object, self.old)?;
        admission::mutate(api, context, self, object).await?;
        unchanged_spec::check(context, self.target, object, self.old)
    }

    /// Runs validating admission and charges quota.
    pub async fn validate(&self, api: &Api, context: &mut Context, object: &Value) -> Result<(), Status> {
        let start = Instant::now();
        let outcome = self.judge(api, context, object).await;
        let (metrics, rejected) = (&api.metrics.admission, outcome.is_err());
        metrics.stepped(self.operation, Step::Validate, rejected, start.elapsed());
        outcome
    }

    /// The permissions for device claims that the write lacks. They precede an invalid object's errors.
    pub(super) fn claim_refusals(&self, api: &Api, context: &Context, object: &Value) -> FieldErrors {
        if context.info.group != resource_claims::GROUP {
            return FieldErrors::default();
        }
        let (attributes, request) = (self.attributes(api, context), request::attributes(context));
        resource_claims::refusals(&attributes, &request, object, &*api.reader)
    }

    async fn judge(&self, api: &Api, context: &mut Context, object: &Value) -> Result<(), Status> {
        if self.operation != Operation::Delete {
            let mut request = request::attributes(context);
            retry_if_stale(api, || {
                escalation::check(&api.auth.rbac, &*api.auth.authorizer, &request, object, self.old)
            })
            .await?;
            request.name.clone_from(&self.target.name);
            if request.group == REGISTRATION
                && let Some(warning) = admission::check_reserved_name(&self.attributes(api, context), object)?
            {
                context.warn(warning);
            }
            if request.group == pod_certificates::GROUP {
                pod_certificates::authorize(&self.attributes(api, context), object)?;
            }
            if request.group == resource_claims::GROUP {
                let attributes = self.attributes(api, context);
                retry_if_stale(api, || {
                    resource_claims::authorize(&attributes, &request, object, &*api.reader)
                })
                .await?;
            }
        }
        if context.audit.is_some() {
            for (key, value) in
                api.admission
                    .audit_annotations(&self.attributes(api, context), object, &*api.reader)
            {
                context.annotate(key, value);
            }
        }
        let warnings = {
            let attributes = self.attributes(api, context);
            let mut findings = Vec::new();
            let run_plugins = || {
                api.admission
                    .validate_with_findings(&attributes, object, &*api.reader, &mut findings)
            };
            let outcome = retry_if_stale(api, run_plugins).await;
            api.metrics.admission.found(&attributes, &findings);
            outcome?
        };
        for warning in warnings {
            context.warn(warning);
        }
        admission::validate(api, context, self, object).await?;
        refuse_stopped_expressions()?;
        let attributes = self.attributes(api, context);
        let effects = api.admission.charge(&attributes, object, &*api.reader)?;
        incomplete::check()?;
        if self.dry_run || effects.is_empty() {
            return Ok(());
        }
        Box::pin(api.batches.commit(api, &self.target.namespace, |reader| {
            api.admission.charge(&attributes, object, reader)
        }))
        .await
    }

    /// Fails closed while an object that could deny this write is unreadable.
    fn check_policies(&self, api: &Api) -> Result<(), Status> {
        POLICIES
            .iter()
            .try_for_each(|resource| api.reader.check(resource, Some(&self.target.namespace)))
    }
}

/// Runs the plugins again after a refusal if the cache was behind the store: the namespace, service account, class or
/// role that they missed may just have been created through another server.
async fn retry_if_stale<T>(
    api: &Api,
    mut run_plugins: impl FnMut() -> Result<T, Status>,
) -> Result<T, Status> {
    let revision = api.progress.revision();
    let refusal = match run_plugins() {
        Err(status) if matches!(status.code, 403 | 404 | 500) => status,
        outcome => return outcome,
    };
    api.progress.wait_current().await?;
    if api.progress.revision() == revision {
        Err(refusal)
    } else {
        run_plugins()
    }
}

/// The controller manager creates this account just after its namespace, and so often after the first pod arrives.
async fn wait_for_default_account(api: &Api, namespace: &str) {
    const ACCOUNTS: GroupResource = GroupResource::new("", "serviceaccounts");
    let mut changes = Changes::new(api, vec![ACCOUNTS], Some(namespace));
    let appears = async {
        while api.reader.get(&ACCOUNTS, Some(namespace), "default").is_none() {
            changes.wait().await;
        }
    };
    // After the timeout, admission refuses the pod again.
    _ = tokio::time::timeout(DEFAULT_ACCOUNT_WAIT, appears).await;
}

/// Once the request's expressions have stopped, every policy and webhook that ignores failures is skipped. A client could cause
/// that with a costly object, or by leaving, so the write must not go on.
fn refuse_stopped_expressions() -> Result<(), Status> {
    Work::current().check().map_err(|stop| {
        let message = format!("the request cannot be admitted: {stop}");
        Status::new(403, "Forbidden", message, Value::Null)
    })
}
