//! NodeVolumeLimits: a CSI driver's volumes on a node are no more than the driver says it can have there.
//!
//! A volume counts once, however many pods use it. Claims that have no volume yet count for the driver that will make it.
//! A volume that is still attached counts without a pod. A driver can also demand that it is installed on the node.

use std::collections::{BTreeMap, BTreeSet};

use super::volume_restrictions::shares_volume;
use super::{Cycle, Filter, Made, NodeView, Row, Scope, Verdict};
use crate::cache::objects::Objects;
use crate::model::class::Requirements;
use crate::model::hint::Change;
use crate::model::volume::{UNLIMITED, Volume};

pub(super) const ROW: Row = Row {
    name: "NodeVolumeLimits",
    weight: 0,
    scope: Scope::Cluster,
    make: |_| Made {
        filter: Some(Box::new(NodeVolumeLimits)),
        score: None,
    },
    hint: |change, pod| match change {
        Change::PodAdded { class } => shares_volume(class, pod),
        Change::PodRemoved { class } => !class.volumes.is_empty(),
        Change::NodeAdded(_) | Change::Storage => true,
        _ => false,
    },
};

struct NodeVolumeLimits;

/// Volumes by their driver. One that is not made yet is known by its claim.
type ByDriver<'a> = BTreeMap<&'a str, BTreeSet<(&'a str, &'a str)>>;

fn collect<'a>(objects: &'a Objects, pod: &'a Requirements, into: &mut ByDriver<'a>) {
    for volume in &pod.volumes {
        let Volume::Claim { name, .. } = volume else {
            continue;
        };
        let Some(claim) = objects.claims.get(&(pod.namespace.clone(), name.clone())) else {
            continue;
        };
        let made = claim
            .volume_name
            .as_ref()
            .and_then(|name| objects.volumes.get(name));
        let class = claim.storage_class.as_ref();
        let class = class.and_then(|name| objects.storage_classes.get(name));
        let (driver, id) = match (made, class) {
            (Some(volume), _) => match &volume.csi {
                Some((driver, handle)) => (driver, ("", &**handle)),
                None => continue,
            },
            (None, Some(class)) => (&class.provisioner, (&*pod.namespace, &**name)),
            (None, None) => continue,
        };
        into.entry(driver).or_default().insert(id);
    }
}

impl Filter for NodeVolumeLimits {
    fn active(&self, cycle: &Cycle, pod: &Requirements) -> bool {
        let cluster = cycle.cluster;
        let is_restricted =
            !cluster.objects.volume_limits.is_empty() || !cluster.details.required_drivers.is_empty();
        is_restricted && !pod.volumes.is_empty()
    }

    fn filter(&self, cycle: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        let objects = &cycle.cluster.objects;
        let limits = objects.volume_limits.get(&at.node.name);
        let limit = |driver: &str| limits?.get(driver).copied();
        let mut wanted = ByDriver::new();
        collect(objects, pod, &mut wanted);
        let required = &cycle.cluster.details.required_drivers;
        let mut missing = wanted.keys().copied().filter(|driver| limit(driver).is_none());
        if let Some(driver) = missing.find(|driver| required.contains_key(*driver)) {
            return Verdict::unschedulable(format!("{driver} CSI driver is not installed on the node"));
        }
        if wanted
            .keys()
            .all(|driver| limit(driver).is_none_or(|most| most == UNLIMITED))
        {
            return Verdict::Fit;
        }
        let mut there = ByDriver::new();
        at.node
            .pods
            .iter()
            .for_each(|pod| collect(objects, &pod.class, &mut there));
        for attachment in cycle.cluster.details.attachments.on(&at.node.name) {
            let volume = objects.volumes.get(&attachment.volume);
            if let Some((driver, handle)) = volume.and_then(|volume| volume.csi.as_ref()) {
                there.entry(driver).or_default().insert(("", handle));
            }
        }
        for (driver, volumes) in wanted {
            let there = there.entry(driver).or_default();
            let is_new = volumes.iter().any(|volume| !there.contains(volume));
            there.extend(volumes);
            // What is over the limit already does not keep a pod from sharing it.
            if is_new && limit(driver).is_some_and(|most| there.len() > most) {
                return Verdict::unschedulable("node(s) exceed max volume count");
            }
        }
        Verdict::Fit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::cluster::Cluster;
    use crate::framework::columns::Columns;
    use crate::model::volume::{BoundVolume, Claim, Class, volume_limits};
    use crate::testing::{node, placed, pod};
    use serde_json::{Value, json};

    fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    /// A node that takes two volumes of `d`, with a pod that has `a` and `other`.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        let objects = &mut cluster.objects;
        let volume = |driver: &str, name: &str| {
            BoundVolume::new(&read(
                json!({"spec": {"csi": {"driver": driver, "volumeHandle": name}}}),
            ))
        };
        for (driver, name) in [("d", "a"), ("d", "b"), ("d", "c"), ("e", "other")] {
            let claim = json!({"metadata": {}, "spec": {"volumeName": name}});
            objects
                .claims
                .insert(("default".into(), name.into()), Claim::new(&read(claim)));
            objects.volumes.insert(name.into(), volume(driver, name));
        }
        let class = json!({"metadata": {"name": "s"}, "provisioner": "d"});
        objects
            .storage_classes
            .insert("s".into(), Class::new(&read(class)));
        let waiting = json!({"metadata": {}, "spec": {"storageClassName": "s"}});
        objects
            .claims
            .insert(("default".into(), "new".into()), Claim::new(&read(waiting)));
        let drivers =
            json!([{"name": "d", "nodeID": "n", "allocatable": {"count": 2}}, {"name": "e", "nodeID": "n"}]);
        let limits = volume_limits(&read(
            json!({"metadata": {"name": "n"}, "spec": {"drivers": drivers}}),
        ));
        objects.volume_limits.insert("n".into(), limits);
        cluster.set_node(node("n", "{}"));
        cluster.add_pod(placed("one", "n", &claims(&["a", "other"])));
        cluster
    }

    fn claims(names: &[&str]) -> String {
        let volume = |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        json!({"volumes": names.iter().map(volume).collect::<Vec<_>>()}).to_string()
    }

    #[test]
    fn enforces_the_limit_per_driver() {
        let cluster = cluster();
        let columns = Columns::default();
        let cycle = Cycle::new(&cluster, &columns);
        let index = cluster.find("n").unwrap();
        let at = NodeView {
            index,
            node: cluster.node(index),
        };
        for (names, fits) in [
            (&["b"][..], true),
            (&["b", "c"], false),
            (&["a", "b"], true),
            (&["a", "b", "new"], false),
            (&["new"], true),
            (&["other"], true),
            (&["nosuch"], true),
        ] {
            let pod = pod("two", &claims(names));
            let verdict = NodeVolumeLimits.filter(&cycle, &pod.class, at);
            assert_eq!(verdict.fits(), fits, "{names:?} {verdict:?}");
        }
    }
}
