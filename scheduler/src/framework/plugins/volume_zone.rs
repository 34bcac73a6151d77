//! VolumeZone: a volume with zone or region labels is used only by nodes in those zones and regions.

use super::{Cycle, Filter, Made, NodeView, Row, Scope, Verdict, volume_binding};
use crate::model::class::Requirements;

pub(super) const ROW: Row = Row {
    name: "VolumeZone",
    weight: 0,
    scope: Scope::Cluster,
    make: |_| Made {
        filter: Some(Box::new(VolumeZone)),
        score: None,
    },
    hint: volume_binding::ROW.hint,
};

/// Each label, and the one that stands in for it on a node that lacks it.
const LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];
const ZONE: &str = super::pod_topology_spread::ZONE;
const REGION: &str = "topology.kubernetes.io/region";

struct VolumeZone;

impl Filter for VolumeZone {
    fn active(&self, _: &Cycle, pod: &Requirements) -> bool {
        !pod.volumes.is_empty()
    }

    fn filter(&self, cycle: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        let (objects, labels) = (&cycle.cluster.objects, &at.node.labels);
        let mut volumes = objects
            .claims_of(pod)
            .filter_map(|(_, claim)| objects.volumes.get(claim?.volume_name.as_ref()?));
        let is_unzoned = LABELS.iter().all(|(key, _)| labels.get(key).is_none());
        let fits = is_unzoned
            || volumes.all(|volume| {
                LABELS.iter().all(|(key, fallback)| {
                    let own = labels.get(key).or(labels.get(fallback));
                    volume.labels.get(key).is_none_or(|zones| allows(zones, own))
                })
            });
        if fits {
            Verdict::Fit
        } else {
            Verdict::unresolvable("node(s) had no available volume zone")
        }
    }
}

/// A list with an empty entry is malformed, and restricts nothing.
fn allows(zones: &str, own: Option<&str>) -> bool {
    zones.split("__").any(|zone| zone.is_empty() || Some(zone) == own)
}
