//! Volume and attachment names, as kubelets and CSI attachers compute them.

use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use sha2::{Digest, Sha256};

pub(super) const PREFIX: &str = "kubernetes.io/csi/";

/// A volume in a node's status.
pub fn volume(source: &CSIPersistentVolumeSource) -> String {
    format!("{PREFIX}{}^{}", source.driver, source.volume_handle)
}

/// The VolumeAttachment of a volume and a node.
pub fn attachment(source: &CSIPersistentVolumeSource, node: &str) -> String {
    hashed(&source.volume_handle, &source.driver, node)
}

/// The VolumeAttachment of a volume in a node's status, if it is a CSI volume.
pub fn attachment_of(volume: &str, node: &str) -> Option<String> {
    let (driver, handle) = volume.strip_prefix(PREFIX)?.split_once('^')?;
    Some(hashed(handle, driver, node))
}

/// Whether the attachment is of the volume's disk, whichever PersistentVolume it names.
pub(super) fn is_of_disk(object: &VolumeAttachment, volume: &PersistentVolume) -> bool {
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    source.is_some_and(|source| object.metadata.name == Some(attachment(source, &object.spec.node_name)))
}

fn hashed(handle: &str, driver: &str, node: &str) -> String {
    let digest = Sha256::digest([handle, driver, node].concat());
    format!("csi-{}", hex::encode(digest))
}

/// Whether an attachment has a name that this controller gives. Others were created by hand and are left alone.
pub fn is_generated(name: &str) -> bool {
    name.strip_prefix("csi-")
        .is_some_and(|hash| hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_those_of_kubelets() {
        let source = CSIPersistentVolumeSource {
            driver: "hostpath.csi.k8s.io".into(),
            volume_handle: "vol-1".into(),
            ..CSIPersistentVolumeSource::default()
        };
        assert_eq!(volume(&source), "kubernetes.io/csi/hostpath.csi.k8s.io^vol-1");
        assert_eq!(
            attachment_of(&volume(&source), "n1"),
            Some(attachment(&source, "n1"))
        );
        assert_eq!(
            attachment(&source, "n1"),
            "csi-ffffc29a669717b61299488392f67014c84daf009b3c45d06bb6627113f72dbe"
        );
    }

    #[test]
    fn attachments_created_by_hand_are_not_managed() {
        assert!(is_generated(&attachment(
            &CSIPersistentVolumeSource::default(),
            "n"
        )));
        assert!(!is_generated("va-1") && !is_generated("csi-mine"));
    }
}
