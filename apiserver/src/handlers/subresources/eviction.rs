//! `pods/eviction`: a delete that PodDisruptionBudgets may refuse.

use keelson_admission::Operation;
use keelson_kinds::eviction::{self, Decision};
use keelson_machinery::{
    FieldErrors, GroupResource, GroupVersionKind, ObjectReader, Path, Status, Value, meta,
};
use keelson_schema::types;

use super::binding::{check_pod_name, success};
use crate::handlers::Api;
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::delete_options::{DeleteOptions, IGNORE_READ_ERRORS};
use crate::handlers::verbs::{Target, decode, delete, rules};
use crate::registry::effects;
use crate::request::context::Context;

use crate::wire::Response;

const EVICTION: GroupVersionKind = GroupVersionKind::new("policy", "v1", "Eviction");
const BUDGETS: GroupResource = GroupResource::new("policy", "poddisruptionbudgets");
/// How often a budget or pod that changed meanwhile is read again, as upstream's retries.
const ATTEMPTS: usize = 20;

/// Evicts the pod.
pub async fn create(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let def = types::of_kind(&EVICTION).ok_or_else(Status::no_such_path)?;
    let mut posted = decode::object_of_versions(context, &EVICTION, def, Some("policy/v1beta1")).await?;
    check_pod_name(&posted, target, &EVICTION)?;
    rules::place(&mut posted, target)?;
    let mut options = DeleteOptions::parse(posted["deleteOptions"].clone())?;
    if options.ignores_read_errors() {
        let why = "can not be set for pod eviction, try after removing the option";
        let mut errors = FieldErrors::default();
        errors.invalid(&Path::new("deleteOptions").child(IGNORE_READ_ERRORS), true, why);
        return Err(Status::invalid(&EVICTION.group_kind(), &target.name, &errors));
    }
    options.dry_run |= context.dry_run()?;
    let mut write = Write::new(target, Operation::Create, None, options.dry_run);
    write.kind = EVICTION;
    write.mutate(api, context, &mut posted).await?;
    write.validate(api, context, &posted).await?;
    api.progress.wait_current().await?;
    evict(api, context, target, &options).await?;
    success(target)
}

/// Takes the eviction off the budget that covers the pod, and deletes the pod.
async fn evict(
    api: &Api,
    context: &mut Context,
    target: &Target,
    options: &DeleteOptions,
) -> Result<(), Status> {
    let whole = Target {
        subresource: String::new(),
        ..target.clone()
    };
    for _ in 0..ATTEMPTS {
        let pod = target.served.hub.get(&target.key()).await?;
        let pod = pod.ok_or_else(|| target.not_found())?;
        pod.check()?;
        api.reader.check(&BUDGETS, Some(&target.namespace))?;
        let budgets = api.reader.list(&BUDGETS, Some(&target.namespace));
        let budgets: Vec<&Value> = budgets.iter().map(|budget| &**budget).collect();
        let decision = eviction::decide(&pod.value(), &budgets, options.dry_run, context.now)?;
        let (may_delete, pinned) = match decision {
            Decision::Delete => (true, pinned_to(&pod.value(), options)),
            Decision::Spend(_) if options.dry_run => (true, None),
            Decision::Spend(budget) => (effects::update_status(api, &BUDGETS, &budget).await?, None),
        };
        if may_delete {
            match delete::run(api, context, &whole, pinned.as_ref().unwrap_or(options), true).await {
                Err(status) if status.code == 409 && pinned.is_some() => {}
                outcome => return outcome.map(drop),
            }
        }
        api.progress.wait_current().await?;
    }
    Err(Status::too_many_requests(
        "Cannot evict pod as its PodDisruptionBudget keeps changing.",
        10,
    ))
}

/// Options that delete only this version of the pod: a later one may be ready, and so count for a budget. `None` if the
/// client's own preconditions decide.
fn pinned_to(pod: &Value, options: &DeleteOptions) -> Option<DeleteOptions> {
    let is_meant = options.uid.as_deref().is_none_or(|uid| uid == meta::uid(pod));
    (is_meant && options.resource_version.is_none()).then(|| DeleteOptions {
        resource_version: Some(meta::resource_version(pod).to_owned()),
        ..options.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn free_eviction_deletes_only_the_version_that_was_judged() {
        let pod = json!({"metadata": {"uid": "u", "resourceVersion": "7"}});
        let version = |preconditions: Value| {
            let options = DeleteOptions::parse(json!({"preconditions": preconditions})).unwrap();
            pinned_to(&pod, &options).and_then(|pinned| pinned.resource_version)
        };
        assert_eq!(version(json!({"uid": "u"})).as_deref(), Some("7"));
        assert_eq!(version(json!({"uid": "another"})), None);
        assert_eq!(version(json!({"resourceVersion": "6"})), None);
    }
}
