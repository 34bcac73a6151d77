//! Where the volumes of claims appear in a pod's directory. Pure.
//!
//! Backup tools look for `volumes/*/PV` and `volumeDevices/*/PV`, as upstream's kubelet makes them. The kubelet itself
//! finds a volume through the link `claims/VOLUME`, which has the name that the pod gives it.

use super::pod_dir;
use crate::rules::pod;
use k8s_openapi::api::core::v1::Pod;
use std::path::{Path, PathBuf};

/// The plugin directory of `local` volumes.
pub(super) const LOCAL: &str = "kubernetes.io~local-volume";
/// Takes the place of a plugin's directory if the PersistentVolume's name is in use there.
pub(super) const DISPLACED: &str = "keelson.io~persistent-volume";

/// The link to the files or the device of a pod's volume.
pub(super) fn link(root: &Path, pod: &Pod, volume: &str) -> PathBuf {
    pod_dir(root, pod::uid(pod)).join("claims").join(volume)
}

/// `volumes/PLUGIN/NAME` in the pod's directory.
pub(super) fn in_plugin(root: &Path, pod_uid: &str, plugin: &str, name: &str) -> PathBuf {
    pod_dir(root, pod_uid).join("volumes").join(plugin).join(name)
}

/// The mount point of the PersistentVolume `name`, which the pod calls `volume`.
///
/// Inline volumes have the pod's names in these directories. So have the links and mounts of releases before 0.3, which
/// a pod may still hold after an upgrade and gets again after a rollback.
pub(super) fn mount_point(root: &Path, pod: &Pod, plugin: &str, volume: &str, name: &str) -> PathBuf {
    let is_taken = pod::volume(pod, name).is_some() && (plugin == LOCAL || name != volume);
    in_plugin(
        root,
        pod::uid(pod),
        if is_taken { DISPLACED } else { plugin },
        name,
    )
}

/// The link to the raw block volume `name`, and its content.
///
/// A device inside the pod's directory gets a relative link, because backup tools mount that directory elsewhere.
pub(super) fn device_link(root: &Path, pod: &Pod, plugin: &str, name: &str, device: &Path) -> [PathBuf; 2] {
    let dir = pod_dir(root, pod::uid(pod));
    let content = match device.strip_prefix(&dir) {
        Ok(relative) => Path::new("../..").join(relative),
        Err(_) => device.to_owned(),
    };
    [dir.join("volumeDevices").join(plugin).join(name), content]
}

#[cfg(test)]
mod tests {
    use super::super::nfs;
    use super::*;
    use serde_json::{from_value, json};

    fn pod() -> Pod {
        let spec = json!({"containers": [], "volumes": [{"name": "a"}, {"name": "b"}]});
        from_value(json!({"metadata": {"uid": "u"}, "spec": spec})).unwrap()
    }

    #[test]
    fn mount_point_never_takes_the_path_of_another_volume_or_of_an_old_link() {
        for (plugin, name, expected) in [
            (LOCAL, "pv", "kubernetes.io~local-volume/pv"),
            (LOCAL, "a", "keelson.io~persistent-volume/a"),
            (nfs::DIRECTORY, "pv", "kubernetes.io~nfs/pv"),
            (nfs::DIRECTORY, "a", "kubernetes.io~nfs/a"),
            (nfs::DIRECTORY, "b", "keelson.io~persistent-volume/b"),
        ] {
            assert_eq!(
                mount_point(Path::new("/k"), &pod(), plugin, "a", name),
                Path::new("/k/pods/u/volumes").join(expected)
            );
        }
    }

    #[test]
    fn device_link_is_relative_inside_the_pod_directory() {
        let link = |device| device_link(Path::new("/k"), &pod(), "p", "pv", Path::new(device));
        assert_eq!(
            link("/dev/sdb"),
            ["/k/pods/u/volumeDevices/p/pv", "/dev/sdb"].map(PathBuf::from)
        );
        assert_eq!(
            link("/k/pods/u/volumes/p/pv/mount")[1],
            Path::new("../../volumes/p/pv/mount")
        );
    }
}
