//! VolumeBinding: the node reaches the volumes of the pod's bound claims, and can serve its unbound ones.
//! Prefers the nodes where those use the smallest share of the storage, unless a shape says otherwise.

use super::node_resources_fit::along;
use super::{Cycle, Filter, MAX_NODE_SCORE, Made, NodeView, Reasons, Row, Scope, Score, Verdict};
use crate::cache::cluster::Cluster;
use crate::cache::objects::Objects;
use crate::cache::unbound_claims::UnboundClaims;
use crate::model::class::{Class, Requirements};
use crate::model::hint::Change;
use crate::model::pod::Pod;
use crate::model::volume::{Claim, Volume};

pub(crate) const ROW: Row = Row {
    name: "VolumeBinding",
    weight: 1,
    scope: Scope::Cluster,
    make: |_| Made {
        filter: Some(Box::new(VolumeBinding)),
        score: Some(Box::new(StorageScore(vec![(0, MAX_NODE_SCORE), (100, 0)]))),
    },
    hint: |change, _| matches!(change, Change::Storage) || change.offers_new_labels(),
};

struct VolumeBinding;

/// Whether a claim's class leaves binding until a pod's node is chosen.
fn waits(objects: &Objects, claim: &Claim) -> bool {
    let class = claim
        .storage_class
        .as_ref()
        .and_then(|name| objects.storage_classes.get(name));
    claim.unbound.is_some() && class.is_some_and(|class| class.wait_for_consumer)
}

/// Refuses a pod whose ephemeral volume names a claim that is not its own, such as that of an earlier pod with its
/// name. The filter cannot do this, because it sees only the pod's class.
pub(crate) fn refuse_foreign_claim(cluster: &Cluster, pod: &Pod) -> Option<Verdict> {
    pod.class.volumes.iter().find_map(|volume| {
        let Volume::Claim {
            name,
            ephemeral: true,
        } = volume
        else {
            return None;
        };
        let key = (pod.class.namespace.clone(), name.clone());
        let claim = cluster.objects.claims.get(&key)?;
        let is_own = cluster.details.claim_controllers.get(&key) == Some(&pod.uid.0);
        (!is_own && !claim.lost && !claim.deleting).then(|| {
            let (namespace, pod) = (&key.0, pod.full_name());
            Verdict::unresolvable(format!(
                "PVC {namespace}/{name} was not created for pod {pod} (pod is not owner)"
            ))
        })
    })
}

impl Filter for VolumeBinding {
    fn prepare(&self, cycle: &mut Cycle, pod: &Class) -> Option<Verdict> {
        let objects = &cycle.cluster.objects;
        let mut immediate = false;
        for (name, claim) in objects.claims_of(pod) {
            let is_ephemeral = || {
                pod.volumes
                    .iter()
                    .any(|v| matches!(v, Volume::Claim { name: n, ephemeral: true } if **n == *name))
            };
            let reason = match claim {
                None if is_ephemeral() => {
                    format!(
                        "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
                    )
                }
                None => format!("persistentvolumeclaim \"{name}\" not found"),
                Some(claim) if claim.lost => {
                    format!(
                        "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{}\"",
                        { claim.volume_name.as_deref().unwrap_or_default() }
                    )
                }
                Some(claim) if claim.deleting => format!("persistentvolumeclaim \"{name}\" is being deleted"),
                Some(claim) => {
                    immediate |= !claim.bound && !waits(objects, claim);
                    continue;
                }
            };
            return Some(Verdict::unresolvable(reason));
        }
        cycle.unbound_claims = UnboundClaims::new(objects, pod);
        immediate.then(|| Verdict::unresolvable("pod has unbound immediate PersistentVolumeClaims"))
    }

    fn active(&self, _: &Cycle, pod: &Requirements) -> bool {
        !pod.volumes.is_empty()
    }

    fn filter(&self, cycle: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        let objects = &cycle.cluster.objects;
        let mut names = objects
            .claims_of(pod)
            .filter_map(|(_, claim)| claim?.volume_name.as_ref());
        let bound = names.find_map(|name| match objects.volumes.get(name) {
            None => Some("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"),
            Some(volume) if volume.is_reachable(&at.node.name, &at.node.labels) => None,
            Some(_) => Some("node(s) didn't match PersistentVolume's node affinity"),
        });
        let unbound = cycle.unbound_claims.choose(at.node).err();
        let unbound = unbound.map(|reason| reason.to_string().into());
        let reasons: Reasons = bound.map(Into::into).into_iter().chain(unbound).collect();
        if reasons.is_empty() {
            Verdict::Fit
        } else {
            Verdict::Unresolvable(reasons)
        }
    }
}

/// Points (utilization 0..=100, score 0..=100), by utilization.
pub(crate) struct StorageScore(pub Vec<(i64, i64)>);

impl Score for StorageScore {
    fn active(&self, cycle: &Cycle, _: &Requirements) -> bool {
        !cycle.unbound_claims.is_empty()
    }

    /// The rounded mean over the storage classes.
    fn score(&self, cycle: &Cycle, _: &Requirements, at: NodeView) -> i64 {
        let percentages = cycle.unbound_claims.utilization(at.node, &cycle.cluster.details);
        let sum: i64 = percentages.iter().map(|percent| along(&self.0, *percent)).sum();
        let count = percentages.len().max(1) as i64;
        (sum + count / 2) / count
    }
}
