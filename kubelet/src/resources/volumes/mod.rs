//! Pod volumes: set up before the containers start, refreshed while they run and removed afterwards.
//!
//! A volume type that `plugin` does not list holds its pod back with a `FailedMount` event.

pub mod atomic_writer;
pub mod beneath;
mod claim_paths;
pub mod claims;
pub mod container_mounts;
mod contents;
pub(crate) mod csi;
mod empty_dir;
mod error;
pub mod filesystem;
pub mod iscsi;
mod layout;
mod local_device;
mod metrics;
pub mod mount;
mod mount_label;
mod mount_points;
pub mod nfs;
pub mod ownership;
pub mod payload;
mod persistent;
mod pod_certificates;
mod selinux;
pub mod setup;
mod teardown;
pub mod tokens;
mod trust_bundles;
mod users;
mod writers;

pub(crate) use error::Error;
pub(crate) use layout::create_pod_directories;
pub use setup::{MountError, Volumes};

use crate::rules::pod;
use csi::names;
use k8s_openapi::api::core::v1::{Pod, Volume};
use std::path::{Path, PathBuf};

/// Directory of a pod's own files: `<root>/pods/<uid>`.
pub fn pod_dir(root: &Path, pod_uid: &str) -> PathBuf {
    root.join("pods").join(pod_uid)
}

/// The plugin directory name of a volume, upstream's escaped plugin names.
pub fn plugin(volume: &Volume) -> Option<&'static str> {
    Some(match volume {
        v if v.empty_dir.is_some() => "kubernetes.io~empty-dir",
        v if v.config_map.is_some() => "kubernetes.io~configmap",
        v if v.secret.is_some() => "kubernetes.io~secret",
        v if v.downward_api.is_some() => "kubernetes.io~downward-api",
        v if v.projected.is_some() => "kubernetes.io~projected",
        v if v.host_path.is_some() => "kubernetes.io~host-path",
        v if v.csi.is_some() => names::DIRECTORY,
        v if v.persistent_volume_claim.is_some() || v.ephemeral.is_some() => claim_paths::LOCAL,
        v if v.nfs.is_some() => nfs::DIRECTORY,
        v if v.iscsi.is_some() => iscsi::DIRECTORY,
        v if v.image.is_some() => "kubernetes.io~image",
        // A volume without a source is an emptyDir.
        v if source_name(v).is_none() => "kubernetes.io~empty-dir",
        _ => return None,
    })
}

/// Where a volume's files are on the host. For a claim, this is known once it is mounted.
pub fn host_path(root: &Path, pod: &Pod, volume: &Volume) -> Option<PathBuf> {
    if let Some(source) = &volume.host_path {
        return Some(PathBuf::from(&source.path));
    }
    if volume.csi.is_some() {
        return Some(names::target(root, pod::uid(pod), &volume.name));
    }
    if claims::name(pod, volume).is_some()
        && let Ok(path) = std::fs::read_link(claim_paths::link(root, pod, &volume.name))
    {
        return Some(path);
    }
    Some(
        pod_dir(root, pod::uid(pod))
            .join("volumes")
            .join(plugin(volume)?)
            .join(&volume.name),
    )
}

/// The API field that holds the volume's source, such as `cephfs`.
fn source_name(volume: &Volume) -> Option<String> {
    serde_json::to_value(volume)
        .ok()?
        .as_object()?
        .keys()
        .find(|field| *field != "name")
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_volume_types_never_become_an_empty_dir() {
        for source in ["cephfs", "rbd", "flexVolume", "awsElasticBlockStore", "azureFile"] {
            let volume = serde_json::from_value(serde_json::json!({"name": "v", source: {}})).unwrap();
            assert_eq!(plugin(&volume), None, "{source}");
        }
        assert_eq!(plugin(&Volume::default()), Some("kubernetes.io~empty-dir"));
    }
}
