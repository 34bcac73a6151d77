//! The agent's only retry loop. It obeys the holds, and shows lasting failures in the status and in a metric.

use std::rc::Rc;

use kube::runtime::watcher;

use super::duty::{Duty, Patience, Policy, Run, ShownElsewhere, jittered};
use super::state::Agent;
use crate::io::text::describe;

/// Returns when the duty is done.
pub(super) async fn run(agent: Rc<Agent>, duty: Duty) {
    supervise(&Run::new(agent, duty.policy), async |run| (duty.work)(run).await).await;
}

/// Runs a part of a duty with its own retries and row, so that its failure does not interrupt the other parts.
pub(super) async fn run_part(whole: &Run, name: &str, work: impl AsyncFn(&Run) -> anyhow::Result<()>) {
    let policy = Policy {
        name: format!("{}/{name}", whole.policy.name),
        ..whole.policy.clone()
    };
    supervise(&Run::new(whole.agent.clone(), policy), work).await;
}

async fn supervise(run: &Run, work: impl AsyncFn(&Run) -> anyhow::Result<()>) {
    let policy = &run.policy;
    run.findings.set_failures(&policy.name, 0, None);
    loop {
        if let Some(hold) = policy.hold {
            run.until_hold_is(hold, false).await;
        }
        let outcome = tokio::select! {
            biased;
            () = run.until_held(), if !policy.finishes_pass => None,
            () = run.stopped.notified() => None,
            outcome = Box::pin(work(run)) => Some(outcome),
        };
        let is_held = match outcome {
            Some(Ok(())) => return run.forget_failures(),
            Some(Err(error)) => {
                note_failure(run, &error);
                let delay = jittered(policy.retry_delay);
                tokio::time::timeout(delay, run.until_held()).await.is_ok()
            }
            None => true,
        };
        if is_held {
            run.failures.take();
            run.findings.withdraw(&policy.name);
        }
    }
}

/// A failure that repeats is logged once.
fn note_failure(run: &Run, error: &anyhow::Error) {
    let (name, text) = (&run.policy.name, describe(error));
    let (count, logged) = &mut *run.failures.borrow_mut();
    if logged.replace(text.clone()).as_ref() != Some(&text) {
        tracing::warn!(duty = name, error = text, "a duty has failed; retrying");
    }
    let patience = match api_failure(error) {
        _ if error.is::<ShownElsewhere>() => return,
        Some(ApiFailure::Outage) => return,
        // A single conflict or refusal is usual.
        Some(ApiFailure::Refusal) => run.policy.patience.max(Patience::Short),
        None => run.policy.patience,
    };
    *count = count.saturating_add(1);
    let row = (*count >= patience as u32).then(|| format!("{text}; see the log of keelson-agent"));
    run.findings.set_failures(name, *count, row);
}

enum ApiFailure {
    /// The agent cannot use the API at all. The status shows that in other rows.
    Outage,
    Refusal,
}

fn api_failure(error: &anyhow::Error) -> Option<ApiFailure> {
    let of_code = |code| match code {
        401 | 429 | 503 | 504 => ApiFailure::Outage,
        _ => ApiFailure::Refusal,
    };
    error.chain().find_map(|cause| {
        if let Some(watcher::Error::WatchError(status)) = cause.downcast_ref() {
            return Some(of_code(status.code));
        }
        cause.downcast_ref().map(|error| match error {
            kube::Error::Api(status) => of_code(status.code),
            kube::Error::HyperError(_) | kube::Error::Service(_) | kube::Error::ReadEvents(_) => {
                ApiFailure::Outage
            }
            _ => ApiFailure::Refusal,
        })
    })
}

#[cfg(test)]
mod tests;
