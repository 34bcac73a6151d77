//! `pods/eviction`: a delete that PodDisruptionBudgets may refuse.

use keelson_admission::Operation;
use keelson_kinds::eviction::{self, Decision};
use keelson_machinery::{FieldErrors, GroupResource, GroupVersionKind, ObjectReader, Path, Status, Value};
use keelson_schema::types;

use super::binding::success;
use crate::handlers::Api;
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::delete_options::{DeleteOptions, IGNORE_READ_ERRORS};
use crate::handlers::verbs::{Target, decode, delete, rules};
use crate::registry::effects;
use crate::request::context::Context;

use crate::wire::Response;

const EVICTION: GroupVersionKind = GroupVersionKind::new("policy", "v1", "Eviction");
const BUDGETS: GroupResource = GroupResource::new("policy", "poddisruptionbudgets");
/// How often a budget that changed meanwhile is read again, as upstream's retries.
const ATTEMPTS: usize = 20;

/// Evicts the pod.
pub async fn create(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let def = types::of_kind(&EVICTION).ok_or_else(Status::no_such_path)?;
    let mut posted = decode::object(context, &EVICTION, def).await?;
    rules::name(&mut posted, target)?;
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
    spend(api, context, target, options.dry_run).await?;
    let pod = Target {
        subresource: String::new(),
        ..target.clone()
    };
    delete::run(api, context, &pod, &options, true).await?;
    success(target)
}

/// Takes the eviction off the budget that covers the pod.
async fn spend(api: &Api, context: &Context, target: &Target, dry_run: bool) -> Result<(), Status> {
    for _ in 0..ATTEMPTS {
        let pod = target.served.hub.get(&target.key()).await?;
        let pod = pod.ok_or_else(|| target.not_found())?;
        pod.check()?;
        api.reader.check(&BUDGETS, Some(&target.namespace))?;
        let budgets = api.reader.list(&BUDGETS, Some(&target.namespace));
        let budgets: Vec<&Value> = budgets.iter().map(|budget| &**budget).collect();
        match eviction::decide(&pod.value(), &budgets, dry_run, context.now)? {
            Decision::Delete => return Ok(()),
            Decision::Spend(_) if dry_run => return Ok(()),
            Decision::Spend(budget) => {
                if effects::update_status(api, &BUDGETS, &budget).await? {
                    return Ok(());
                }
                api.progress.wait_current().await?;
            }
        }
    }
    Err(Status::too_many_requests(
        "Cannot evict pod as its PodDisruptionBudget keeps changing.",
        10,
    ))
}
