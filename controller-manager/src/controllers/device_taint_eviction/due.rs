//! Decides when the taint of a device evicts the users of a claim. Pure.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSliceSpec,
};
use keelson_rules::kinds::DeviceTaintRule;
use keelson_rules::{devices, taints};

/// The end of the toleration of one taint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    tolerated: Duration,
    /// Counted from the taint's `timeAdded`, in Unix seconds.
    at_s: i64,
}

impl Deadline {
    /// The toleration must also have passed while this process watched, which it has done for `waited`.
    pub(super) fn left(self, waited: Duration, now: Timestamp) -> Duration {
        let left_s = self.at_s.saturating_sub(now.as_second()).max(0).unsigned_abs();
        self.tolerated
            .saturating_sub(waited)
            .max(Duration::from_secs(left_s))
    }
}

/// The deadlines of the taints that a slice has for an allocated device.
pub(super) fn slice_deadlines<'a>(
    allocated: &'a DeviceRequestAllocationResult,
    slice: &'a ResourceSliceSpec,
) -> impl Iterator<Item = Deadline> {
    let device = slice
        .devices
        .iter()
        .flatten()
        .find(|device| device.name == allocated.device);
    let all = device
        .into_iter()
        .flat_map(|device| device.taints.iter().flatten());
    all.filter(|taint| taint.effect == taints::NO_EXECUTE)
        .filter_map(|taint| deadline(allocated, taint))
}

/// The claim's devices that a rule selects, with its taint. They need not be published any more.
pub(super) fn rule_taints<'a>(
    claim: &'a ResourceClaim,
    rule: &'a DeviceTaintRule,
) -> impl Iterator<Item = (&'a DeviceRequestAllocationResult, DeviceTaint)> {
    let all = devices::allocated(claim).iter();
    all.filter_map(move |one| {
        Some((
            one,
            devices::rule_taint(rule, &one.driver, &one.pool, &one.device)?,
        ))
    })
}

/// The deadlines that a rule would set with the effect NoExecute.
pub(super) fn rule_deadlines<'a>(
    claim: &'a ResourceClaim,
    rule: &'a DeviceTaintRule,
) -> impl Iterator<Item = Deadline> {
    rule_taints(claim, rule).filter_map(|(device, mut taint)| {
        taints::NO_EXECUTE.clone_into(&mut taint.effect);
        deadline(device, &taint)
    })
}

/// `None` if any toleration of the taint has no time limit.
fn deadline(allocated: &DeviceRequestAllocationResult, taint: &DeviceTaint) -> Option<Deadline> {
    let tolerations = allocated.tolerations.iter().flatten();
    let mut limits = Vec::new();
    for toleration in tolerations.filter(|toleration| devices::tolerates(toleration, taint)) {
        let is_for_any_effect = toleration.effect.as_deref() != Some(taints::NO_EXECUTE);
        limits.push((is_for_any_effect, toleration.toleration_seconds?));
    }
    // Upstream ignores tolerations without an effect here, so they must not shorten one that names it.
    let tolerated_s = limits.into_iter().min().map_or(0, |(_, seconds)| seconds.max(0));
    let added_s = taint.time_added.as_ref().map_or(0, |time| time.0.as_second());
    Some(Deadline {
        tolerated: Duration::from_secs(tolerated_s.unsigned_abs()),
        at_s: added_s.saturating_add(tolerated_s),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn toleration_runs_only_while_it_is_watched() {
        let allocated = object(json!({"tolerations": [{"operator": "Exists", "tolerationSeconds": 60}]}));
        let taint = object(json!({"key": "k", "effect": "NoExecute", "timeAdded": at(100)}));
        let deadline = deadline(&allocated, &taint).unwrap();
        for (waited_s, now_s, expected_s) in [(0, 100, 60), (0, 9_000, 60), (60, 9_060, 0), (500, 120, 40)] {
            assert_eq!(
                deadline.left(Duration::from_secs(waited_s), at(now_s)).as_secs(),
                expected_s
            );
        }
    }

    #[test]
    fn tolerations_delay_or_prevent_eviction() {
        let of_effect = |seconds: Option<i64>| {
            json!({"operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": seconds})
        };
        for (effect, tolerations, expected) in [
            ("NoSchedule", json!([]), None),
            ("NoExecute", json!([]), Some(100)),
            (
                "NoExecute",
                json!([{"operator": "Exists", "tolerationSeconds": 30}]),
                Some(130),
            ),
            ("NoExecute", json!([{"operator": "Exists"}]), None),
            ("NoExecute", json!([of_effect(Some(30)), of_effect(None)]), None),
            (
                "NoExecute",
                json!([of_effect(Some(60)), of_effect(Some(30))]),
                Some(130),
            ),
            (
                "NoExecute",
                json!([of_effect(Some(60)), {"operator": "Exists", "tolerationSeconds": 30}]),
                Some(160),
            ),
        ] {
            let device =
                json!({"name": "d", "taints": [{"key": "k", "effect": effect, "timeAdded": at(100)}]});
            let slice = object(json!({"devices": [device]}));
            let allocated = object(json!({"device": "d", "tolerations": tolerations}));
            assert_eq!(
                slice_deadlines(&allocated, &slice)
                    .map(|deadline| deadline.at_s)
                    .min(),
                expected
            );
        }
    }

    #[test]
    fn rule_evicts_the_users_of_selected_devices_that_do_not_tolerate_it() {
        let taint = json!({"key": "k", "effect": "None", "timeAdded": at(100)});
        let rule = object(json!({"spec": {"deviceSelector": {"device": "d"}, "taint": taint}}));
        let toleration = json!({"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5});
        for (device, expected) in [
            (json!({"device": "d"}), Some(100)),
            (json!({"device": "d", "tolerations": [toleration]}), Some(105)),
            (json!({"device": "other"}), None),
        ] {
            let claim = object(json!({"status": {"allocation": {"devices": {"results": [device]}}}}));
            assert_eq!(
                rule_deadlines(&claim, &rule).map(|deadline| deadline.at_s).min(),
                expected
            );
        }
    }
}
