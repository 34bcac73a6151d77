//! Volume expander: reports that a claim which has outgrown its volume waits for an external resizer.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::Key;
use keelson_controller::{Note, Plan, Queue};
use keelson_rules::{resources, volumes};

use super::persistentvolume_binder::are_bound;
use crate::context::Context;
use crate::triggers;

/// Starts the controller.
pub fn start(context: &Context) {
    let (claims, queue) = (context.informer::<PersistentVolumeClaim>(), Queue::default());
    let all = context.informer::<PersistentVolume>();
    triggers::on_change(&claims, &queue, |event| {
        let (before, after) = triggers::before_and_after(event);
        let grown = after.filter(|new| before.is_none_or(|old| has_grown(old, new)));
        grown.map(|claim| Key::of(claim.as_ref()))
    });
    context.run_each("volume_expand", &claims, queue, 1, move |claim, _| {
        let volume = claim
            .spec
            .as_ref()
            .and_then(|spec| all.get("", spec.volume_name.as_ref()?));
        volume
            .filter(|volume| are_bound(volume, claim))
            .map_or_else(Plan::nothing, |volume| reconcile(claim, &volume))
    });
}

/// The capacity also grows when a claim is bound, and a reserved volume can be smaller than the request.
fn has_grown(old: &PersistentVolumeClaim, new: &PersistentVolumeClaim) -> bool {
    let capacity = |claim: &PersistentVolumeClaim| {
        resources::list_from_typed(claim.status.as_ref()?.capacity.as_ref()).remove("storage")
    };
    volumes::requested(old) < volumes::requested(new) || capacity(old) < capacity(new)
}

fn reconcile(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    if volume.spec.as_ref().and_then(volumes::capacity) < Some(volumes::requested(claim)) {
        plan.note(Note::normal(
            claim,
            "ExternalExpanding",
            "waiting for an external controller to expand this PVC",
        ));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn claim_is_checked_when_it_is_bound() {
        let bound = object(json!({"status": {"capacity": {"storage": "1Gi"}}}));
        assert!(has_grown(&PersistentVolumeClaim::default(), &bound));
        assert!(!has_grown(&bound, &bound));
    }

    #[test]
    fn only_a_larger_request_is_reported() {
        let volume = object(json!({"spec": {"capacity": {"storage": "1Gi"}}}));
        for (size, events) in [("1Gi", 0), ("2Gi", 1)] {
            let claim = object(json!({"spec": {"resources": {"requests": {"storage": size}}}}));
            assert_eq!(reconcile(&claim, &volume).report.notes.len(), events);
        }
    }
}
