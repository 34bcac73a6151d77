//! The `eviction` subresource: a delete that a PodDisruptionBudget may refuse.

use jiff::Timestamp;
use keelson_machinery::labels::Selector;
use keelson_machinery::{GroupResource, Status, Value, meta, time};
use serde_json::{Map, json};

use crate::{cells, set};

/// Pods on their way out that a budget remembers at most; more mean its controller is behind.
const DISRUPTED_PODS_MAX: usize = 2000;
const ALLOWED: &str = "DisruptionAllowed";
/// Upstream names it in the singular here.
const BUDGETS: GroupResource = GroupResource::new("policy", "poddisruptionbudget");

/// What an eviction does.
#[derive(Debug, PartialEq)]
pub enum Decision {
    /// Delete the pod; no budget is asked.
    Delete,
    /// Write this budget first (bound to its resourceVersion), then delete the pod.
    Spend(Value),
}

/// Decides over a pod and the budgets of its namespace.
///
/// Refused with 429 where a budget allows no more, with 500 where several budgets select the pod.
pub fn decide(pod: &Value, budgets: &[&Value], dry_run: bool, now: Timestamp) -> Result<Decision, Status> {
    if ignores_budgets(pod) {
        return Ok(Decision::Delete);
    }
    let mut matching = budgets.iter().filter(|budget| selects(budget, pod));
    let Some(budget) = matching.next() else {
        return Ok(Decision::Delete);
    };
    if matching.next().is_some() {
        let mut status = Status::internal("");
        status.message =
            "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."
                .to_owned();
        return Err(status);
    }
    // An unready pod was no part of what the budget counts as healthy.
    if !is_ready(pod) {
        let status = &budget["status"];
        let healthy = status["currentHealthy"].as_i64().unwrap_or(0);
        let desired = status["desiredHealthy"].as_i64().unwrap_or(0);
        let always = budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow";
        if always || healthy >= desired && desired > 0 {
            return Ok(Decision::Delete);
        }
    }
    spend(budget, meta::name(pod), dry_run, now).map(Decision::Spend)
}

/// The pod with the condition that tells why it goes: the `podFailurePolicy` of Jobs looks for it.
pub fn marked(pod: &Value, now: Timestamp) -> Value {
    let mut condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting", "lastProbeTime": null, "lastTransitionTime": time::format_rfc3339(now)});
    let conditions = pod["status"]["conditions"].as_array();
    let mut conditions = conditions.cloned().unwrap_or_default();
    match conditions.iter().position(|own| own["type"] == condition["type"]) {
        Some(at) => {
            if conditions[at]["status"] == "True" {
                condition["lastTransitionTime"] = conditions[at]["lastTransitionTime"].clone();
            }
            conditions[at] = condition;
        }
        None => conditions.push(condition),
    }
    let mut marked = pod.clone();
    marked["status"]["conditions"] = conditions.into();
    marked
}

/// Ended, not yet scheduled or already being deleted.
fn ignores_budgets(pod: &Value) -> bool {
    let phase = pod["status"]["phase"].as_str().unwrap_or("");
    ["Succeeded", "Failed", "Pending"].contains(&phase) || meta::deletion_timestamp(pod).is_some()
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    conditions
        .into_iter()
        .flatten()
        .any(|c| c["type"] == "Ready" && c["status"] == "True")
}

fn selects(budget: &Value, pod: &Value) -> bool {
    Selector::from_label_selector(&budget["spec"]["selector"])
        .is_ok_and(|selector| selector.matches(meta::labels(pod)))
}

fn spend(budget: &Value, pod: &str, dry_run: bool, now: Timestamp) -> Result<Value, Status> {
    let status = &budget["status"];
    let name = meta::name(budget);
    let observed = status["observedGeneration"].as_i64().unwrap_or(0);
    if observed < meta::generation(budget) {
        let message = "Cannot evict pod as it would violate the pod's disruption budget.";
        let why = format!("The disruption budget {name} is still being processed by the server.");
        return Err(refused(message, &why, 10));
    }
    let allowed = status["disruptionsAllowed"].as_i64().unwrap_or(0);
    if allowed < 0 {
        let why = "pdb disruptions allowed is negative";
        return Err(forbidden(name, why, why));
    }
    let disrupted = status["disruptedPods"].as_object().map_or(0, Map::len);
    if disrupted > DISRUPTED_PODS_MAX {
        return Err(forbidden(
            name,
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            "too many pending evictions not confirmed by PDB controller",
        ));
    }
    if allowed == 0 {
        let message = "Cannot evict pod as it would violate the pod's disruption budget.";
        return Err(refused(message, &exhausted(budget, name), 0));
    }
    let mut budget = budget.clone();
    if !dry_run {
        let status = set::object(&mut budget, "status");
        set::put(status, "disruptionsAllowed", allowed - 1);
        if allowed == 1 {
            note_exhausted(status, now);
        }
        let pods = set::object(status, "disruptedPods");
        set::put(pods, pod, time::format_rfc3339(now));
    }
    Ok(budget)
}

