//! Runs mutating policies and webhooks, including reinvocation.

use std::sync::Arc;

use keelson_admission::dynamic::Seen;
use keelson_admission::dynamic::policy::{self, Policy};
use keelson_admission::dynamic::reinvocation::Reinvocation;
use keelson_admission::dynamic::webhook::{Answer, Webhook};
use keelson_admission::plugins::{MUTATING_POLICY, MUTATING_WEBHOOK};
use keelson_machinery::{Status, Value};

use super::annotations::Invocation;
use super::versions::Shown;
use super::{authorizer, options, question};
use crate::handlers::Api;
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::unchanged_spec::{self, Stop};
use crate::metrics::Step;
use crate::registry::aside;
use crate::request::context::Context;

/// The configuration at the start of the request.
struct Configured {
    policies: Arc<Vec<Policy>>,
    webhooks: Arc<Vec<Webhook>>,
}

/// Changes the object as policies and webhooks say. Where any did, the plugins of the chain are asked once more, and so
/// are those policies and webhooks that want to be.
///
/// # Errors
/// One refuses, or failed and must not.
pub(crate) async fn mutate(
    api: &Api,
    context: &mut Context,
    write: &Write<'_>,
    object: &mut Value,
) -> Result<(), Stop> {
    let (reader, chain) = (&*api.reader, &api.admission);
    let mut attributes = write.attributes(api, context);
    let [policies, webhooks] = api.configured.for_request(&attributes);
    let configured = Configured {
        policies: policies
            .filter(|_| chain.runs(MUTATING_POLICY))
            .map_or_else(Arc::default, |all| all.mutating_policies(reader)),
        webhooks: webhooks
            .filter(|_| chain.runs(MUTATING_WEBHOOK))
            .map_or_else(Arc::default, |all| all.mutating_webhooks(reader)),
    };
    if configured.policies.is_empty() && configured.webhooks.is_empty() {
        return Ok(());
    }
    let options = options(context, &attributes);
    attributes.options = &options;
    let versions = Shown::of(api, context, &write.target.served, &attributes);
    let seen = Seen {
        attributes: &attributes,
        versions: &versions,
    };
    let (mut policies, mut webhooks) = (Reinvocation::default(), Reinvocation::default());
    for number in 0..2 {
        if number > 0 {
            chain.mutate(&write.attributes(api, context), object, reader)?;
            policies.start_again(object);
        }
        let state = (&mut policies, &mut webhooks);
        let round = round(
            api,
            context,
            (&seen, &versions),
            &configured,
            object,
            state,
            number,
        );
        if !Box::pin(round).await? {
            break;
        }
    }
    Ok(())
}

/// Returns whether the object changed.
async fn round(
    api: &Api,
    context: &mut Context,
    (seen, versions): (&Seen<'_>, &Shown),
    configured: &Configured,
    object: &mut Value,
    (policies, webhooks): (&mut Reinvocation, &mut Reinvocation),
    round: usize,
) -> Result<bool, Stop> {
    let mut changed = false;
    let (own, reader) = (&configured.policies, &*api.reader);
    if policy::concern(own, seen, object, reader) {
        let authorizer = authorizer::of(api, context);
        let rounds = policies.clone();
        let mutated = loop {
            let outcome = aside(|| policy::mutate(own, seen, object.clone(), reader, &authorizer, policies));
            if !versions.complete(api).await? {
                break outcome?;
            }
            policies.clone_from(&rounds);
        };
        *object = mutated.object;
        changed = mutated.changed;
    }
    policies.end_round(object);
    if round > 0 {
        // After the policies, because their changes outdate the webhooks too.
        webhooks.start_again(object);
    }
    for (index, webhook) in configured.webhooks.iter().enumerate() {
        let invocation = Invocation {
            webhook,
            round,
            index,
        };
        changed |= ask(api, context, (seen, versions), &invocation, object, webhooks).await?;
    }
    webhooks.end_round(object);
    Ok(changed)
}

/// Calls a webhook if it matches, and applies its patch. Returns whether the object changed.
async fn ask(
    api: &Api,
    context: &mut Context,
    (seen, versions): (&Seen<'_>, &Shown),
    invocation: &Invocation<'_>,
    object: &mut Value,
    rounds: &mut Reinvocation,
) -> Result<bool, Stop> {
    let webhook = invocation.webhook;
    if !rounds.takes(&webhook.key) {
        return Ok(false);
    }
    let Some(question) = question(api, context, (seen, versions), webhook, object).await? else {
        return Ok(false);
    };
    unchanged_spec::before_mutating_webhook(context, seen.attributes)?;
    let outcome: Result<bool, Status> = async {
        let answer = super::call::call(api, seen, &question, Step::Admit).await?;
        invocation.answered(context, "mutation", answer.as_ref());
        let operations = match answer {
            Some(Answer {
                refusal: Some(refusal),
                ..
            }) => return Err(refusal),
            Some(Answer {
                patch: Some(operations),
                ..
            }) => operations,
            _ => return Ok(false),
        };
        let mut patched = webhook.patched(&question.object, &operations)?;
        if let Some(warning) = restore_damaged_owners(&mut patched, &question.object) {
            context.warn(warning);
        }
        let taken = versions.taken_back(api, patched, &question.object, question.form);
        let before = std::mem::replace(object, taken.await?);
        invocation.patched(context, &operations);
        Ok(before != *object)
    }
    .await;
    invocation.mutated(context, outcome == Ok(true));
    let changed = outcome?;
    rounds.asked(webhook.key.clone(), changed, webhook.reinvoked);
    Ok(changed)
}

/// A webhook that was built with old API types may spoil managedFields. Returns the warning if it had.
fn restore_damaged_owners(patched: &mut Value, before: &Value) -> Option<String> {
    let [after, before] = [&*patched, before].map(|object| &object["metadata"]["managedFields"]);
    let entries = after.as_array().filter(|_| after != before)?;
    let why = entries
        .iter()
        .enumerate()
        .find_map(|(index, entry)| damage(index, entry))?;
    let before = before.clone();
    keelson_machinery::meta::set(patched, "managedFields", before);
    Some(format!(
        ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated \
         mutating admission controller; please fix your requests: {why}"
    ))
}

fn damage(index: usize, entry: &Value) -> Option<String> {
    let text = |field: &str| entry[field].as_str().unwrap_or_default();
    if !matches!(text("operation"), "Apply" | "Update") {
        return Some("operation must be `Apply` or `Update`".to_owned());
    }
    if text("apiVersion").is_empty() {
        return Some("apiVersion must not be empty".to_owned());
    }
    match text("fieldsType") {
        "FieldsV1" => None,
        "" => Some(format!("missing fieldsType in managed fields entry {index}")),
        other => Some(format!(
            "invalid fieldsType {other:?} in managed fields entry {index}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn warning_names_the_damage_to_managed_fields() {
        let entry = json!({"operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1"});
        let before = json!({"metadata": {"managedFields": [entry]}});
        let mut patched = before.clone();
        patched["metadata"]["managedFields"][0]["apiVersion"] = "".into();
        let warning = restore_damaged_owners(&mut patched, &before).unwrap();
        assert!(
            warning.ends_with("requests: apiVersion must not be empty"),
            "{warning}"
        );
        assert_eq!(patched, before);
    }
}
