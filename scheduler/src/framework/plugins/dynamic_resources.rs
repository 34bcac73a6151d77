//! DynamicResources: every ResourceClaim of the pod is, or can be, allocated devices that the node reaches.

use super::{Cycle, Filter, Made, NodeView, Row, Scope, Verdict};
use crate::cache::devices::Allocator;
use crate::model::class::{Class, Requirements};
use crate::model::hint::Change;

pub(crate) const ROW: Row = Row {
    name: "DynamicResources",
    weight: 0,
    scope: Scope::Cluster,
    make: |_| Made {
        filter: Some(Box::new(DynamicResources)),
        score: None,
    },
    hint: |change, _| matches!(change, Change::Devices) || change.offers_new_labels(),
};

struct DynamicResources;

impl Filter for DynamicResources {
    fn prepare(&self, cycle: &mut Cycle, pod: &Class) -> Option<Verdict> {
        if !pod.device_claims.is_empty() {
            match Allocator::new(&cycle.cluster.objects.devices, pod) {
                Ok(allocator) => cycle.devices = Some(allocator),
                Err(error) => return Some(Verdict::unresolvable(error.to_string())),
            }
        }
        None
    }

    fn active(&self, cycle: &Cycle, _: &Requirements) -> bool {
        cycle.devices.is_some()
    }

    fn filter(&self, cycle: &Cycle, _: &Requirements, at: NodeView) -> Verdict {
        let error = cycle
            .devices
            .as_ref()
            .and_then(|allocator| allocator.allocate(at.node).err());
        error.map_or(Verdict::Fit, |error| Verdict::unresolvable(error.to_string()))
    }
}