/// Sets the condition `DisruptionAllowed` to false, ahead of the budget's controller.
fn note_exhausted(status: &mut Value, now: Timestamp) {
    let mut condition = json!({"type": ALLOWED, "status": "False", "reason": "InsufficientPods", "message": "",
        "lastTransitionTime": time::format_rfc3339(now)});
    set::copy(&mut condition, status, "observedGeneration");
    let mut conditions = cells::list(&status["conditions"]).to_vec();
    conditions.retain(|own| own["type"] != ALLOWED);
    conditions.push(condition);
    set::put(status, "conditions", conditions);
}

fn exhausted(budget: &Value, name: &str) -> String {
    let status = &budget["status"];
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    let (healthy, desired) = (count("currentHealthy"), count("desiredHealthy"));
    let cause = cells::list(&status["conditions"])
        .iter()
        .find(|c| c["type"] == ALLOWED && c["status"] == "False" && !set::is_zero(&c["message"]))
        .map(|c| {
            (
                c["reason"].as_str().unwrap_or(""),
                c["message"].as_str().unwrap_or(""),
            )
        });
    let refusal = format!("The disruption budget {name} does not allow evicting pods currently");
    match cause {
        Some(("SyncFailed", message)) => format!("{refusal} because it failed sync: {message}"),
        _ if healthy <= desired => {
            format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently")
        }
        Some((reason, message)) => format!("{refusal} ({reason}): {message}"),
        None => refusal,
    }
}

/// The budget's status is unusable.
fn forbidden(budget: &str, why: &str, cause: &str) -> Status {
    let mut status = Status::forbidden(&BUDGETS, budget, why);
    let message = format!("The disruption budget {budget} does not allow evicting pods currently: {cause}");
    status.details["causes"] = json!([{"reason": "DisruptionBudget", "message": message}]);
    status
}

/// The cause tells clients (`kubectl drain`) that trying again later is right.
fn refused(message: &str, why: &str, retry_after_s: u32) -> Status {
    let mut status = Status::too_many_requests(message, retry_after_s);
    let mut details = json!({"causes": [{"reason": "DisruptionBudget", "message": why}]});
    if retry_after_s > 0 {
        details["retryAfterSeconds"] = retry_after_s.into();
    }
    status.details = details;
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> Value {
        json!({"metadata": {"name": "p", "labels": {"app": "web"}}, "status": {"phase": "Running",
            "conditions": [{"type": "Ready", "status": "True"}]}})
    }

    fn budget(allowed: i64) -> Value {
        json!({"metadata": {"name": "b", "generation": 1}, "spec": {"selector": {"matchLabels": {"app": "web"}}},
            "status": {"observedGeneration": 1, "disruptionsAllowed": allowed, "desiredHealthy": 2,
                "currentHealthy": 2}})
    }

    #[test]
    fn decisions() {
        let now = Timestamp::UNIX_EPOCH;
        assert_eq!(decide(&pod(), &[], false, now), Ok(Decision::Delete));
        let Ok(Decision::Spend(spent)) = decide(&pod(), &[&budget(1)], false, now) else {
            panic!("the budget allows one");
        };
        assert_eq!(spent["status"]["disruptionsAllowed"], 0);
        assert_eq!(spent["status"]["disruptedPods"]["p"], "1970-01-01T00:00:00Z");
        let refused = decide(&pod(), &[&budget(0)], false, now).unwrap_err();
        assert_eq!(
            (refused.code, refused.message.as_str()),
            (
                429,
                "Cannot evict pod as it would violate the pod's disruption budget."
            )
        );
        assert_eq!(
            refused.details["causes"][0]["message"],
            "The disruption budget b needs 2 healthy pods and has 2 currently"
        );
        let mut ended = pod();
        ended["status"]["phase"] = "Succeeded".into();
        assert_eq!(decide(&ended, &[&budget(0)], false, now), Ok(Decision::Delete));
    }

    #[test]
    fn an_evicted_pod_tells_why_it_goes() {
        let once = marked(&pod(), Timestamp::UNIX_EPOCH);
        let conditions = once["status"]["conditions"].as_array().unwrap();
        assert_eq!(conditions.len(), 2, "beside what it had");
        assert_eq!(conditions[1]["reason"], "EvictionByEvictionAPI");
        assert_eq!(marked(&once, Timestamp::MAX), once, "since when does not change");
    }

    #[test]
    fn last_allowed_eviction_marks_the_budget_as_exhausted() {
        let mut last = budget(1);
        last["status"]["currentHealthy"] = 3.into();
        let spent = spend(&last, "p", false, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(spent["status"]["conditions"][0]["reason"], "InsufficientPods");
        assert_eq!(
            exhausted(&spent, "b"),
            "The disruption budget b does not allow evicting pods currently"
        );
    }
}
