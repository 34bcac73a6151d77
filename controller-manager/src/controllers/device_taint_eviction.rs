//! Device taint eviction: deletes pods that use a device with a NoExecute taint which their claim does not tolerate.
//!
//! Taints come from ResourceSlices. DeviceTaintRules are not read.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, ResourceClaim, ResourceSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::Key;
use keelson_controller::{Action, Note, Plan, Queue, Verb};
use keelson_rules::devices;
use keelson_rules::taints;
use serde_json::json;

use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

const NAME: &str = "device-taint-eviction-controller";
/// Index of slices and allocated claims by driver and pool.
const BY_POOL: &str = "pool";

fn pool_of_slice(slice: &ResourceSlice) -> String {
    format!("{}/{}", slice.spec.driver, slice.spec.pool.name)
}

fn pool_of_device(device: &DeviceRequestAllocationResult) -> String {
    format!("{}/{}", device.driver, device.pool)
}

/// Starts the controller.
pub fn start(context: &Context) {
    let (claims, slices) = (
        context.informer::<ResourceClaim>(),
        context.informer::<ResourceSlice>(),
    );
    let (pods, queue) = (context.cached_pods(), Queue::default());
    slices.add_index(BY_POOL, |slice| vec![pool_of_slice(slice)]);
    claims.add_index(BY_POOL, |claim| {
        devices::allocated(claim).iter().map(pool_of_device).collect()
    });
    triggers::on_self(&claims, &queue);
    let all = claims.clone();
    triggers::on_change(&slices, &queue, move |event| {
        triggers::keys(&all.by_index(BY_POOL, &pool_of_slice(event.object())))
    });
    let workers = context.config.concurrent.device_taint_eviction_syncs;
    context.run_each(NAME, &claims, queue, workers, move |claim, now| {
        let deadlines = devices::allocated(claim)
            .iter()
            .filter_map(|device| deadline_s(device, &slices.by_index(BY_POOL, &pool_of_device(device))));
        let Some(deadline_s) = deadlines.min() else {
            return Plan::nothing();
        };
        if deadline_s > now.as_second() {
            return Plan::after(Duration::from_secs(deadline_s.abs_diff(now.as_second())));
        }
        let users = devices::reserving_pods(claim).filter_map(|user| {
            let pod = pods.get(&Key::of(claim).namespace, &user.name)?;
            (pod.identity.uid.as_ref() == Some(&user.uid) && pods::is_active(&pod)).then_some(pod)
        });
        Plan::of(users.flat_map(|pod| evict(&pod, now)).collect())
    });
}

/// When the users of an allocated device must be evicted, in Unix seconds.
fn deadline_s(allocated: &DeviceRequestAllocationResult, pool: &[Arc<ResourceSlice>]) -> Option<i64> {
    let generation = pool.iter().map(|slice| slice.spec.pool.generation).max()?;
    let current = pool
        .iter()
        .filter(|slice| slice.spec.pool.generation == generation);
    let device = current
        .flat_map(|slice| slice.spec.devices.iter().flatten())
        .find(|device| device.name == allocated.device)?;
    let evicting = device
        .taints
        .iter()
        .flatten()
        .filter(|taint| taint.effect == taints::NO_EXECUTE);
    let deadlines = evicting.filter_map(|taint| {
        let matching: Vec<_> = allocated
            .tolerations
            .iter()
            .flatten()
            .filter(|toleration| devices::tolerates(toleration, taint))
            .collect();
        let tolerated_s = if matching.is_empty() {
            0
        } else {
            matching
                .iter()
                .filter_map(|toleration| toleration.toleration_seconds)
                .min()?
        };
        let added_s = taint.time_added.as_ref().map_or(0, |time| time.0.as_second());
        Some(added_s.saturating_add(tolerated_s.max(0)))
    });
    deadlines.min()
}

fn evict(pod: &CachedPod, now: Timestamp) -> [Action; 2] {
    let patch = json!({"status": {"conditions": [{
        "type": "DisruptionTarget", "status": "True", "reason": "DeletionByDeviceTaintManager",
        "message": "Device Taint manager: deleting due to NoExecute taint", "lastTransitionTime": Time(now),
    }]}});
    [
        Action::patch(Verb::StrategicPatch, pod, patch)
            .to_subresource("status")
            .tolerating(&[404]),
        Action::delete(pod).on_success(Note::normal(
            pod,
            "DeviceTaintManagerEviction",
            "Marking for deletion",
        )),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn tolerations_delay_or_prevent_eviction() {
        for (effect, tolerations, expected) in [
            ("NoSchedule", json!([]), None),
            ("NoExecute", json!([]), Some(100)),
            (
                "NoExecute",
                json!([{"operator": "Exists", "tolerationSeconds": 30}]),
                Some(130),
            ),
            ("NoExecute", json!([{"operator": "Exists"}]), None),
        ] {
            let device =
                json!({"name": "d", "taints": [{"key": "k", "effect": effect, "timeAdded": at(100)}]});
            let pool = [Arc::new(object(json!({"spec": {"devices": [device]}})))];
            assert_eq!(
                deadline_s(&object(json!({"device": "d", "tolerations": tolerations})), &pool),
                expected
            );
        }
    }
}
