//! Evaluates `podFailurePolicy`, `successPolicy` and `podReplacementPolicy`.

use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyRule};
use keelson_client::Key;

use super::indexes::Indexes;
use crate::pod_cache::CachedPod;
use crate::pods;

/// What a pod's failure means for its Job.
#[derive(Debug, PartialEq)]
pub(super) enum OnFailure {
    Count,
    Ignore,
    FailIndex,
    /// With the message of the Job's condition.
    FailJob(String),
}

/// Whether a terminating pod is replaced only once it has reached a terminal phase.
pub(super) fn waits_for_termination(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Whether the pod counts as failed.
pub(super) fn is_failed(spec: &JobSpec, pod: &CachedPod) -> bool {
    pods::phase(pod) == "Failed" || (pods::is_terminating(pod) && !waits_for_termination(spec))
}

/// The action of the first rule that matches a failed pod.
pub(super) fn on_failure(spec: &JobSpec, pod: &CachedPod) -> OnFailure {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    let matched = rules.enumerate().find_map(|(position, rule)| {
        let cause = matching_exit_code(rule, pod).or_else(|| matching_condition(rule, pod))?;
        match rule.action.as_str() {
            "Count" => Some(OnFailure::Count),
            "Ignore" => Some(OnFailure::Ignore),
            "FailIndex" => Some(OnFailure::FailIndex),
            "FailJob" => Some(OnFailure::FailJob(format!(
                "{cause} matching FailJob rule at index {position}"
            ))),
            _ => None,
        }
    });
    matched.unwrap_or(OnFailure::Count)
}

fn matching_exit_code(rule: &PodFailurePolicyRule, pod: &CachedPod) -> Option<String> {
    let wanted = rule.on_exit_codes.as_ref()?;
    pods::container_statuses(pod).find_map(|container| {
        let (name, code) = (&container.name, container.exit_code?);
        let matches = code != 0
            && wanted.container_name.as_ref().is_none_or(|only| only == name)
            && wanted.values.contains(&code) == (wanted.operator == "In");
        matches.then(|| {
            format!(
                "Container {name} for pod {} failed with exit code {code}",
                Key::of(pod)
            )
        })
    })
}

fn matching_condition(rule: &PodFailurePolicyRule, pod: &CachedPod) -> Option<String> {
    let pattern = rule.on_pod_conditions.iter().flatten().find(|pattern| {
        let wanted = pattern.status.as_deref().unwrap_or("True");
        pods::condition(pod, &pattern.type_).is_some_and(|condition| condition.status == wanted)
    })?;
    Some(format!("Pod {} has condition {}", Key::of(pod), pattern.type_))
}

/// The position of the first success rule that the completed indexes satisfy.
pub(super) fn matching_success_rule(spec: &JobSpec, completed: &Indexes) -> Option<usize> {
    spec.success_policy.as_ref()?.rules.iter().position(|rule| {
        let (reached, needed) = match rule.succeeded_indexes.as_deref() {
            Some(text) => {
                let listed = Indexes::parse(Some(text), spec.completions.unwrap_or(0));
                (
                    listed.count_common(completed),
                    rule.succeeded_count.or(Some(listed.count())),
                )
            }
            None => (completed.count(), rule.succeeded_count),
        };
        reached > 0 && needed.is_some_and(|needed| reached >= needed)
    })
}
