//! DynamicResources: every ResourceClaim of the pod is, or can be, allocated devices that the node reaches.
//! Prefers the nodes that satisfy earlier entries of `firstAvailable`.

use super::{Cycle, Filter, Made, NodeView, Row, Scope, Score, Verdict, default_normalize};
use crate::cache::cluster::NodeIndex;
use crate::cache::devices::Allocator;
use crate::model::class::{Class, Requirements};
use crate::model::hint::Change;

pub(crate) const ROW: Row = Row {
    name: "DynamicResources",
    weight: 2,
    scope: Scope::Cluster,
    make: |_| Made {
        filter: Some(Box::new(DynamicResources)),
        score: Some(Box::new(DynamicResources)),
    },
    hint: |change, _| match change {
        Change::Devices => true,
        Change::NodeUpdated { before, after } if before.allocatable.scalars != after.allocatable.scalars => {
            true
        }
        _ => change.offers_new_labels(),
    },
};

struct DynamicResources;

impl Filter for DynamicResources {
    fn prepare(&self, cycle: &mut Cycle, pod: &Class) -> Option<Verdict> {
        if cycle.cluster.objects.devices.are_needed_by(pod) {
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

impl Score for DynamicResources {
    fn active(&self, cycle: &Cycle, _: &Requirements) -> bool {
        cycle.devices.as_ref().is_some_and(Allocator::has_alternatives)
    }

    fn normalizes(&self) -> bool {
        true
    }

    fn score(&self, cycle: &Cycle, _: &Requirements, at: NodeView) -> i64 {
        cycle
            .devices
            .as_ref()
            .map_or(0, |allocator| allocator.preference(at.node))
    }

    fn normalize(&self, _: &Cycle, _: &[NodeIndex], scores: &mut [i64]) {
        default_normalize(scores, false);
    }
}
