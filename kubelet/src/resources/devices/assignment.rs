//! Decides which of a plugin's devices a container may get, and adds them to its configuration. Pure.

use crate::rules::placement::devices::{Devices, Reservation};
use keelson_proto::cri::v1::{CdiDevice, ContainerConfig, Device, KeyValue, Mount};
use keelson_proto::deviceplugin::v1beta1::ContainerAllocateResponse;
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

/// The resource names and ids of one pod's devices. An assignment replaces its container's reservation.
pub(super) fn taken(held: &[Assignment], reserved: &[Reservation]) -> Vec<(String, String)> {
    let is_open = |one: &&Reservation| {
        !held
            .iter()
            .any(|it| it.container == one.container && it.resource == one.resource)
    };
    let open = reserved
        .iter()
        .filter(is_open)
        .map(|one| (&one.resource, &one.ids));
    let all = held.iter().map(|one| (&one.resource, &one.ids)).chain(open);
    all.flat_map(|(resource, ids)| ids.iter().map(|id| (resource.clone(), id.clone())))
        .collect()
}

/// The devices that a container may get, from the best to the worst.
pub(super) struct Candidates {
    kept: Vec<String>,
    aligned: Vec<String>,
    others: Vec<String>,
}

impl Candidates {
    pub(super) fn new(
        kept: Vec<String>,
        free: Vec<String>,
        reservation: Option<&Reservation>,
        all: &Devices,
    ) -> Self {
        let nodes = reservation.and_then(|reservation| reservation.nodes);
        let is_aligned = |id: &String| {
            nodes.is_some_and(|nodes| all.get(id).is_some_and(|device| device.nodes.intersects(nodes)))
        };
        let (aligned, mut others): (Vec<_>, Vec<_>) = free.into_iter().partition(is_aligned);
        if nodes.is_some() && reservation.is_some_and(|reservation| reservation.is_required) {
            others.clear();
        }
        Self {
            kept,
            aligned,
            others,
        }
    }

    /// The devices that must be among the `count`, and those that can fill the rest.
    pub(super) fn narrow(self, count: usize) -> (Vec<String>, Vec<String>) {
        if self.kept.len() + self.aligned.len() > count {
            (self.kept, self.aligned)
        } else {
            ([self.kept, self.aligned].concat(), self.others)
        }
    }
}

/// Adds what a plugin asks for. The container's own variables and mounts, and the kubelet's annotations win.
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
    // The plugins of several resources often ask for the same libraries and control devices.
    let mounts = response.mounts.into_iter().map(|mount| Mount {
        container_path: mount.container_path,
        host_path: mount.host_path,
        readonly: mount.read_only,
        ..Mount::default()
    });
    add_new(&mut config.mounts, mounts, |mount| &mount.container_path);
    let devices = response.devices.into_iter().map(|device| Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    });
    add_new(&mut config.devices, devices, |device| &device.container_path);
    let named = response
        .cdi_devices
        .into_iter()
        .map(|device| CdiDevice { name: device.name });
    add_new(&mut config.cdi_devices, named, |device| &device.name);
}

fn add_new<T>(list: &mut Vec<T>, items: impl Iterator<Item = T>, key: fn(&T) -> &String) {
    for item in items {
        if list.iter().all(|earlier| key(earlier) != key(&item)) {
            list.push(item);
        }
    }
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

    #[test]
    fn plugin_chooses_among_aligned_devices_first() {
        use crate::rules::placement::devices::Device;
        use crate::system::numa::NodeSet;
        let device = |(id, node): (&str, u16)| {
            (
                id.to_owned(),
                Device {
                    is_healthy: true,
                    nodes: NodeSet::of([node]),
                },
            )
        };
        let all: Devices = [("a", 0), ("b", 1), ("c", 1)].map(device).into();
        for (count, is_required, expected) in [
            (1, false, ["", "bc"]),
            (3, false, ["bc", "a"]),
            (3, true, ["bc", ""]),
        ] {
            let reservation = Reservation {
                container: "c".into(),
                resource: "gpu".into(),
                ids: Vec::new(),
                nodes: Some(NodeSet::of([1])),
                is_required,
            };
            let candidates = Candidates::new(
                Vec::new(),
                all.keys().cloned().collect(),
                Some(&reservation),
                &all,
            );
            let (required, choice) = candidates.narrow(count);
            assert_eq!([required.concat(), choice.concat()], expected);
        }
    }

    #[test]
    fn what_two_plugins_ask_for_is_added_once() {
        let mut response = ContainerAllocateResponse {
            mounts: vec![Default::default()],
            devices: vec![Default::default()],
            cdi_devices: vec![Default::default()],
            ..Default::default()
        };
        let mut config = ContainerConfig::default();
        apply(response.clone(), &mut config);
        (response.mounts[0].read_only, response.devices[0].permissions) = (true, "r".into());
        apply(response, &mut config);
        assert_eq!(
            [
                config.mounts.len(),
                config.devices.len(),
                config.cdi_devices.len()
            ],
            [1; 3]
        );
    }
}
