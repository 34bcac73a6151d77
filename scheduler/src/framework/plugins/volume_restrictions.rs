//! VolumeRestrictions: a disk that one node may write is not given to two pods; a `ReadWriteOncePod` claim has one
//! pod in the whole cluster.

use std::collections::{HashMap, HashSet};

use super::{Cycle, Filter, Made, NodeView, Row, Scope, Verdict};
use crate::model::class::Requirements;
use crate::model::hint::Change;
use crate::model::volume::Volume;

pub(super) const ROW: Row = Row {
    name: "VolumeRestrictions",
    weight: 0,
    scope: Scope::Cluster,
    make: |_| Made {
        filter: Some(Box::new(VolumeRestrictions)),
        score: None,
    },
    hint: |change, pod| match change {
        Change::PodRemoved { class } => shares_volume(class, pod),
        Change::NodeAdded(_) | Change::Storage => true,
        _ => false,
    },
};

struct VolumeRestrictions;

/// Whether both pods name the same claim or disk.
pub(super) fn shares_volume(one: &Requirements, other: &Requirements) -> bool {
    let own_claims: HashSet<&str> = one
        .claim_names()
        .filter(|_| one.namespace == other.namespace)
        .collect();
    let own_disks: HashSet<&str> = disks(one).map(|(id, _)| id).collect();
    other.claim_names().any(|name| own_claims.contains(name))
        || disks(other).any(|(id, _)| own_disks.contains(id))
}

/// A pod's disks, and whether each use is read-only.
fn disks(pod: &Requirements) -> impl Iterator<Item = (&str, bool)> {
    pod.volumes.iter().filter_map(|volume| match volume {
        Volume::Disk { id, read_only } => Some((&**id, *read_only)),
        Volume::Claim { .. } => None,
    })
}

/// Whether a pod on the node uses one of the pod's disks, and one of the two writes.
fn has_disk_conflict(pod: &Requirements, at: NodeView) -> bool {
    if disks(pod).next().is_none() {
        return false;
    }
    let mut taken: HashMap<&str, bool> = HashMap::new();
    for (id, read_only) in at.node.pods.iter().flat_map(|other| disks(&other.class)) {
        *taken.entry(id).or_insert(true) &= read_only;
    }
    disks(pod).any(|(id, read_only)| taken.get(id).is_some_and(|only_read| !(*only_read && read_only)))
}

/// Whether another pod uses one of the pod's `ReadWriteOncePod` claims.
fn has_claim_conflict(cycle: &Cycle, pod: &Requirements, at: NodeView) -> bool {
    let claims = cycle.cluster.objects.claims_of(pod);
    let exclusive: HashSet<&str> = claims
        .filter_map(|(name, claim)| claim?.exclusive.then_some(name))
        .collect();
    if exclusive.is_empty() {
        return false;
    }
    // In a trial, this node's pods are not the ones that the cluster has.
    let mut neighbours = at
        .node
        .pods
        .iter()
        .filter(|other| other.class.namespace == pod.namespace);
    let mut users = exclusive
        .iter()
        .flat_map(|name| cycle.cluster.placements_with_claim(&pod.namespace, name));
    users.any(|placement| placement.nodes.iter().any(|(index, _)| index != at.index))
        || neighbours.any(|other| other.class.claim_names().any(|name| exclusive.contains(name)))
}

impl Filter for VolumeRestrictions {
    fn active(&self, _: &Cycle, pod: &Requirements) -> bool {
        !pod.volumes.is_empty()
    }

    fn filter(&self, cycle: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        if has_disk_conflict(pod, at) {
            return Verdict::unschedulable("node(s) had no available disk");
        }
        if has_claim_conflict(cycle, pod, at) {
            let reason = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode \
                already in-use by another pod";
            return Verdict::unschedulable(reason);
        }
        Verdict::Fit
    }
}
