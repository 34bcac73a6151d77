//! Device taint eviction: deletes pods that use a device with a NoExecute taint which their claim does not tolerate.
//!
//! Taints come from ResourceSlices and DeviceTaintRules, which are read from the API server before each eviction.

mod due;
mod rule_status;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, ResourceClaim, ResourceSlice};
use keelson_client::{Event, Informer, Key, Object};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Note, Now, Plan, Queue};
use keelson_rules::devices;
use keelson_rules::kinds::DeviceTaintRule;
use keelson_rules::taints;
use kube::{Api, Client};
use parking_lot::Mutex;

use self::due::{Deadline, rule_deadlines, rule_taints};
use self::rule_status::Selected;
use crate::context::Context;
use crate::controllers::resource_claim::{BY_CONSUMER, by_consumer};
use crate::pod_cache::CachedPod;
use crate::removal::{Pace, RECHECK_DELAY, Waits, disrupt};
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
        client: context.client.clone(),
        executor: context.executor(NAME),
        tainted: Waits::default(),
        pace: Pace::default(),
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
    context.drive(NAME, queue, workers, move |key: Key| {
        let devices = devices.clone();
        async move { devices.sync(&key).await }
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
    triggers::on_slow_pass(&rules, &queue, |_| true);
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
    client: Client,
    executor: Executor,
    /// The claims with a taint that will evict their users.
    tainted: Waits<Key>,
    pace: Pace,
}

/// The object that a taint comes from.
enum Source {
    Slice(Arc<ResourceSlice>),
    Rule(Arc<DeviceTaintRule>),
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

    /// The taints that will evict the users of a claim.
    fn deadlines(&self, claim: &ResourceClaim) -> Vec<(Deadline, Source)> {
        let mut all = Vec::new();
        for device in devices::allocated(claim) {
            let pool = self.slices.by_index(BY_POOL, &pool_of_device(device));
            for slice in current_slices(&pool) {
                let deadlines = due::slice_deadlines(device, &slice.spec);
                all.extend(deadlines.map(|deadline| (deadline, Source::Slice(slice.clone()))));
            }
        }
        for rule in self
            .rules()
            .iter()
            .filter(|rule| rule.spec.taint.effect == taints::NO_EXECUTE)
        {
            all.extend(rule_deadlines(claim, rule).map(|deadline| (deadline, Source::Rule(rule.clone()))));
        }
        all
    }

    async fn sync(&self, key: &Key) -> Result<Option<Duration>, WorkError> {
        let now = Now::read();
        let claim = self.claims.get_key(key);
        let deadlines = claim.iter().flat_map(|claim| self.deadlines(claim));
        let left = deadlines.map(|(deadline, source)| {
            let waited = self.tainted.waited(key.clone(), now.monotonic);
            (deadline.left(waited, now.wall), source)
        });
        let (Some((left, source)), Some(claim)) = (left.min_by_key(|(left, _)| *left), claim) else {
            self.tainted.end(key);
            return Ok(None);
        };
        if !left.is_zero() {
            return Ok(Some(left));
        }
        let mut outcome = Ok(None);
        for pod in self.users(&claim) {
            // The futures are boxed, because nearly every claim needs neither.
            if !Box::pin(self.is_confirmed(&source)).await? {
                return outcome.and(Ok(Some(RECHECK_DELAY)));
            }
            self.note_eviction(&claim, &pod);
            let result = Box::pin(self.executor.execute(evict(&pod, Timestamp::now()))).await;
            outcome = outcome.and(result.map(|()| None).map_err(WorkError::from));
        }
        outcome
    }

    /// Waits for the next turn, and then checks that the API server has the same taint as the cache.
    async fn is_confirmed(&self, source: &Source) -> Result<bool, kube::Error> {
        self.pace.turn().await;
        match source {
            Source::Slice(slice) => has_same_spec(&self.client, slice.as_ref()).await,
            Source::Rule(rule) => has_same_spec(&self.client, rule.as_ref()).await,
        }
    }

    fn note_eviction(&self, claim: &ResourceClaim, pod: &CachedPod) {
        for rule in self.rules() {
            if rule.spec.taint.effect == taints::NO_EXECUTE && rule_deadlines(claim, &rule).next().is_some() {
                let mut evicted = self.evicted.lock();
                let planned = &mut evicted.entry(rule.metadata.uid.clone()).or_default().planned;
                planned.insert(pod.identity.uid.clone());
            }
        }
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
            if rule_deadlines(&claim, rule).next().is_some() {
                selected.pods.extend(triggers::keys(&self.users(&claim)));
            }
        }
        let pools = BTreeSet::from_iter(self.slices.list().iter().map(|slice| pool_of_slice(slice)));
        for pool in pools {
            for slice in current_slices(&self.slices.by_index(BY_POOL, &pool)) {
                let slice = &slice.spec;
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
fn current_slices(pool: &[Arc<ResourceSlice>]) -> impl Iterator<Item = &Arc<ResourceSlice>> {
    let generation = pool.iter().map(|slice| slice.spec.pool.generation).max();
    pool.iter()
        .filter(move |slice| Some(slice.spec.pool.generation) == generation)
}

async fn has_same_spec<K: Object>(client: &Client, cached: &K) -> Result<bool, kube::Error> {
    let live = Api::<K>::all(client.clone())
        .get_metadata_opt(&Key::of(cached).name)
        .await?;
    let cached = cached.meta();
    Ok(live
        .is_some_and(|live| live.metadata.uid == cached.uid && live.metadata.generation == cached.generation))
}

fn evict(pod: &CachedPod, now: Timestamp) -> Plan {
    let message = "Device Taint manager: deleting due to NoExecute taint";
    let mut actions = disrupt(pod, "DeletionByDeviceTaintManager", message, now);
    if let Some(deletion) = actions.last_mut() {
        deletion.on_success = Some(Note::normal(
            pod,
            "DeviceTaintManagerEviction",
            "Marking for deletion",
        ));
    }
    Plan::of(actions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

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
}
