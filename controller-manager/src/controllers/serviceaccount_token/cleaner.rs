//! Legacy token cleaner: invalidates auto-generated token Secrets that have been unused for the clean-up period, and
//! deletes them one period later. Secrets created by hand, which their account does not list, are never touched.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, ServiceAccount};
use keelson_controller::{Action, Plan, Queue, Verb};
use kube::Api;
use kube::runtime::watcher;
use serde_json::{Value, json};

use super::{account_key, belongs_to, token_secrets};
use crate::clock::Now;
use crate::context::Context;
use crate::triggers;
use crate::unchanged::Unchanged;

const NAME: &str = "legacy-serviceaccount-token-cleaner-controller";
/// The ConfigMap in which the API server records since when it tracks the use of tokens.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long a Secret must have been seen unchanged, whatever its dates say.
const UNCHANGED_MIN: Duration = Duration::from_secs(60 * 60);

/// Starts the controller.
pub fn start(context: &Context) {
    let (secrets, queue) = (token_secrets(context), Queue::default());
    let (accounts, pods) = (context.informer::<ServiceAccount>(), context.cached_pods());
    let selected = watcher::Config::default().fields(&format!("metadata.name={TRACKING}"));
    let tracking =
        context.filtered::<ConfigMap>(Api::namespaced(context.watch_client(), "kube-system"), selected);
    // Daily, and not on each change: an administrator who removes the label needs time to use the token.
    triggers::on_change(&secrets, &queue, |event| match event {
        keelson_client::Event::Added(secret) => Some(keelson_client::Key::of(secret.as_ref())),
        _ => None,
    });
    let period = context.config.legacy_token_clean_up_period;
    let unchanged = Unchanged::follow(&secrets);
    context.run_each(NAME, &secrets, queue, 1, move |secret, now| {
        let (key, name) = (account_key(secret), secret.metadata.name.as_deref());
        let account = accounts
            .get_key(&key)
            .filter(|account| belongs_to(secret, account));
        let is_generated = account.is_some_and(|account| {
            account
                .secrets
                .iter()
                .flatten()
                .any(|listed| listed.name.as_deref() == name)
        });
        let tracked_since = tracking
            .get("kube-system", TRACKING)
            .and_then(|map| map.data.as_ref()?.get("since")?.parse().ok());
        let action = tracked_since
            .filter(|_| is_generated && secret.metadata.deletion_timestamp.is_none())
            .and_then(|since| next_step(secret, since, period, now));
        let is_mounted = || {
            pods.list_namespace(&key.namespace)
                .iter()
                .any(|pod| mentions(&json!(pod.to_pod().spec), name))
        };
        let plan = Plan {
            actions: action.into_iter().filter(|_| !is_mounted()).collect(),
            ..Plan::after(DAY)
        };
        unchanged.delay(secret, UNCHANGED_MIN, plan, Now::monotonic())
    });
}

/// Whether any string in a pod spec is the Secret's name. This errs towards keeping the Secret.
fn mentions(spec: &Value, name: Option<&str>) -> bool {
    match spec {
        Value::Array(items) => items.iter().any(|item| mentions(item, name)),
        Value::Object(fields) => fields.values().any(|field| mentions(field, name)),
        other => other.as_str() == name,
    }
}

fn next_step(secret: &Secret, tracked_since: Date, period: Duration, now: Timestamp) -> Option<Action> {
    let date = |time: Timestamp| time.to_zoned(TimeZone::UTC).date();
    let cutoff = date(now.checked_sub(period).ok()?);
    let meta = &secret.metadata;
    let label = |name: &str| meta.labels.as_ref()?.get(name);
    let last_used = label(LAST_USED).map_or(Ok(Date::MIN), |text| text.parse()).ok()?;
    if date(meta.creation_timestamp.as_ref()?.0)
        .max(tracked_since)
        .max(last_used)
        >= cutoff
    {
        return None;
    }
    match label(INVALID_SINCE).and_then(|text| text.parse::<Date>().ok()) {
        Some(since) => {
            (since < cutoff).then(|| Action::delete(secret).at_version(meta.resource_version.as_deref()))
        }
        None => Some(Action::patch(
            Verb::MergePatch,
            secret,
            json!({"metadata": {"resourceVersion": meta.resource_version,
                "labels": {INVALID_SINCE: date(now).to_string()}}}),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn unused_token_is_invalidated_then_deleted() {
        let (old, recent) = ("2020-01-01", "2026-01-01");
        for (labels, tracked_since, expected) in [
            (json!({}), recent, None),
            (json!({LAST_USED: recent}), old, None),
            (json!({LAST_USED: old}), old, Some(Verb::MergePatch)),
            (json!({INVALID_SINCE: recent}), old, None),
            (json!({INVALID_SINCE: old}), old, Some(Verb::Delete)),
        ] {
            let secret = object(json!({"metadata": {"creationTimestamp": at(0), "labels": labels}}));
            let action = next_step(
                &secret,
                tracked_since.parse().unwrap(),
                DAY * 365,
                "2026-06-01T00:00:00Z".parse().unwrap(),
            );
            assert_eq!(action.map(|action| action.verb), expected, "{labels}");
        }
    }
}
