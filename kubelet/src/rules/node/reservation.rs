//! Refuses to hold back more of a resource than the machine has.

use super::object::{self, Facts};
use crate::quantity;
use keelson_machinery::quantity::Quantity;

/// The first resource whose reservations and hard eviction threshold exceed its capacity.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid Node Allocatable configuration. Resource {resource:?} has a reservation of {reserved} but capacity of \
     {capacity}. Expected capacity >= reservation; lower systemReserved, kubeReserved or evictionHard"
)]
pub(crate) struct AboveCapacity {
    resource: String,
    reserved: String,
    capacity: String,
}

pub(crate) fn require_within_capacity(facts: &Facts) -> Result<(), AboveCapacity> {
    for (resource, capacity) in object::capacity(facts) {
        let total = quantity::value(&capacity).max(0).unsigned_abs();
        let kept = match resource.as_str() {
            "memory" => facts.thresholds.memory_kept(total),
            // The file system could not be measured.
            "ephemeral-storage" if total == 0 => continue,
            "ephemeral-storage" => facts.thresholds.disk_kept(total),
            _ => 0,
        };
        let given = facts
            .reserved
            .get(&resource)
            .map_or("0", |amount| amount.0.as_str());
        let kept = Quantity::from_bytes(i64::try_from(kept).unwrap_or(i64::MAX));
        let reserved = Quantity::parse_or_zero(given).add(&kept);
        if reserved > Quantity::parse_or_zero(&capacity.0) {
            return Err(AboveCapacity {
                resource,
                reserved: reserved.to_string(),
                capacity: capacity.0,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_only_a_reservation_above_capacity() {
        for (resource, amount, fits) in [
            ("memory", "500Mi", true),
            ("memory", "1Gi", true),
            ("memory", "500Gi", false),
            ("cpu", "2", true),
            ("cpu", "2001m", false),
            ("pid", "1000", true),
        ] {
            let mut facts = Facts::default();
            (facts.machine.cpus, facts.machine.memory_bytes) = (2, 1 << 30);
            let given = k8s_openapi::apimachinery::pkg::api::resource::Quantity(amount.to_owned());
            facts.reserved.insert(resource.to_owned(), given);
            assert_eq!(
                require_within_capacity(&facts).is_ok(),
                fits,
                "{resource} {amount}"
            );
        }
    }
}
