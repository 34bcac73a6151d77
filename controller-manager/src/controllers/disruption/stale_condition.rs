//! Resets the `DisruptionTarget` condition of a pod whose announced deletion never came.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_controller::{Action, Plan, Queue, Verb};
use serde_json::json;

use super::EVICTION_WAIT;
use crate::context::Context;
use crate::pod_cache::{CachedPod, Condition};
use crate::{pods, triggers};

pub(super) fn start(context: &Context) {
    let (pods, queue) = (context.cached_pods(), Queue::default());
    triggers::on_self_if(&pods, &queue, |pod| announcement(pod).is_some());
    context.run_each("stale_pod_disruption", &pods, queue, 1, reconcile);
}

fn announcement(pod: &CachedPod) -> Option<&Condition> {
    let condition = pods::condition(pod, "DisruptionTarget").filter(|_| pods::is_active(pod));
    condition.filter(|c| c.status == "True" && c.reason.as_deref() != Some("TerminationByKubelet"))
}

fn reconcile(pod: &CachedPod, now: Timestamp) -> Plan {
    let Some(condition) = announcement(pod) else {
        return Plan::nothing();
    };
    let since_s = condition
        .last_transition_time
        .as_ref()
        .map_or(0, |time| time.0.as_second());
    if let Ok(left_s @ 1..) = u64::try_from(since_s + EVICTION_WAIT.as_secs() as i64 - now.as_second()) {
        return Plan::after(Duration::from_secs(left_s));
    }
    let patch = json!({
        "metadata": {"resourceVersion": pod.identity.resource_version},
        "status": {"conditions": [{
            "type": "DisruptionTarget", "status": "False", "reason": null, "message": null,
            "lastTransitionTime": Time(now), "observedGeneration": pod.identity.generation,
        }]},
    });
    Plan::of(vec![
        Action::patch(Verb::StrategicPatch, pod, patch).to_subresource("status"),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn condition_is_reset_after_two_minutes() {
        let condition = json!({"type": "DisruptionTarget", "status": "True", "lastTransitionTime": at(10)});
        let pod = object(json!({"status": {"conditions": [condition]}}));
        assert_eq!(reconcile(&pod, at(100)), Plan::after(Duration::from_secs(30)));
        assert_eq!(
            reconcile(&pod, at(130)).actions[0].body["status"]["conditions"][0]["status"],
            "False"
        );
    }
}
