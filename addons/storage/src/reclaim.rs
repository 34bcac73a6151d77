//! Plans the writes to an existing PersistentVolume: records its directory and size, deletes it, and removes the
//! finalizer.

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_controller::{Action, Note, Verb};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::expand;
use crate::volume::{self, CREATED, FINALIZER, Task};

/// `confirmed`: the agent has done the volume's current [`Task`].
pub fn next_write(volume: &PersistentVolume, confirmed: bool, node_exists: bool) -> Option<Action> {
    let terminating = volume.metadata.deletion_timestamp.is_some();
    let awaits_release =
        volume::has_delete_policy(volume) && matches!(volume::phase(volume), "Pending" | "Bound");
    let delete = || Action::delete(volume).at_version(volume.metadata.resource_version.as_deref());
    match Task::of(volume) {
        Some(Task::Create) if confirmed => Some(patch(volume, json!({"annotations": {CREATED: "true"}}))),
        Some(Task::Expand(_)) if confirmed => expand::complete(volume),
        Some(Task::Delete) if !confirmed && node_exists => None,
        _ if terminating && !awaits_release => remove_finalizer(volume),
        Some(Task::Delete) if confirmed => Some(delete()),
        Some(Task::Delete) => {
            let message = format!(
                "The node no longer exists; {} remains on its disk",
                volume::path(volume)?
            );
            Some(delete().on_success(Note::warning(volume, "DirectoryAbandoned", message)))
        }
        _ => None,
    }
}

fn remove_finalizer(volume: &PersistentVolume) -> Option<Action> {
    let others: Vec<_> = volume
        .finalizers()
        .iter()
        .filter(|name| *name != FINALIZER)
        .collect();
    (others.len() < volume.finalizers().len()).then(|| {
        patch(
            volume,
            json!({"finalizers": others, "resourceVersion": volume.resource_version()}),
        )
    })
}

fn patch(volume: &PersistentVolume, metadata: Value) -> Action {
    Action::patch(Verb::MergePatch, volume, json!({"metadata": metadata})).tolerating(&[404])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(policy: &str, phase: &str, terminating: bool) -> PersistentVolume {
        let deleted = terminating.then_some("2026-01-01T00:00:00Z");
        serde_json::from_value(json!({
            "metadata": {"annotations": {CREATED: "true"}, "finalizers": [FINALIZER, "other"],
                "deletionTimestamp": deleted},
            "spec": {"persistentVolumeReclaimPolicy": policy, "local": {"path": "/data/a"}},
            "status": {"phase": phase},
        }))
        .unwrap()
    }

    #[test]
    fn only_released_volumes_with_the_delete_policy_lose_their_data() {
        for terminating in [false, true] {
            for phase in ["Pending", "Available", "Bound", "Failed"] {
                assert_eq!(Task::of(&volume("Delete", phase, terminating)), None);
            }
            assert_eq!(Task::of(&volume("Retain", "Released", terminating)), None);
            assert_eq!(
                Task::of(&volume("Delete", "Released", terminating)),
                Some(Task::Delete)
            );
        }
    }

    #[test]
    fn deletes_the_volume_after_its_directory_or_its_node() {
        let released = volume("Delete", "Released", false);
        assert_eq!(next_write(&released, false, true), None);
        assert_eq!(next_write(&released, true, true).unwrap().verb, Verb::Delete);
        assert_eq!(next_write(&released, false, false).unwrap().verb, Verb::Delete);
        assert_eq!(next_write(&volume("Delete", "Bound", false), true, false), None);
    }

    #[test]
    fn finalizer_stays_until_the_policy_is_applied() {
        assert_eq!(next_write(&volume("Delete", "Bound", true), false, true), None);
        assert_eq!(next_write(&volume("Delete", "Released", true), false, true), None);
        for (policy, confirmed) in [("Delete", true), ("Retain", false)] {
            let write = next_write(&volume(policy, "Released", true), confirmed, true).unwrap();
            assert_eq!(write.body["metadata"]["finalizers"], json!(["other"]));
        }
    }
}
