//! Decides which of a plugin's devices a container may get, and adds them to its configuration. Pure.

use keelson_proto::cri::v1::{CdiDevice, ContainerConfig, Device, KeyValue, Mount};
use keelson_proto::deviceplugin::ContainerAllocateResponse;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The devices of one resource that one container holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Assignment {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    /// The holder is an init container that exits, so later containers of its pod reuse the devices.
    pub reusable: bool,
    /// The plugin's encoded `ContainerAllocateResponse`.
    pub response: Vec<u8>,
}

/// Splits the healthy devices that a container of the pod may get into those the pod already holds and free ones.
pub(super) fn candidates(
    all: &[(String, Vec<Assignment>)],
    pod_uid: &str,
    resource: &str,
    healthy: Vec<String>,
) -> (Vec<String>, Vec<String>) {
    let (mut reusable, mut taken) = (BTreeSet::new(), BTreeSet::new());
    for (uid, assignments) in all {
        for held in assignments.iter().filter(|held| held.resource == resource) {
            let set = if uid == pod_uid && held.reusable {
                &mut reusable
            } else {
                &mut taken
            };
            set.extend(&held.ids);
        }
    }
    healthy
        .into_iter()
        .filter(|id| !taken.contains(id))
        .partition(|id| reusable.contains(id))
}

/// Adds what a plugin asks for. The container's own variables and the kubelet's annotations win.
pub fn apply(response: ContainerAllocateResponse, config: &mut ContainerConfig) {
    for (key, value) in response.envs {
        if config.envs.iter().all(|own| own.key != key) {
            config.envs.push(KeyValue {
                key,
                value: value.into(),
            });
        }
    }
    for (key, value) in response.annotations {
        config.annotations.entry(key).or_insert(value);
    }
    config
        .mounts
        .extend(response.mounts.into_iter().map(|mount| Mount {
            container_path: mount.container_path,
            host_path: mount.host_path,
            readonly: mount.read_only,
            ..Mount::default()
        }));
    config
        .devices
        .extend(response.devices.into_iter().map(|device| Device {
            container_path: device.container_path,
            host_path: device.host_path,
            permissions: device.permissions,
        }));
    config.cdi_devices.extend(
        response
            .cdi_devices
            .into_iter()
            .map(|device| CdiDevice { name: device.name }),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_pod_reuses_an_init_containers_devices() {
        let ids = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        let held = |text, reusable| Assignment {
            resource: "gpu".into(),
            ids: ids(text),
            reusable,
            ..Assignment::default()
        };
        let all = [
            ("own".to_owned(), vec![held("ab", true), held("a", false)]),
            ("other".to_owned(), vec![held("c", true)]),
        ];
        assert_eq!(candidates(&all, "own", "gpu", ids("abcd")), (ids("b"), ids("d")));
        assert_eq!(candidates(&all, "new", "gpu", ids("abcd")), (ids(""), ids("d")));
        assert_eq!(candidates(&all, "new", "nic", ids("a")), (ids(""), ids("a")));
    }
}
