//! Device taint eviction: deletes pods that use a device with a NoExecute taint which their claim does not tolerate.
//!
//! Taints come from ResourceSlices and DeviceTaintRules.

mod rule_status;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice, ResourceSliceSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Action, Note, Plan, Queue, Verb};
use keelson_rules::devices;
use keelson_rules::kinds::DeviceTaintRule;
use keelson_rules::taints;
use parking_lot::Mutex;
use serde_json::json;

use self::rule_status::Selected;
use crate::context::Context;
use crate::controllers::resource_claim::{BY_CONSUMER, by_consumer};
use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

const NAME: &str = "device-taint-eviction-controller";
/// Index of slices and allocated claims by driver and pool.
const BY_POOL: &str = "pool";
/// Batches the changes of a rule's status, and lets the scheduler see a new rule before its status says that it is done.
const STATUS_DELAY: Duration = Duration::from_secs(2);

fn pool_of_slice(slice: &ResourceSlice) -> String {
    format!("{}/{}", slice.spec.driver, slice.spec.pool.name)
}

fn pool_of_device(device: &DeviceRequestAllocationResult) -> String {
    format!("{}/{}", device.driver, device.pool)
}

fn may_use_devices(pod: &CachedPod) -> bool {
    pods::is_active(pod) && !pods::node_name(pod).is_empty()
}

/// The uid of a pod that becomes a user of its claims by this event. The claims need not change with it.
fn new_user(event: &Event<CachedPod>) -> Option<&str> {
    let (before, after) = triggers::before_and_after(event);
    let pod = after.filter(|pod| may_use_devices(pod))?;
    let was_user = before.is_some_and(|old| old.identity.uid == pod.identity.uid && may_use_devices(old));
    pod.identity.uid.as_deref().filter(|_| !was_user)
}

/// Starts the controller.
pub fn start(context: &Context) {
    let devices = Arc::new(Devices {
        claims: context.informer(),
        slices: context.informer(),
        pods: context.cached_pods(),
        rules: OnceLock::new(),
        evicted: Mutex::default(),
    });
    let (claims, queue) = (devices.claims.clone(), Queue::default());
    devices
        .slices
        .add_index(BY_POOL, |slice| vec![pool_of_slice(slice)]);
    claims.add_index(BY_POOL, |claim| {
        devices::allocated(claim).iter().map(pool_of_device).collect()
    });
    claims.add_index(BY_CONSUMER, by_consumer);
    triggers::on_self(&claims, &queue);
    let all = claims.clone();
    triggers::on_change(&devices.pods, &queue, move |event| {
        new_user(event).map_or_else(Vec::new, |uid| triggers::keys(&all.by_index(BY_CONSUMER, uid)))
    });
    let all = claims.clone();
    triggers::on_change(&devices.slices, &queue, move |event| {
        triggers::keys(&all.by_index(BY_POOL, &pool_of_slice(event.object())))
    });
    let (shared, claim_queue) = (devices.clone(), queue.clone());
    context.once_served::<DeviceTaintRule>(move |context| follow_rules(context, shared, &claim_queue));
    let workers = context.config.concurrent.device_taint_eviction_syncs;
    context.run_each(NAME, &claims, queue, workers, move |claim, now| {
        devices.plan(claim, now)
    });
}

