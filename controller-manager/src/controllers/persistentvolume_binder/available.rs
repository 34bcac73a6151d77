//! Available volumes in order of preference, so that a claim need not scan them all.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::Event;
use keelson_rules::quantity::Quantity;
use keelson_rules::volumes;

use crate::triggers;

/// The number of distinct access modes.
const ACCESS_MODES: usize = 4;

/// Storage class, number of access modes, capacity, name.
type Rank = (String, usize, Option<Quantity>, Option<String>);

#[derive(Default)]
pub(super) struct Available(BTreeMap<Rank, Arc<PersistentVolume>>);

fn rank(volume: &PersistentVolume) -> Rank {
    let spec = volume.spec.as_ref();
    let modes = spec
        .and_then(|spec| spec.access_modes.as_ref())
        .map_or(0, Vec::len);
    (
        volumes::volume_class(volume).to_owned(),
        modes.min(ACCESS_MODES),
        spec.and_then(volumes::capacity),
        volume.metadata.name.clone(),
    )
}

impl Available {
    pub(super) fn apply(&mut self, event: &Event<PersistentVolume>) {
        let (before, after) = triggers::before_and_after(event);
        if let Some(volume) = before {
            self.0.remove(&rank(volume));
        }
        if let Some(volume) = after.filter(|volume| volumes::is_available(volume)) {
            self.0.insert(rank(volume), volume.clone());
        }
    }

    pub(super) fn best_for(&self, claim: &PersistentVolumeClaim) -> Option<Arc<PersistentVolume>> {
        let from = |modes, size| (volumes::claim_class(claim).to_owned(), modes, size, None);
        let size = Some(volumes::requested(claim));
        let large_enough =
            (0..=ACCESS_MODES).flat_map(|modes| self.0.range(from(modes, size)..from(modes + 1, None)));
        large_enough
            .map(|(_, volume)| volume)
            .find(|volume| volumes::is_available_for(volume, claim))
            .cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn prefers_the_smallest_sufficient_volume() {
        let mut available = Available::default();
        for size in ["10Gi", "1Gi", "2Gi"] {
            let spec = json!({"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]});
            let volume = json!({"metadata": {"name": size}, "spec": spec, "status": {"phase": "Available"}});
            available.apply(&Event::Added(Arc::new(object(volume))));
        }
        let claim = object(json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}));
        for expected in ["2Gi", "10Gi"] {
            let best = available.best_for(&claim).unwrap();
            assert_eq!(best.metadata.name.as_deref(), Some(expected));
            available.apply(&Event::Deleted(best));
        }
        assert_eq!(available.best_for(&claim), None);
    }
}
