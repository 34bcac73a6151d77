//! Plans the expansion of a volume whose claim requests more.
//!
//! Each step is one write, so any controller can continue: the claim's status gets the allocated size and the condition
//! `Resizing`; the volume gets the size as an annotation; after the agent's confirmation it becomes the volume's
//! capacity, and then the claim's. Kubelets can write a claim's status, so no size is ever taken from there.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition, PersistentVolumeClaimStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_controller::{Action, Note, Verb};
use keelson_machinery::quantity::Quantity;
use keelson_rules::volumes;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::volume::{self, EXPAND_TO};

const RESIZING: &str = "Resizing";

/// The next write for a claim and the volume that it names.
pub(crate) fn next_write(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    now: Timestamp,
) -> Option<Action> {
    let status = claim.status.as_ref()?;
    let is_bound = status.phase.as_deref() == Some("Bound")
        && volume::phase(volume) == "Bound"
        && volumes::names(volume, claim);
    // A begun expansion is completed even if the request has changed, because the quota may be raised already.
    if !is_bound || volume::node(volume).is_none() || volume::expansion(volume).is_some() {
        return None;
    }
    let (wanted, size) = (
        volumes::requested(claim),
        volumes::capacity(volume.spec.as_ref()?)?,
    );
    let is_resizing = status
        .conditions
        .iter()
        .flatten()
        .any(|one| one.type_ == RESIZING);
    let mut conditions = other_conditions(status);
    if size >= wanted {
        let is_reported = !is_resizing && storage(status.capacity.as_ref()) >= Some(wanted);
        let size = json!({"storage": size.to_string()});
        let done = json!({"capacity": size, "allocatedResources": size, "conditions": conditions});
        let note = Note::normal(claim, "VolumeResizeSuccessful", "Resize volume succeeded");
        return (!is_reported).then(|| patch_status(claim, &done).on_success(note));
    }
    // Resource quotas count the allocated size, so lowering the request afterwards does not evade them.
    if !is_resizing || storage(status.allocated_resources.as_ref()) != Some(wanted) {
        conditions.push(PersistentVolumeClaimCondition {
            type_: RESIZING.to_owned(),
            status: "True".to_owned(),
            last_transition_time: Some(Time(now)),
            ..PersistentVolumeClaimCondition::default()
        });
        let begun = json!({"allocatedResources": {"storage": wanted.to_string()}, "conditions": conditions});
        return Some(patch_status(claim, &begun));
    }
    let metadata = json!({"annotations": {EXPAND_TO: wanted.to_string()},
        "resourceVersion": volume.resource_version()});
    Some(Action::patch(Verb::MergePatch, volume, json!({"metadata": metadata})).tolerating(&[404, 409]))
}

/// Records the size that the agent has confirmed.
pub(crate) fn complete(volume: &PersistentVolume) -> Option<Action> {
    let size = volume::expansion(volume).max(volumes::capacity(volume.spec.as_ref()?))?;
    let patch = json!({
        "metadata": {"annotations": {EXPAND_TO: null}, "resourceVersion": volume.resource_version()},
        "spec": {"capacity": {"storage": size.to_string()}},
    });
    Some(Action::patch(Verb::MergePatch, volume, patch).tolerating(&[404, 409]))
}

fn other_conditions(status: &PersistentVolumeClaimStatus) -> Vec<PersistentVolumeClaimCondition> {
    let all = status.conditions.iter().flatten();
    all.filter(|one| one.type_ != RESIZING).cloned().collect()
}

fn storage(resources: Option<&BTreeMap<String, resource::Quantity>>) -> Option<Quantity> {
    Quantity::parse(&resources?.get("storage")?.0).ok()
}

