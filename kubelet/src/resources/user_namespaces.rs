//! Gives each pod with `hostUsers: false` its own range of host user and group ids.
//!
//! The range is recorded in the pod's directory in upstream's format, and is free again when that directory is removed.

use crate::resources::volumes::pod_dir;
use crate::system::checkpoint;
use keelson_proto::cri::v1::{
    ContainerConfig, IdMapping, NamespaceMode, NamespaceOption, PodSandboxConfig, UserNamespace,
};
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;
use std::path::Path;

const FILE: &str = "userns";
const IDS_PER_POD: u32 = 1 << 16;

/// The ids of one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mapping {
    host_id: u32,
    container_id: u32,
    length: u32,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    uid_mappings: Vec<Mapping>,
    gid_mappings: Vec<Mapping>,
}

/// The host ids for pods: the range of the user `kubelet` in the text of `/etc/subuid`, otherwise all above the host's own.
pub fn pool(subuid: &str) -> Range<u32> {
    let configured = subuid.lines().find_map(|line| {
        let (first, count) = line.trim().strip_prefix("kubelet:")?.split_once(':')?;
        let first: u32 = first.parse().ok()?;
        Some(first.max(IDS_PER_POD)..first.saturating_add(count.parse().ok()?))
    });
    configured.unwrap_or(IDS_PER_POD..u32::MAX)
}

/// The pod's recorded range, or a newly recorded one.
pub fn allocate(root: &Path, pod_uid: &str, pool: Range<u32>) -> io::Result<Mapping> {
    static ALLOCATING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = ALLOCATING.lock();
    let path = pod_dir(root, pod_uid).join(FILE);
    if let Some(mapping) = checkpoint::read::<Record>(&path)?.uid_mappings.first() {
        return Ok(*mapping);
    }
    let taken: Vec<Mapping> = checkpoint::read_all_pods::<Record>(root, FILE)?
        .into_iter()
        .flat_map(|(_, record)| record.uid_mappings)
        .collect();
    let is_free = |first: &u32| {
        taken.iter().all(|other| {
            first + IDS_PER_POD <= other.host_id || other.host_id.saturating_add(other.length) <= *first
        })
    };
    let host_id = (pool.start..=pool.end.saturating_sub(IDS_PER_POD))
        .step_by(IDS_PER_POD as usize)
        .find(is_free);
    let host_id = host_id.ok_or_else(|| {
        io::Error::other("no free user id range is left; enlarge kubelet's range in /etc/subuid")
    })?;
    let mapping = Mapping {
        host_id,
        container_id: 0,
        length: IDS_PER_POD,
    };
    checkpoint::write(
        &path,
        &Record {
            uid_mappings: vec![mapping],
            gid_mappings: vec![mapping],
        },
    )?;
    Ok(mapping)
}

impl Mapping {
    pub fn apply_to_sandbox(self, config: &mut PodSandboxConfig) {
        self.apply(
            &mut config
                .linux
                .get_or_insert_default()
                .security_context
                .get_or_insert_default()
                .namespace_options,
        );
    }

    /// Also maps the ids of the container's mounts, so that files keep their owners.
    pub fn apply_to_container(self, config: &mut ContainerConfig) {
        self.apply(
            &mut config
                .linux
                .get_or_insert_default()
                .security_context
                .get_or_insert_default()
                .namespace_options,
        );
        for mount in config.mounts.iter_mut().filter(|mount| mount.image.is_none()) {
            (mount.uid_mappings, mount.gid_mappings) = (self.to_cri(), self.to_cri());
        }
    }

    /// Maps the ids of image volumes too. containerd needs no mappings for them, and some of its releases fail on any.
    pub(crate) fn apply_to_image_volumes(self, config: &mut ContainerConfig, runtime: &str) {
        let mounts = config.mounts.iter_mut().filter(|mount| mount.image.is_some());
        for mount in mounts.filter(|_| runtime != "containerd") {
            (mount.uid_mappings, mount.gid_mappings) = (self.to_cri(), self.to_cri());
        }
    }

    fn apply(self, options: &mut Option<NamespaceOption>) {
        options.get_or_insert_default().userns_options = Some(UserNamespace {
            mode: NamespaceMode::Pod.into(),
            uids: self.to_cri(),
            gids: self.to_cri(),
        });
    }

    fn to_cri(self) -> Vec<IdMapping> {
        vec![IdMapping {
            host_id: self.host_id,
            container_id: self.container_id,
            length: self.length,
        }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_stable_disjoint_and_reused() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("pods")).unwrap();
        let first = |uid| {
            allocate(root.path(), uid, pool("user:1:2\nkubelet:131072:131072\n"))
                .ok()
                .map(|m| m.host_id)
        };
        assert_eq!(
            ["a", "b", "a", "c"].map(first),
            [Some(131_072), Some(196_608), Some(131_072), None]
        );
        std::fs::remove_dir_all(pod_dir(root.path(), "a")).unwrap();
        assert_eq!(first("c"), Some(131_072));
    }
}
