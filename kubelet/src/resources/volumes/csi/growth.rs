//! Expands the file system of a resized volume and updates its claim.

use super::Error;
use super::driver::Driver;
use super::mounter::{Csi, text};
use super::source::Source;
use crate::quantity;
use crate::resources::cri::describe;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_base::error::chain;
use keelson_client::EventType;
use keelson_proto::csi::v1::{CapacityRange, NodeExpandVolumeRequest};
use kube::Resource;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};
use std::path::Path;
use tonic::{Code, Status};

/// A pending expansion of a claim.
#[derive(Clone, Debug, PartialEq)]
pub struct Growth {
    pub namespace: String,
    pub claim: String,
    pub capacity: Quantity,
}

impl Growth {
    /// `None` if the claim already reports the volume's capacity.
    pub fn new(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Self> {
        let capacity = quantity::get(&volume.spec.as_ref()?.capacity, "storage")?;
        let known = quantity::get(&claim.status.as_ref()?.capacity, "storage")?;
        (quantity::value(capacity) > quantity::value(known)).then(|| Growth {
            namespace: claim.metadata.namespace.clone().unwrap_or_default(),
            claim: claim.metadata.name.clone().unwrap_or_default(),
            capacity: capacity.clone(),
        })
    }
}

/// The status patch for a completed expansion.
fn status(growth: &Growth) -> Value {
    let over = ["Resizing", "FileSystemResizePending", "NodeResizeError"]
        .map(|type_| json!({"type": type_, "$patch": "delete"}));
    json!({"status": {
        "capacity": {"storage": growth.capacity},
        "conditions": over,
        "allocatedResourceStatuses": {"storage": null},
    }})
}

/// The resizer resets this state when the user asks for another size.
const INFEASIBLE: &str = "NodeResizeInfeasible";

fn has_state(claim: &PersistentVolumeClaim, wanted: &str) -> bool {
    let states = claim
        .status
        .as_ref()
        .and_then(|status| status.allocated_resource_statuses.as_ref());
    states
        .and_then(|states| states.get("storage"))
        .is_some_and(|state| state == wanted)
}

/// Whether this size has failed before, and the user now asks for another.
fn is_withdrawn(claim: &PersistentVolumeClaim, growth: &Growth) -> bool {
    let requested = || quantity::get(&claim.spec.as_ref()?.resources.as_ref()?.requests, "storage");
    let mut conditions = claim
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "NodeResizeError")
        && requested().map(quantity::value) != Some(quantity::value(&growth.capacity))
}

/// The status patch for a failed expansion; `None` if the driver may still be working on it.
fn failure_status(failure: &Status, is_withdrawn: bool, now: Timestamp) -> Option<Value> {
    let condition = json!({
        "type": "NodeResizeError", "status": "True", "lastTransitionTime": now.strftime("%FT%TZ").to_string(),
        "message": format!("failed to expand pvc with {}", describe(failure)),
    });
    let mut patch = json!({"status": {"conditions": [condition]}});
    if is_withdrawn
        || matches!(
            failure.code(),
            Code::InvalidArgument | Code::OutOfRange | Code::NotFound
        )
    {
        patch["status"]["allocatedResourceStatuses"] = json!({"storage": INFEASIBLE});
    }
    super::error::is_final(failure).then_some(patch)
}

