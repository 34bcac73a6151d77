//! Calls one admission webhook, records its metrics and applies its failure policy.

use std::time::{Duration, Instant};

use keelson_admission::dynamic::Seen;
use keelson_admission::dynamic::webhook::Answer;
use keelson_auth::user::MASTERS;
use keelson_machinery::Status;

use super::Question;
use super::waiting::Source;
use crate::handlers::Api;
use crate::limits::WEBHOOK_ANSWER_BYTES_MAX;
use crate::metrics::{Asked, Step};
use crate::outbound::webhook::{Call, Failure};

/// Asks a webhook and counts how it went. `None`: it failed, and its failure policy ignores that.
///
/// # Errors
/// The call failed or is not allowed, or too many requests are waiting for the webhook.
pub(super) async fn call(
    api: &Api,
    seen: &Seen<'_>,
    question: &Question<'_>,
    step: Step,
) -> Result<Option<Answer>, Status> {
    let webhook = question.webhook;
    // Administrators are exempt, as they are from the request limits.
    let is_counted = !seen.attributes.user.in_group(MASTERS);
    let _waiter = match is_counted {
        true => Some(api.waiting.join(
            &webhook.key,
            Source::of(&seen.attributes.user, seen.attributes.namespace),
        )?),
        false => None,
    };
    let uid = uuid::Uuid::new_v4().to_string();
    let review = webhook.review(seen, question.form, &question.object, &question.old, &uid)?;
    let start = Instant::now();
    // Rounded up, so that the request ends before a failure policy could ignore the timeout.
    let left = question.deadline.map_or(Duration::MAX, |deadline| {
        Duration::from_secs(deadline.saturating_duration_since(start).as_secs() + 1)
    });
    let call = Call {
        place: &webhook.place,
        ca_bundle: &webhook.ca_bundle,
        timeout: webhook.timeout.min(left),
        identities: Some(if step == Step::Admit {
            &api.remotes.mutating
        } else {
            &api.remotes.validating
        }),
    };
    let answer = match api.webhooks.post_bounded(call, &review).await {
        Ok(None) => Ok(webhook.beyond_limit(&format!("{WEBHOOK_ANSWER_BYTES_MAX} bytes"))),
        Ok(Some(body)) => webhook
            .answer(&body, &uid, step == Step::Admit)
            .map_err(|why| Failure::new(format!("received invalid webhook response: {why}"))),
        Err(failure) => Err(failure.within("failed to call webhook")),
    };
    api.metrics.hooks.asked(&Asked {
        name: &webhook.name,
        operation: seen.attributes.operation,
        step,
        answer: answer
            .as_ref()
            .ok()
            .map(|answer| answer.refusal.as_ref().map(|refusal| refusal.code)),
        ignored: webhook.ignores_failure,
        took: start.elapsed(),
    });
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(Failure { logged, told }) => {
            let open = webhook.ignores_failure;
            tracing::warn!(
                webhook = webhook.name,
                open,
                why = logged,
                "failed calling webhook"
            );
            if open {
                Ok(None)
            } else {
                Err(webhook.failed(&told))
            }
        }
    }
}
