//! Expands the file system of a resized volume and updates its claim.

use super::Error;
use super::driver::Driver;
use super::mounter::{Csi, text};
use super::source::Source;
use crate::quantity;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_client::EventType;
use keelson_proto::csi::v1::{CapacityRange, NodeExpandVolumeRequest};
use kube::Resource;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};
use std::path::Path;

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
    let over =
        ["Resizing", "FileSystemResizePending"].map(|type_| json!({"type": type_, "$patch": "delete"}));
    json!({"status": {
        "capacity": {"storage": growth.capacity},
        "conditions": over,
        "allocatedResourceStatuses": {"storage": null},
    }})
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
        driver.node_expand(request).await?;
        let patch = Patch::Strategic(status(growth));
        claims
            .patch_status(&growth.claim, &PatchParams::default(), &patch)
            .await?;
        let message = format!(
            "MountVolume.NodeExpandVolume succeeded for volume {:?} {}",
            source.name, self.node_name
        );
        self.recorder.event_on(
            claim.object_ref(&()),
            EventType::Normal,
            "FileSystemResizeSuccessful",
            message,
        );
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
}