/// Applies the rules to the claims, and maintains their status.
fn follow_rules(context: &Context, devices: Arc<Devices>, claim_queue: &Queue<Key>) {
    let rules = devices.rules.get_or_init(|| context.informer()).clone();
    let shared = devices.clone();
    triggers::on_change(&rules, claim_queue, move |event| {
        let mut claims = Vec::new();
        match event {
            Event::Deleted(rule) => drop(shared.evicted.lock().remove(&rule.metadata.uid)),
            Event::Modified { old, new } if old.spec == new.spec => {}
            _ => claims = shared.claims.list(),
        }
        claims.retain(|claim| rule_taints(claim, event.object()).next().is_some());
        triggers::keys(&claims)
    });
    let queue = Queue::default();
    let (own, all) = (queue.clone(), rules.clone());
    rules.on(move |event| own.add_after(Key::of(event.object().as_ref()), STATUS_DELAY));
    let own = queue.clone();
    devices.claims.on(move |event| {
        let (before, after) = triggers::before_and_after(event);
        for rule in all.list() {
            let mut claims = before.into_iter().chain(after);
            if claims.any(|claim| rule_taints(claim, &rule).next().is_some()) {
                own.add_after(Key::of(rule.as_ref()), STATUS_DELAY);
            }
        }
    });
    let (own, shared) = (queue.clone(), devices.clone());
    devices.pods.on(move |event| {
        if let (Some(old), new) = triggers::before_and_after(event)
            && pods::is_active(old)
            && new.is_none_or(|new| !pods::is_active(new))
        {
            let rules = shared.count_end(event.object());
            rules
                .into_iter()
                .for_each(|rule| own.add_after(rule, STATUS_DELAY));
        }
    });
    context.run_each("device_taint_rule_status", &rules, queue, 1, move |rule, now| {
        match rule_status::is_final(rule) {
            true => Plan::nothing(),
            false => rule_status::reconcile(rule, &devices.selected(rule), now),
        }
    });
}

struct Devices {
    claims: Informer<ResourceClaim>,
    slices: Informer<ResourceSlice>,
    pods: Informer<CachedPod>,
    /// Empty while the API server does not serve them.
    rules: OnceLock<Informer<DeviceTaintRule>>,
    /// By the uid of the rule.
    evicted: Mutex<HashMap<Option<String>, Evictions>>,
}

/// The evictions for one rule.
#[derive(Default)]
struct Evictions {
    /// The uids of the pods whose deletion is planned and not seen yet.
    planned: HashSet<Option<String>>,
    done: usize,
}

impl Devices {
    fn rules(&self) -> Vec<Arc<DeviceTaintRule>> {
        self.rules.get().map(Informer::list).unwrap_or_default()
    }

    fn plan(&self, claim: &ResourceClaim, now: Timestamp) -> Plan {
        let mut rules = self.rules();
        rules.retain(|rule| rule.spec.taint.effect == taints::NO_EXECUTE);
        let of_slices = devices::allocated(claim)
            .iter()
            .filter_map(|device| deadline_s(device, &self.slices.by_index(BY_POOL, &pool_of_device(device))));
        let of_rules = rules.iter().filter_map(|rule| rule_deadline_s(claim, rule));
        let Some(deadline_s) = of_slices.chain(of_rules).min() else {
            return Plan::nothing();
        };
        if deadline_s > now.as_second() {
            return Plan::after(Duration::from_secs(deadline_s.abs_diff(now.as_second())));
        }
        let users = self.users(claim);
        for rule in rules.iter().filter(|rule| rule_deadline_s(claim, rule).is_some()) {
            let mut evicted = self.evicted.lock();
            let planned = &mut evicted.entry(rule.metadata.uid.clone()).or_default().planned;
            planned.extend(users.iter().map(|pod| pod.identity.uid.clone()));
        }
        Plan::of(users.iter().flat_map(|pod| evict(pod, now)).collect())
    }

    /// The bound, active pods that have reserved the claim.
    fn users(&self, claim: &ResourceClaim) -> Vec<Arc<CachedPod>> {
        let users = devices::reserving_pods(claim).filter_map(|user| {
            let pod = self.pods.get(&Key::of(claim).namespace, &user.name)?;
            (pod.identity.uid.as_ref() == Some(&user.uid) && may_use_devices(&pod)).then_some(pod)
        });
        users.collect()
    }

    /// Notes that a pod is no longer active. Returns the rules that evicted it.
    fn count_end(&self, pod: &CachedPod) -> Vec<Key> {
        let (mut rules, mut evicted) = (self.rules(), self.evicted.lock());
        rules.retain(|rule| {
            evicted.get_mut(&rule.metadata.uid).is_some_and(|evictions| {
                let was_planned = evictions.planned.remove(&pod.identity.uid);
                evictions.done += usize::from(was_planned);
                was_planned
            })
        });
        triggers::keys(&rules)
    }

