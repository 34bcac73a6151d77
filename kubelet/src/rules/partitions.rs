//! Decides whether DRA devices overlap those that are still prepared for other pods. Pure.
//!
//! The partitions of one piece of hardware have different names, and draw on the same counters of their pool.

use crate::quantity;
use k8s_openapi::api::resource::v1::{ResourceSlice, ResourceSliceSpec};
use std::collections::{BTreeMap, BTreeSet};

/// The pool, the counter set and the counter.
type CounterId<'a> = (&'a str, &'a str, &'a str);

/// A counter that `wanted` needs and that does not suffice for `held` too, as `POOL/SET/COUNTER`.
///
/// The slices belong to one driver. Devices are named `POOL/DEVICE`.
pub(crate) fn exhausted_counter(
    slices: &[ResourceSlice],
    wanted: &BTreeSet<String>,
    held: &BTreeSet<String>,
) -> Option<String> {
    let specs = || slices.iter().map(|slice| &slice.spec);
    let is_current = |spec: &&ResourceSliceSpec| {
        !specs()
            .any(|other| other.pool.name == spec.pool.name && other.pool.generation > spec.pool.generation)
    };
    let mut capacity = BTreeMap::<CounterId<'_>, i128>::new();
    let mut used = BTreeMap::<CounterId<'_>, i128>::new();
    let (mut needed, mut contested) = (BTreeSet::new(), BTreeSet::new());
    for spec in specs().filter(is_current) {
        let pool = spec.pool.name.as_str();
        for set in spec.shared_counters.iter().flatten() {
            for (name, counter) in &set.counters {
                let id = (pool, set.name.as_str(), name.as_str());
                capacity.insert(id, i128::from(quantity::milli(&counter.value)));
            }
        }
        for device in spec.devices.iter().flatten() {
            let full_name = format!("{pool}/{}", device.name);
            let drawn = if held.contains(&full_name) {
                &mut contested
            } else if wanted.contains(&full_name) {
                &mut needed
            } else {
                continue;
            };
            for set in device.consumes_counters.iter().flatten() {
                for (name, counter) in &set.counters {
                    let id = (pool, set.counter_set.as_str(), name.as_str());
                    *used.entry(id).or_default() += i128::from(quantity::milli(&counter.value));
                    drawn.insert(id);
                }
            }
        }
    }
    for id in needed.intersection(&contested) {
        if capacity.get(id).is_some_and(|most| used.get(id) > Some(most)) {
            let (pool, set, name) = id;
            return Some(format!("{pool}/{set}/{name}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn slice(generation: i64, field: &str, items: &Value) -> ResourceSlice {
        let pool = json!({"name": "p", "generation": generation, "resourceSliceCount": 2});
        from_value(json!({"spec": {"driver": "d", "pool": pool, field: items}})).unwrap()
    }

    #[test]
    fn partition_waits_only_for_those_that_it_overlaps() {
        let memory = |amount: &str| json!({"memory": {"value": amount}});
        let device = |name: &str, amount: &str| {
            let consumed = json!({"counterSet": "gpu", "counters": memory(amount)});
            json!({"name": name, "consumesCounters": [consumed]})
        };
        let set = |amount: &str| json!([{"name": "gpu", "counters": memory(amount)}]);
        let devices =
            json!([device("whole", "8Gi"), device("a", "4Gi"), device("b", "4Gi"), {"name": "other"}]);
        let slices = [
            slice(2, "sharedCounters", &set("8Gi")),
            slice(2, "devices", &devices),
            slice(1, "sharedCounters", &set("1Gi")),
        ];
        for (wanted, held, waits) in [
            ("a", "whole", true),
            ("whole", "b", true),
            ("a", "b", false),
            ("whole", "whole", false),
            ("whole", "other", false),
            ("other", "whole", false),
        ] {
            let [new, old] = [wanted, held].map(|name| BTreeSet::from([format!("p/{name}")]));
            let counter = exhausted_counter(&slices, &new, &old);
            assert_eq!(
                counter.as_deref(),
                waits.then_some("p/gpu/memory"),
                "{wanted} {held}"
            );
        }
    }
}
