//! Runs the image policy, validating policies and validating webhooks.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use keelson_admission::dynamic::Seen;
use keelson_admission::dynamic::policy;
use keelson_admission::dynamic::webhook::Answer;
use keelson_admission::plugins::{VALIDATING_POLICY, VALIDATING_WEBHOOK};
use keelson_machinery::{Status, Value};

use super::annotations::Invocation;
use super::versions::Shown;
use super::{Question, authorizer, options, question};
use crate::handlers::Api;
use crate::handlers::verbs::admit::Write;
use crate::limits::WEBHOOKS_AT_ONCE;
use crate::metrics::Step;
use crate::registry::aside;
use crate::request::context::Context;

/// Lets policies and webhooks look at the object as it will be stored; null for deletes.
///
/// # Errors
/// One refuses, or failed and must not.
pub async fn validate(
    api: &Api,
    context: &mut Context,
    write: &Write<'_>,
    object: &Value,
) -> Result<(), Status> {
    if let Some(images) = &api.remotes.image_policy {
        let attributes = write.attributes(api, context);
        Box::pin(images.admit(context, &attributes, object)).await?;
    }
    let (reader, chain) = (&*api.reader, &api.admission);
    let mut attributes = write.attributes(api, context);
    let [policies, webhooks] = api.configured.for_request(&attributes);
    let policies = policies.map_or_else(Default::default, |all| all.validating_policies(reader));
    let webhooks = webhooks.map_or_else(Default::default, |all| all.validating_webhooks(reader));
    let (has_policies, has_webhooks) = (
        chain.runs(VALIDATING_POLICY) && !policies.is_empty(),
        chain.runs(VALIDATING_WEBHOOK) && !webhooks.is_empty(),
    );
    if !has_policies && !has_webhooks {
        return Ok(());
    }
    let options = options(context, &attributes);
    attributes.options = &options;
    let versions = Shown::of(api, context, &write.target.served, &attributes);
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    if has_policies && policy::concern(&policies, &seen, object, reader) {
        let authorizer = authorizer::of(api, context);
        let verdict = loop {
            let verdict = aside(|| policy::validate(&policies, &seen, object, reader, &authorizer));
            if !Box::pin(versions.complete(api)).await? {
                break verdict;
            }
        };
        for (key, value) in verdict.audit_annotations() {
            context.annotate(key, value);
        }
        for check in verdict.checks {
            api.metrics.hooks.checked(check);
        }
        for warning in verdict.warnings {
            context.warn(warning);
        }
        if let Some(refusal) = verdict.refusal {
            return Err(refusal);
        }
    }
    if !has_webhooks {
        return Ok(());
    }
    let mut questions = Vec::new();
    for webhook in webhooks.iter() {
        questions.extend(Box::pin(question(api, context, (&seen, &versions), webhook, object)).await?);
    }
    call_webhooks(api, context, &seen, &questions).await
}

/// Calls the webhooks concurrently, and reports their results in configuration order.
async fn call_webhooks(
    api: &Api,
    context: &mut Context,
    seen: &Seen<'_>,
    questions: &[Question<'_>],
) -> Result<(), Status> {
    let mut asked: Vec<BoxFuture<'_, Result<Option<Answer>, Status>>> = Vec::new();
    for question in questions {
        asked.push(super::call::call(api, seen, question, Step::Validate).boxed());
    }
    let answers: Vec<_> = futures::stream::iter(asked)
        .buffered(WEBHOOKS_AT_ONCE)
        .collect()
        .await;
    let mut refusal = None;
    for (index, answer) in answers.into_iter().enumerate() {
        match answer {
            Ok(answer) => {
                let invocation = Invocation {
                    webhook: questions[index].webhook,
                    round: 0,
                    index,
                };
                invocation.answered(context, "validating", answer.as_ref());
                refusal = refusal.or(answer.and_then(|answer| answer.refusal));
            }
            Err(failure) => refusal = refusal.or(Some(failure)),
        }
    }
    refusal.map_or(Ok(()), Err)
}