    fn selected(&self, rule: &DeviceTaintRule) -> Selected {
        let mut selected = Selected {
            evicted: self
                .evicted
                .lock()
                .get(&rule.metadata.uid)
                .map_or(0, |evictions| evictions.done),
            ..Selected::default()
        };
        for claim in self.claims.list() {
            selected.allocated_devices += rule_taints(&claim, rule).count();
            if rule_deadline_s(&claim, rule).is_some() {
                selected.pods.extend(triggers::keys(&self.users(&claim)));
            }
        }
        let pools = BTreeSet::from_iter(self.slices.list().iter().map(|slice| pool_of_slice(slice)));
        for pool in pools {
            for slice in current_slices(&self.slices.by_index(BY_POOL, &pool)) {
                let all = slice.devices.iter().flatten();
                let taints = all
                    .filter_map(|one| devices::rule_taint(rule, &slice.driver, &slice.pool.name, &one.name));
                selected.published_devices += taints.count();
            }
        }
        selected
    }
}

/// The slices of a pool's latest generation.
fn current_slices(pool: &[Arc<ResourceSlice>]) -> impl Iterator<Item = &ResourceSliceSpec> {
    let specs = pool.iter().map(|slice| &slice.spec);
    let generation = specs.clone().map(|spec| spec.pool.generation).max();
    specs.filter(move |spec| Some(spec.pool.generation) == generation)
}

/// When the taints in its slice evict the users of an allocated device, in Unix seconds.
fn deadline_s(allocated: &DeviceRequestAllocationResult, pool: &[Arc<ResourceSlice>]) -> Option<i64> {
    let device = current_slices(pool)
        .flat_map(|slice| slice.devices.iter().flatten())
        .find(|device| device.name == allocated.device)?;
    let evicting = device
        .taints
        .iter()
        .flatten()
        .filter(|taint| taint.effect == taints::NO_EXECUTE);
    evicting
        .filter_map(|taint| taint_deadline_s(allocated, taint))
        .min()
}

/// The claim's devices that a rule selects, with its taint. They need not be published any more.
fn rule_taints<'a>(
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

/// When a rule with the effect NoExecute would evict the users of a claim.
fn rule_deadline_s(claim: &ResourceClaim, rule: &DeviceTaintRule) -> Option<i64> {
    let deadlines = rule_taints(claim, rule).filter_map(|(device, mut taint)| {
        taints::NO_EXECUTE.clone_into(&mut taint.effect);
        taint_deadline_s(device, &taint)
    });
    deadlines.min()
}

/// `None` if any toleration of the taint has no time limit. As upstream, the limit counts from `timeAdded`.
fn taint_deadline_s(allocated: &DeviceRequestAllocationResult, taint: &DeviceTaint) -> Option<i64> {
    let tolerations = allocated.tolerations.iter().flatten();
    let mut limits = Vec::new();
    for toleration in tolerations.filter(|toleration| devices::tolerates(toleration, taint)) {
        let is_for_any_effect = toleration.effect.as_deref() != Some(taints::NO_EXECUTE);
        limits.push((is_for_any_effect, toleration.toleration_seconds?));
    }
    // Upstream ignores tolerations without an effect here, so they must not shorten one that names it.
    let tolerated_s = limits.into_iter().min().map_or(0, |(_, seconds)| seconds);
    let added_s = taint.time_added.as_ref().map_or(0, |time| time.0.as_second());
    Some(added_s.saturating_add(tolerated_s.max(0)))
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
    fn pod_becomes_a_user_when_it_is_first_seen_bound() {
        let pod = |node: &str| {
            Arc::new(object(
                json!({"metadata": {"uid": "1"}, "spec": {"nodeName": node}}),
            ))
        };
        let change = |old, new| Event::Modified {
            old: pod(old),
            new: pod(new),
        };
        let events = [
            Event::Added(pod("")),
            change("", "n"),
            Event::Added(pod("n")),
            change("n", "n"),
        ];
        assert_eq!(
            events.each_ref().map(new_user),
            [None, Some("1"), Some("1"), None]
        );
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
            let pool = [Arc::new(object(json!({"spec": {"devices": [device]}})))];
            assert_eq!(
                deadline_s(&object(json!({"device": "d", "tolerations": tolerations})), &pool),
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
            assert_eq!(rule_deadline_s(&claim, &rule), expected);
        }
    }
}
