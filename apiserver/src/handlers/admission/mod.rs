//! Runs admission webhooks and policies between the stages of the admission chain.
//!
//! Mutating policies and webhooks run in sequence, and once more if the object changed. After object validation,
//! validating policies run, then all validating webhooks concurrently.

mod annotations;
mod authorizer;
mod call;
mod configured;
mod image_policy;
mod manifests;
mod mutate;
mod parameters;
pub mod setup;
mod validate;
mod versions;
mod waiting;

use keelson_admission::dynamic::Seen;
use keelson_admission::dynamic::inputs::Inputs;
use keelson_admission::dynamic::webhook::Webhook;
use keelson_admission::{AdmissionAttributes, Operation};
use keelson_machinery::{Status, Value};
use serde_json::json;

use crate::handlers::Api;
use crate::registry::aside;
use crate::request::context::Context;

use versions::Shown;

pub use configured::Configured;
pub(crate) use manifests::check_reserved_name;
pub(crate) use mutate::mutate;
pub use validate::validate;
pub use waiting::Waiting;

/// A pending webhook call and the objects to send.
struct Question<'a> {
    webhook: &'a Webhook,
    form: usize,
    object: Value,
    old: Value,
    /// Of the request.
    deadline: Option<std::time::Instant>,
}

/// Whether the webhook matches the request.
///
/// # Errors
/// Matching failed, and the failure cannot be ignored.
async fn question<'a>(
    api: &Api,
    context: &Context,
    (seen, versions): (&Seen<'_>, &Shown),
    webhook: &'a Webhook,
    object: &Value,
) -> Result<Option<Question<'a>>, Status> {
    loop {
        let question = question_at_hand(api, context, seen, webhook, object);
        if !versions.complete(api).await? {
            return question;
        }
    }
}

fn question_at_hand<'a>(
    api: &Api,
    context: &Context,
    seen: &Seen<'_>,
    webhook: &'a Webhook,
    object: &Value,
) -> Result<Option<Question<'a>>, Status> {
    let Some(form) = webhook.matching.matches_by_rule(seen, object, &*api.reader)? else {
        return Ok(None);
    };
    let shown = |object: &Value| match object {
        Value::Null => Value::Null,
        object => seen.versions.shown(object, form),
    };
    let question = Question {
        webhook,
        form,
        object: shown(object),
        old: seen.attributes.old.map_or(Value::Null, shown),
        deadline: context.deadline,
    };
    if webhook.conditions.is_empty() {
        return Ok(Some(question));
    }
    let authorizer = authorizer::of(api, context);
    let (object_shown, old) = (&question.object, &question.old);
    let inputs = Inputs::new(seen, form, object_shown, old, &*api.reader, &authorizer);
    match aside(|| webhook.conditions.hold(&inputs)) {
        Ok(holds) => Ok(holds.then_some(question)),
        Err(_) if webhook.ignores_failure => Ok(None),
        Err(why) => Err(seen.attributes.forbidden(object, &why)),
    }
}

/// The options of the write as an object; those of a delete came as one.
fn options(context: &Context, a: &AdmissionAttributes<'_>) -> Value {
    let kind = match a.operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
        Operation::Connect => return Value::Null,
    };
    let mut options = a.options.clone();
    if !options.is_object() {
        options = json!({});
    }
    options["kind"] = kind.into();
    options["apiVersion"] = "meta.k8s.io/v1".into();
    if a.operation == Operation::Delete {
        return options;
    }
    for name in ["fieldManager", "fieldValidation"] {
        if let Some(value) = context.query.get(name).filter(|value| !value.is_empty()) {
            options[name] = value.into();
        }
    }
    if a.dry_run {
        options["dryRun"] = json!(["All"]);
    }
    options
}