impl Csi {
    /// Calls `NodeExpandVolume` if the volume grew and the driver supports it.
    pub(super) async fn expand(
        &self,
        source: &Source,
        driver: &Driver,
        staging: &Path,
        target: &Path,
        group: Option<u32>,
    ) -> Result<(), Error> {
        let Some(growth) = source.growth.as_ref().filter(|_| driver.capabilities.expands) else {
            return Ok(());
        };
        if self.refused_expansions.lock().get(target) == Some(&growth.capacity) {
            return Ok(());
        }
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &growth.namespace);
        let claim = claims.get(&growth.claim).await?;
        let reported = claim
            .status
            .as_ref()
            .and_then(|status| quantity::get(&status.capacity, "storage"));
        if reported.map(quantity::value) >= Some(quantity::value(&growth.capacity)) {
            // Another pod's worker has expanded it meanwhile.
            return Ok(());
        }
        if has_state(&claim, INFEASIBLE) {
            return Ok(());
        }
        if has_state(&claim, "NodeResizePending") {
            let patch = json!({"status": {"allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}}});
            claims
                .patch_status(&growth.claim, &PatchParams::default(), &Patch::Strategic(patch))
                .await?;
        }
        let range = CapacityRange {
            required_bytes: quantity::value(&growth.capacity),
            limit_bytes: 0,
        };
        let request = NodeExpandVolumeRequest {
            volume_id: source.handle.clone(),
            volume_path: text(target),
            capacity_range: Some(range),
            staging_target_path: text(staging),
            volume_capability: Some(source.capability(driver.capabilities, group)),
            secrets: self
                .secrets("NodeExpandSecretRef", source.expand_secret.as_ref())
                .await?,
        };
        match driver.node_expand(request).await {
            Err(Error::Rpc(failure)) => return self.expansion_failed(&claim, growth, target, failure).await,
            other => other?,
        }
        Ok(self
            .expansion_done(claim.object_ref(&()), growth, &source.name)
            .await?)
    }

    /// Records on the claim that the node has expanded a volume, of any plugin.
    pub(in crate::resources::volumes) async fn expansion_done(
        &self,
        claim: ObjectReference,
        growth: &Growth,
        volume: &str,
    ) -> kube::Result<()> {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &growth.namespace);
        let patch = Patch::Strategic(status(growth));
        claims
            .patch_status(&growth.claim, &PatchParams::default(), &patch)
            .await?;
        let message = format!(
            "MountVolume.NodeExpandVolume succeeded for volume {volume:?} {}",
            self.node_name
        );
        self.recorder
            .event_on(claim, EventType::Normal, "FileSystemResizeSuccessful", message);
        Ok(())
    }

    /// Records a final error on the claim. A driver that cannot expand a volume in use does not fail the mount.
    async fn expansion_failed(
        &self,
        claim: &PersistentVolumeClaim,
        growth: &Growth,
        target: &Path,
        failure: Status,
    ) -> Result<(), Error> {
        if let Some(patch) = failure_status(&failure, is_withdrawn(claim, growth), Timestamp::now()) {
            let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &growth.namespace);
            if let Err(error) = claims
                .patch_status(&growth.claim, &PatchParams::default(), &Patch::Strategic(patch))
                .await
            {
                tracing::warn!(claim = growth.claim, error = %chain(&error), "cannot record a failed expansion");
            }
        }
        if failure.code() != Code::FailedPrecondition {
            return Err(failure.into());
        }
        tracing::warn!(claim = growth.claim, error = %describe(&failure),
            "the volume keeps its size while it is in use");
        self.refused_expansions
            .lock()
            .insert(target.into(), growth.capacity.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_volume_that_grew_is_told_from_one_that_did_not() {
        let grown = |volume: &str, claim: &str| {
            let volume = json!({"metadata": {}, "spec": {"capacity": {"storage": volume}}});
            let claim = json!({"metadata": {"name": "c"}, "status": {"capacity": {"storage": claim}}});
            Growth::new(&read(volume), &read(claim)).map(|growth| growth.capacity.0)
        };
        assert_eq!(grown("2Gi", "1Gi"), Some("2Gi".into()));
        assert_eq!(grown("1Gi", "1024Mi"), None);
        assert_eq!(
            Growth::new(&read(json!({"metadata": {}})), &read(json!({"metadata": {}}))),
            None
        );
    }

    #[test]
    fn records_only_final_errors_on_the_claim() {
        let claim = |code| {
            failure_status(&Status::new(code, "no"), false, Timestamp::UNIX_EPOCH)
                .map(read::<PersistentVolumeClaim>)
        };
        assert_eq!(claim(Code::Unavailable), None);
        assert!(has_state(&claim(Code::OutOfRange).unwrap(), INFEASIBLE));
        assert!(!has_state(&claim(Code::FailedPrecondition).unwrap(), INFEASIBLE));
    }

    #[test]
    fn repeated_failure_is_infeasible_once_the_request_has_changed() {
        let growth = Growth {
            namespace: "n".into(),
            claim: "c".into(),
            capacity: Quantity("9Gi".into()),
        };
        for (request, condition, expected) in [
            ("5Gi", "NodeResizeError", true),
            ("9Gi", "NodeResizeError", false),
            ("5Gi", "Resizing", false),
        ] {
            let claim = read(json!({"spec": {"resources": {"requests": {"storage": request}}},
                "status": {"conditions": [{"type": condition, "status": "True"}]}}));
            let patch = failure_status(
                &Status::permission_denied("no"),
                is_withdrawn(&claim, &growth),
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(
                has_state(&read(patch.unwrap()), INFEASIBLE),
                expected,
                "{request} {condition}"
            );
        }
    }
}
