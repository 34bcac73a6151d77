//! Plans the PersistentVolume for a claim.

use std::path::Path;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_controller::{Action, Note, Plan, Verb};
use keelson_rules::volumes::{SELECTED_NODE, requested};
use kube::ResourceExt;
use serde_json::json;

use crate::volume::{FINALIZER, NODE, PROVISIONED_BY, PROVISIONER};

/// The binder sets this annotation once no existing volume matches the claim.
const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const HOSTNAME: &str = "kubernetes.io/hostname";
const FILE_NAME_BYTES_MAX: usize = 255;

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    #[error("only the access modes ReadWriteOnce and ReadWriteOncePod are supported")]
    AccessMode,
    #[error("no node is selected: the class must have volumeBindingMode WaitForFirstConsumer")]
    NoNode,
    #[error("node {0:?} does not exist or has no {HOSTNAME} label")]
    UnknownNode(String),
}

/// Whether the claim waits for this provisioner.
pub fn is_waiting(claim: &PersistentVolumeClaim) -> bool {
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    claim
        .annotations()
        .get(STORAGE_PROVISIONER)
        .is_some_and(|name| name == PROVISIONER)
        && volume.is_none_or(str::is_empty)
        && claim.metadata.deletion_timestamp.is_none()
}

/// The name follows from the claim, so concurrent controllers create one volume.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid().unwrap_or_default())
}

/// `node` is the node that the scheduler selected, if it exists.
pub fn plan_claim(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    data_dir: &Path,
) -> Plan {
    let failed = |why: &str| {
        let message = format!(
            "failed to provision volume with StorageClass {:?}: {why}",
            class.name_any()
        );
        Note::warning(claim, "ProvisioningFailed", message)
    };
    let waits_for_pod = class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
    if waits_for_pod && !claim.annotations().contains_key(SELECTED_NODE) {
        return Plan::waiting("the scheduler has not selected a node");
    }
    let mut plan = Plan::nothing();
    match check(claim, class).and_then(|()| volume_for(claim, class, node, data_dir)) {
        Ok(volume) => plan.actions.push(
            Action::create(&volume)
                .tolerating(&[409])
                .on_success(Note::normal(
                    claim,
                    "ProvisioningSucceeded",
                    "Successfully provisioned volume {name}",
                ))
                .on_failure(failed("{error}")),
        ),
        Err(refusal) => {
            plan.note(failed(&refusal.to_string()));
            plan.actions.extend(deselect_node(claim));
        }
    }
    plan
}

/// Tells the scheduler to stop waiting for the volume, so that the claim holds up no other.
fn deselect_node(claim: &PersistentVolumeClaim) -> Option<Action> {
    claim.annotations().get(SELECTED_NODE)?;
    let metadata = json!({"annotations": {SELECTED_NODE: null}, "resourceVersion": claim.resource_version()});
    Some(Action::patch(Verb::MergePatch, claim, json!({"metadata": metadata})).tolerating(&[404]))
}

fn check(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), Refusal> {
    let spec = claim.spec.clone().unwrap_or_default();
    if spec
        .access_modes
        .iter()
        .flatten()
        .any(|mode| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod"))
    {
        return Err(Refusal::AccessMode);
    }
    let features = [
        ("volumeMode Block", spec.volume_mode.as_deref() == Some("Block")),
        ("a selector", spec.selector.is_some()),
        (
            "a data source",
            spec.data_source.is_some() || spec.data_source_ref.is_some(),
        ),
        (
            "a VolumeAttributesClass",
            spec.volume_attributes_class_name
                .is_some_and(|name| !name.is_empty()),
        ),
        (
            "a class with parameters",
            class.parameters.as_ref().is_some_and(|all| !all.is_empty()),
        ),
    ];
    match features.into_iter().find(|(_, used)| *used) {
        Some((feature, _)) => Err(Refusal::Unsupported(feature)),
        None => Ok(()),
    }
}

fn volume_for(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    data_dir: &Path,
) -> Result<PersistentVolume, Refusal> {
    let selected = claim.annotations().get(SELECTED_NODE).ok_or(Refusal::NoNode)?;
    let hostname = node
        .and_then(|node| node.labels().get(HOSTNAME))
        .ok_or_else(|| Refusal::UnknownNode(selected.clone()))?;
    let name = volume_name(claim);
    let mut directory = format!(
        "{name}_{}_{}",
        claim.namespace().unwrap_or_default(),
        claim.name_any()
    );
    directory.truncate(FILE_NAME_BYTES_MAX);
    let volume = json!({
        "metadata": {
            "name": name,
            "annotations": {PROVISIONED_BY: PROVISIONER, NODE: selected},
            "finalizers": [FINALIZER],
        },
        "spec": {
            "accessModes": claim.spec.as_ref().map(|spec| &spec.access_modes),
            "capacity": {"storage": requested(claim).to_string()},
            "claimRef": keelson_client::events::reference(claim),
            "local": {"path": data_dir.join(directory).to_string_lossy()},
            "mountOptions": class.mount_options,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [hostname]}]},
            ]}},
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "storageClassName": class.metadata.name,
        },
    });
    Ok(serde_json::from_value(volume).expect("the literal is a PersistentVolume"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;

    fn plan(name: &str, spec: Value) -> Plan {
        let metadata =
            json!({"name": name, "namespace": "ns", "uid": "1", "annotations": {SELECTED_NODE: "one"}});
        let claim = from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        let class = from_value(json!({"provisioner": PROVISIONER, "reclaimPolicy": "Retain"})).unwrap();
        let node = from_value(json!({"metadata": {"labels": {HOSTNAME: "host-one"}}})).unwrap();
        plan_claim(&claim, &class, Some(&node), Path::new("/data"))
    }

    #[test]
    fn pins_the_volume_to_the_hostname_label() {
        let plan = plan("db", json!({"resources": {"requests": {"storage": "2Gi"}}}));
        let spec = &plan.actions[0].body["spec"];
        let term = &spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
        assert_eq!(term["matchExpressions"][0]["values"], json!(["host-one"]));
        assert_eq!(spec["local"]["path"], "/data/pvc-1_ns_db");
        assert_eq!(spec["capacity"]["storage"], "2Gi");
        assert_eq!(spec["persistentVolumeReclaimPolicy"], "Retain");
    }

    #[test]
    fn longest_claim_name_fits_a_file_name() {
        let plan = plan(&"a".repeat(253), json!({}));
        let path = plan.actions[0].body["spec"]["local"]["path"].as_str().unwrap();
        assert_eq!(Path::new(path).file_name().unwrap().len(), 255);
    }

    #[test]
    fn refuses_what_a_directory_cannot_provide() {
        for (spec, why) in [
            (
                json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}),
                "access modes",
            ),
            (json!({"volumeMode": "Block"}), "Block"),
            (json!({"selector": {}}), "selector"),
            (
                json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "a"}}),
                "data source",
            ),
        ] {
            let plan = plan("db", spec);
            assert_eq!(plan.actions.len(), 1);
            assert_eq!(
                plan.actions[0].body["metadata"]["annotations"],
                json!({SELECTED_NODE: null})
            );
            assert!(plan.report.notes[0].message.contains(why), "{why}");
        }
    }
}
