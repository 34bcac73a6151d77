//! The `last-change-trigger-time` annotation of Endpoints and EndpointSlices, from which kube-proxy measures how long
//! a change takes to reach the network.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use keelson_client::Key;
use keelson_controller::{Plan, Verb};
use parking_lot::Mutex;

use crate::pod_cache::CachedPod;
use crate::pods;

pub const ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// For each Service, the transition time of each pod's Ready condition at the previous sync.
#[derive(Default)]
pub struct TriggerTimes(Mutex<HashMap<Key, HashMap<String, Timestamp>>>);

impl TriggerTimes {
    /// The earliest readiness change since the previous call, or the creation time of a Service not seen before.
    pub fn next(&self, service: &Service, selected: &[Arc<CachedPod>]) -> Option<Timestamp> {
        let transition = |pod: &Arc<CachedPod>| {
            let time = pods::condition(pod, "Ready")?.last_transition_time.as_ref()?;
            Some((pod.identity.name.clone()?, time.0))
        };
        let current: HashMap<_, _> = selected.iter().filter_map(transition).collect();
        let mut all = self.0.lock();
        let trigger = match all.get(&Key::of(service)) {
            None => service.metadata.creation_timestamp.as_ref().map(|time| time.0),
            Some(previous) => {
                let changed = current
                    .iter()
                    .filter(|(name, time)| previous.get(*name) < Some(time));
                changed.map(|(_, time)| *time).min()
            }
        };
        all.insert(Key::of(service), current);
        trigger
    }

    /// Call when a Service is deleted.
    pub fn forget(&self, service: &Key) {
        self.0.lock().remove(service);
    }
}

/// Sets or removes the annotation on the objects that the plan writes anyway.
pub fn annotate(mut plan: Plan, trigger: Option<Timestamp>) -> Plan {
    for action in plan
        .actions
        .iter_mut()
        .filter(|action| action.verb != Verb::Delete)
    {
        let annotations = &mut action.body["metadata"]["annotations"];
        if let Some(time) = trigger {
            annotations[ANNOTATION] = time.to_string().into();
        } else if let Some(annotations) = annotations.as_object_mut() {
            annotations.remove(ANNOTATION);
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use keelson_controller::Action;
    use serde_json::json;

    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn reports_the_earliest_change_once() {
        let service: Service = object(json!({"metadata": {"creationTimestamp": at(5)}}));
        let pod = |name: &str, second| {
            let ready = json!({"type": "Ready", "lastTransitionTime": at(second)});
            Arc::new(object(
                json!({"metadata": {"name": name}, "status": {"conditions": [ready]}}),
            ))
        };
        let times = TriggerTimes::default();
        assert_eq!(times.next(&service, &[pod("a", 1)]), Some(at(5)));
        let pods = [pod("a", 1), pod("b", 9), pod("c", 8)];
        assert_eq!(times.next(&service, &pods), Some(at(8)));
        assert_eq!(times.next(&service, &pods), None);

        let plan = annotate(Plan::of(vec![Action::create(&service)]), Some(at(8)));
        assert_eq!(
            plan.actions[0].body["metadata"]["annotations"][ANNOTATION],
            "1970-01-01T00:00:08Z"
        );
        assert_eq!(
            annotate(plan, None).actions[0].body["metadata"]["annotations"],
            json!({})
        );
    }
}
