//! Names and places of CSI volumes, as upstream's kubelet, controllers and drivers expect them. Pure.

use crate::resources::volumes::pod_dir;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

/// The directory of the plugin among a pod's volumes.
pub const DIRECTORY: &str = "kubernetes.io~csi";

/// A volume in the node's status: `volumesInUse` and `volumesAttached`.
pub fn volume(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// The VolumeAttachment of a volume and a node.
pub fn attachment(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", hash(&[handle, driver, node]))
}

/// The volume handle of an inline volume.
pub fn inline_handle(pod_uid: &str, volume: &str) -> String {
    format!("csi-{}", hash(&[pod_uid, volume]))
}

fn hash(parts: &[&str]) -> String {
    hex::encode(Sha256::digest(parts.concat()))
}

/// Where all volumes are staged, a directory for each driver.
pub fn staging_root(root: &Path) -> PathBuf {
    root.join("plugins/kubernetes.io/csi")
}

/// The directory of a staged volume; the volume itself is in `globalmount`.
pub fn staging_dir(root: &Path, driver: &str, handle: &str) -> PathBuf {
    staging_root(root).join(driver).join(hash(&[handle]))
}

/// The volumes of a pod.
pub fn pod_volumes(root: &Path, pod_uid: &str) -> PathBuf {
    pod_dir(root, pod_uid).join("volumes").join(DIRECTORY)
}

/// Where a volume is published to a pod. `name` is that of the persistent volume, or of an inline one in the pod.
pub fn target(root: &Path, pod_uid: &str, name: &str) -> PathBuf {
    pod_volumes(root, pod_uid).join(name).join("mount")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_upstream_looks_for() {
        assert_eq!(volume("d.io", "h"), "kubernetes.io/csi/d.io^h");
        // sha256 of "vol-1" + "hostpath.csi.k8s.io" + "n1".
        assert_eq!(
            attachment("hostpath.csi.k8s.io", "vol-1", "n1"),
            "csi-ffffc29a669717b61299488392f67014c84daf009b3c45d06bb6627113f72dbe"
        );
        let staged = staging_dir(Path::new("/k"), "d.io", "h");
        let hash = "aaa9402664f1a41f40ebbc52c9993eb66aeb366602958fdfaa283b71e64db123";
        assert_eq!(staged, Path::new("/k/plugins/kubernetes.io/csi/d.io").join(hash));
        let target = target(Path::new("/k"), "u", "pv");
        assert_eq!(target, Path::new("/k/pods/u/volumes/kubernetes.io~csi/pv/mount"));
    }
}
