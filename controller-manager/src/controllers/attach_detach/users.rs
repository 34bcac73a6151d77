//! Recognizes the pods that may still write to a volume although its binding is broken. Pure.
//!
//! A claim or PersistentVolume can be removed or edited under a running pod. The volume is then no longer wanted, but
//! the time until a force-detach must not start before the pod is gone.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use keelson_client::Key;

use super::names;
use crate::controllers::persistentvolume_binder as binder;

/// A claim that a running pod names, with what is left of its binding.
pub(super) struct UsedClaim {
    pub key: Key,
    /// `None` if the claim is gone or unbound.
    pub volume_name: Option<String>,
    pub volume: Option<Arc<PersistentVolume>>,
}

impl UsedClaim {
    /// Whether either side of the binding names the other.
    fn has_volume(&self, volume: &PersistentVolume) -> bool {
        self.is_bound_to(volume.metadata.name.as_deref())
            || binder::claim_of(volume).is_some_and(|key| key == self.key)
    }

    /// Whether the claim leads to no PersistentVolume, so that it may have been bound to any deleted one.
    fn is_untraceable(&self) -> bool {
        self.volume.is_none()
    }

    /// `volumes` are the PersistentVolumes that describe an iSCSI disk.
    pub(super) fn has_disk(&self, volumes: &[Arc<PersistentVolume>]) -> bool {
        (volumes.is_empty() && self.is_untraceable()) || volumes.iter().any(|volume| self.has_volume(volume))
    }

    /// `named` is the PersistentVolume that the attachment names, if that exists.
    pub(super) fn has_attachment(
        &self,
        attachment: &VolumeAttachment,
        named: Option<&PersistentVolume>,
    ) -> bool {
        self.is_bound_to(attachment.spec.source.persistent_volume_name.as_deref())
            || (named.is_none() && self.volume_name.is_none())
            || named.is_some_and(|volume| self.has_volume(volume))
            || self
                .volume
                .as_deref()
                .is_some_and(|volume| names::is_of_disk(attachment, volume))
    }

    fn is_bound_to(&self, volume: Option<&str>) -> bool {
        volume.is_some() && self.volume_name.as_deref() == volume
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::object;

    #[test]
    fn pod_keeps_its_attachment_through_a_broken_binding() {
        let attachment: VolumeAttachment = object(json!({
            "metadata": {"name": names::attachment_of("kubernetes.io/csi/d^h", "a")},
            "spec": {"attacher": "d", "nodeName": "a", "source": {"persistentVolumeName": "pv"}},
        }));
        let volume: Arc<PersistentVolume> = Arc::new(object(json!({
            "metadata": {"name": "pv"},
            "spec": {"claimRef": {"namespace": "n", "name": "data"}, "csi": {"driver": "d", "volumeHandle": "h"}},
        })));
        let claim = |name: &str, volume_name: Option<&str>| UsedClaim {
            key: Key::new("n", name),
            volume_name: volume_name.map(str::to_owned),
            volume: None,
        };
        let named = Some(volume.as_ref());
        assert!(
            claim("data", None).has_attachment(&attachment, named),
            "deleted claim"
        );
        assert!(
            claim("data", Some("pv")).has_attachment(&attachment, None),
            "deleted volume"
        );
        assert!(
            claim("data", None).has_attachment(&attachment, None),
            "both deleted"
        );
        let mut other = claim("other", Some("new"));
        assert!(!other.has_attachment(&attachment, named));
        assert!(other.has_disk(&[]), "deleted iSCSI volume");
        other.volume = Some(volume);
        assert!(!other.has_disk(&[]));
        assert!(other.has_attachment(&attachment, None), "recreated volume");
    }
}