/// After a conflict, the claim's newer version is planned.
fn patch_status(claim: &PersistentVolumeClaim, status: &Value) -> Action {
    let patch = json!({"metadata": {"resourceVersion": claim.resource_version()}, "status": status});
    Action::patch(Verb::MergePatch, claim, patch)
        .to_subresource("status")
        .tolerating(&[404, 409])
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::reclaim;
    use crate::volume::{CREATED, NODE, PROVISIONED_BY, PROVISIONER, Task};

    struct World {
        claim: Value,
        volume: Value,
    }

    fn merge(into: &mut Value, patch: &Value) {
        let Some(fields) = patch.as_object() else {
            *into = patch.clone();
            return;
        };
        for (name, value) in fields {
            merge(&mut into[name], value);
        }
        into.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    }

    impl World {
        /// A volume of 1Gi.
        fn new(request: &str) -> Self {
            let (size, identity) = (json!({"storage": "1Gi"}), json!({"name": "c", "uid": "u"}));
            let unused = json!({"type": "Unused", "status": "True"});
            let annotations = json!({PROVISIONED_BY: PROVISIONER, NODE: "one", CREATED: "true"});
            Self {
                claim: json!({"metadata": identity, "spec": {"resources": {"requests": {"storage": request}}},
                    "status": {"phase": "Bound", "capacity": size, "conditions": [unused]}}),
                volume: json!({"metadata": {"annotations": annotations},
                    "spec": {"capacity": size, "claimRef": identity}, "status": {"phase": "Bound"}}),
            }
        }

        /// Applies writes until none is due, and returns their number.
        fn settle(&mut self, agent_confirms: bool) -> usize {
            for writes in 0..10 {
                let claim: PersistentVolumeClaim = from_value(self.claim.clone()).unwrap();
                let volume: PersistentVolume = from_value(self.volume.clone()).unwrap();
                let Some(write) = next_write(&claim, &volume, Timestamp::UNIX_EPOCH)
                    .or_else(|| reclaim::next_write(&volume, agent_confirms, true))
                else {
                    return writes;
                };
                match write.target.subresource {
                    Some(_) => merge(&mut self.claim, &write.body),
                    None => merge(&mut self.volume, &write.body),
                }
            }
            panic!("the writes do not end");
        }

        /// The volume's capacity, and the claim's capacity, allocated size and conditions.
        fn state(&self) -> Value {
            let status = &self.claim["status"];
            let conditions = status["conditions"].as_array().unwrap().iter();
            let types: Vec<&Value> = conditions.map(|one| &one["type"]).collect();
            json!([
                self.volume["spec"]["capacity"]["storage"],
                status["capacity"]["storage"],
                status["allocatedResources"]["storage"],
                types
            ])
        }
    }

    #[test]
    fn capacities_grow_only_after_the_confirmation() {
        let mut world = World::new("2Gi");
        assert_eq!(world.settle(false), 2);
        assert_eq!(
            world.state(),
            json!(["1Gi", "1Gi", "2Gi", ["Unused", "Resizing"]])
        );
        let volume: PersistentVolume = from_value(world.volume.clone()).unwrap();
        assert_eq!(Task::of(&volume), Some(Task::Expand(2 << 30)));
        assert_eq!(world.settle(true), 2);
        assert_eq!(world.state(), json!(["2Gi", "2Gi", "2Gi", ["Unused"]]));
    }

    #[test]
    fn request_may_change_during_an_expansion() {
        for (later, size) in [("5Gi", "5Gi"), ("2Gi", "3Gi")] {
            let mut world = World::new("3Gi");
            world.settle(false);
            world.claim["spec"]["resources"]["requests"]["storage"] = json!(later);
            world.settle(true);
            assert_eq!(world.state(), json!([size, size, size, ["Unused"]]));
        }
    }

    #[test]
    fn takes_no_size_from_the_status_of_the_claim() {
        let mut world = World::new("2Gi");
        world.claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "9Gi"},
            "allocatedResources": {"storage": "9Gi"}, "conditions": [{"type": RESIZING, "status": "True"}]});
        world.settle(true);
        assert_eq!(world.state(), json!(["2Gi", "2Gi", "2Gi", []]));
    }

    #[test]
    fn leaves_other_volumes_alone() {
        assert_eq!(World::new("1Gi").settle(true), 0);
        for change in [
            json!({"metadata": {"annotations": {PROVISIONED_BY: "other"}}}),
            json!({"spec": {"claimRef": {"uid": "earlier"}}}),
        ] {
            let mut world = World::new("2Gi");
            merge(&mut world.volume, &change);
            assert_eq!(world.settle(true), 0, "{change}");
        }
    }
}
