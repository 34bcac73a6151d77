//! The scheduler's state and decisions: takes in events, gives out one decision per waiting pod.
//!
//! Pure: no clock, no client. A decided pod is assumed to be on its node at once, and a victim to be terminating, so
//! that the next decision counts them. The driver reports the writes that failed.
//!
//! Invariants: a pod is in the queue, under way (popped, its decision not yet reported), assumed, or placed, and never
//! in two of these; what is assumed counts on its node exactly once, also after the watch shows it.

mod refusal;

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::ResourceClaim;

use crate::cache::cluster::Cluster;
use crate::cache::details::Detail;
use crate::cache::devices::{ClaimRef, DeviceChange};
use crate::cache::observed::{ObjectChange, Observed};
use crate::cache::reservation::Reservation;
use crate::decision::evaluate::{self, Input};
use crate::decision::nominations::Nominations;
use crate::decision::preemption;
use crate::extenders::{Advice, PreemptionAdvice};
use crate::framework::columns::{Columns, ColumnsCache};
use crate::framework::plugins::{Row, dynamic_resources, pod_topology_spread};
use crate::framework::profile::Profile;
use crate::model::class::{ClassId, Classes, Requirements};
use crate::model::hint::Change;
use crate::model::node::Node;
use crate::model::pod::{Pod, Uid};
use crate::queue::{Backoff, Cause, Failure, Millis, Popped, Queue};

/// What is to be done about one pod.
#[derive(Clone, Debug)]
pub enum Decision {
    /// Bind it to a node. The reservation is written first.
    Bind {
        pod: Arc<Pod>,
        node: Box<str>,
        reservation: Option<Arc<Reservation>>,
    },
    /// Say that it fits nowhere.
    Refuse {
        pod: Arc<Pod>,
        message: String,
        nomination: Nomination,
        victims: Vec<Arc<Pod>>,
        /// The new state of a claim whose allocation keeps the pod off nodes that would fit, or a claim for
        /// extended resources that is to be deleted.
        deallocation: Option<Box<ResourceClaim>>,
    },
}

/// What happens to a pod's nominated node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Nomination {
    Keep,
    Clear,
    Node(Box<str>),
}

/// A pod that is decided but not yet seen on its node.
#[derive(Debug)]
struct Assumed {
    popped: Popped,
    node: Box<str>,
}

/// The scheduler.
pub struct Scheduler {
    pub cluster: Cluster,
    pub queue: Queue,
    pub classes: Classes,
    profiles: Vec<Profile>,
    columns: Vec<ColumnsCache>,
    nominations: Nominations,
    /// Where every placed or assumed pod is.
    node_of: HashMap<Uid, Box<str>>,
    assumed: HashMap<Uid, Assumed>,
    decisions: u64,
}

impl Scheduler {
    /// A scheduler of an empty cluster.
    pub fn new(profiles: Vec<Profile>, backoff: Backoff) -> Self {
        let mut cluster = Cluster::default();
        cluster.want_topology(pod_topology_spread::HOSTNAME);
        cluster.want_topology(pod_topology_spread::ZONE);
        for constraint in profiles
            .iter()
            .flat_map(|p| p.args.default_constraints.iter().flatten())
        {
            cluster.want_topology(&constraint.topology_key);
        }
        Self {
            cluster,
            queue: Queue::new(backoff),
            classes: Classes::default(),
            columns: profiles.iter().map(|_| ColumnsCache::default()).collect(),
            profiles,
            nominations: Nominations::default(),
            node_of: HashMap::new(),
            assumed: HashMap::new(),
            decisions: 0,
        }
    }

    /// Takes in one event.
    pub fn observe(&mut self, event: Observed, now: Millis) {
        match event {
            Observed::Pod(pod) => self.pod_changed(&pod, now),
            Observed::PodGone(uid) => self.pod_gone(&uid, now),
            Observed::Node(node) => self.node_changed(*node, now),
            Observed::NodeGone(name) => {
                if self.cluster.remove_node(&name) {
                    self.queue.notice(Change::NodeRemoved, now);
                }
            }
            Observed::Object(change) => {
                if let ObjectChange::Selector(kind, key, selector) = &change
                    && self
                        .cluster
                        .objects
                        .selectors
                        .get(kind)
                        .and_then(|all| all.get(key))
                        != selector.as_ref()
                {
                    self.spread_counts_changed(&key.0, now);
                }
                let is_class = matches!(change, ObjectChange::Devices(DeviceChange::Class(..)));
                if let Some(change) = change.apply(&mut self.cluster.objects) {
                    self.queue.notice(change, now);
                }
                if is_class {
                    self.extended_resources_changed(now);
                }
            }
        }
    }

    /// Like [`Self::observe`].
    pub(crate) fn observe_detail(&mut self, detail: Detail, now: Millis) {
        if let Some(change) = detail.apply(&mut self.cluster.objects, &mut self.cluster.details) {
            self.queue.notice(change, now);
        }
    }

    /// Only PodTopologySpread reads the selectors of Services and controllers, and whether a pod is terminating.
    fn spread_counts_changed(&mut self, namespace: &str, now: Millis) {
        let helps = |row: &Row, pod: &Requirements| {
            row.name == pod_topology_spread::ROW.name && *pod.namespace == *namespace
        };
        self.queue.wake_if(now, helps);
    }

    /// The verdicts of NodeResourcesFit depend on which resources the device classes provide.
    fn extended_resources_changed(&mut self, now: Millis) {
        self.cluster.next_epoch();
        let users = self
            .queue
            .pods()
            .filter(|pod| !pod.class.request.scalars.is_empty());
        for uid in Vec::from_iter(users.map(|pod| pod.uid.clone())) {
            self.queue.activate(&uid, now);
        }
    }

    fn node_changed(&mut self, node: Node, now: Millis) {
        let name = node.name.clone();
        let generation = self.cluster.generation();
        let before = self.cluster.set_node(node);
        if self.cluster.generation() == generation {
            return;
        }
        let after = self
            .cluster
            .node(self.cluster.find(&name).expect("it was just set"));
        match &before {
            Some(before) => self.queue.notice(Change::NodeUpdated { before, after }, now),
            None => self.queue.notice(Change::NodeAdded(after), now),
        }
    }

    fn pod_changed(&mut self, pod: &k8s_openapi::api::core::v1::Pod, now: Millis) {
        let is_preempted = preemption::is_preempted(pod);
        let pod = Arc::new(Pod::new(pod, &mut self.classes));
        if is_preempted {
            self.cluster
                .details
                .preempted
                .insert(pod.uid.clone(), pod.clone());
        }
        self.cluster.want_topologies_of(&pod.class);
        match &pod.node {
            Some(_) if pod.finished => self.pod_gone(&pod.uid, now),
            Some(node) => {
                let node = node.clone();
                self.pod_placed(pod, &node, now);
            }
            None => self.pod_pending(pod, now),
        }
    }

    fn pod_placed(&mut self, pod: Arc<Pod>, node: &str, now: Millis) {
        self.queue.remove(&pod.uid);
        self.end_nomination(&pod.uid, Some(node), now);
        self.assumed.remove(&pod.uid);
        let before = self.node_of.insert(pod.uid.clone(), node.into());
        let before = before.and_then(|old| self.cluster.remove_pod(&old, &pod.uid));
        let (class, deleting) = (pod.class.clone(), pod.deleting);
        self.cluster.add_pod(pod);
        match before {
            Some(before) if before.class.id == class.id && before.deleting == deleting => {}
            Some(before) if before.class.id == class.id => self.spread_counts_changed(&class.namespace, now),
            Some(before) => {
                self.queue
                    .notice(Change::PodRemoved { class: &before.class }, now);
                self.queue.notice(Change::PodAdded { class: &class }, now);
            }
            None => self.queue.notice(Change::PodAdded { class: &class }, now),
        }
    }

    fn pod_pending(&mut self, pod: Arc<Pod>, now: Millis) {
        let Some(profile) = self.profiles.iter().find(|p| p.name == pod.class.scheduler_name) else {
            return;
        };
        // The binding is under way. If it fails, the retry must see this version.
        if let Some(assumed) = self.assumed.get_mut(&pod.uid) {
            assumed.popped.pod = pod;
            return;
        }
        if pod.deleting || pod.finished {
            self.queue.remove(&pod.uid);
            self.end_nomination(&pod.uid, None, now);
            return;
        }
        let awaits_claim = pod.class.device_claims.contains(&ClaimRef::Pending)
            && profile.has_cluster_filter(dynamic_resources::ROW.name);
        let gated = awaits_claim || (profile.gates && !pod.gates.is_empty());
        let nominated = self.nominated_node(&pod);
        self.end_nomination(&pod.uid, nominated.as_deref(), now);
        self.nominations.set(&pod, nominated.as_deref());
        self.queue.upsert(pod, gated, now);
    }

    /// Where a pod is nominated to, given its new version. Our own nomination stays until the watch has shown it,
    /// because events until then may carry an earlier one.
    fn nominated_node(&self, pod: &Pod) -> Option<Box<str>> {
        let own = self.nominations.node_of(&pod.uid);
        let before = self
            .queue
            .get(&pod.uid)
            .and_then(|old| old.nominated_node.as_deref());
        let unconfirmed = own.filter(|_| own != before);
        unconfirmed.or(pod.nominated_node.as_deref()).map(Box::from)
    }

    fn pod_gone(&mut self, uid: &Uid, now: Millis) {
        self.queue.remove(uid);
        self.end_nomination(uid, None, now);
        self.assumed.remove(uid);
        self.cluster.details.preempted.remove(uid);
        if self.cluster.objects.devices.release_planned(&uid.0) {
            self.queue.notice(Change::Devices, now);
        }
        let removed = self
            .node_of
            .remove(uid)
            .and_then(|node| self.cluster.remove_pod(&node, uid));
        if let Some(pod) = removed {
            self.queue.notice(Change::PodRemoved { class: &pod.class }, now);
        }
    }

    /// Ends the nomination of a pod that goes to `destination`. Room that it leaves wakes the pods that were refused.
    fn end_nomination(&mut self, uid: &Uid, destination: Option<&str>, now: Millis) {
        let leaves = self.nominations.node_of(uid) != destination;
        if let Some(pod) = self.nominations.take(uid).filter(|_| leaves) {
            self.queue.notice(Change::PodRemoved { class: &pod.class }, now);
        }
    }

    /// Decides about the next pod; `None` when none is ready.
    pub fn decide(&mut self, now: Millis) -> Option<Decision> {
        let popped = self.next(now)?;
        Some(self.decide_on(popped, None, now))
    }

    /// Takes the next pod from the queue. It must be decided on or requeued before the next event is observed.
    pub fn next(&mut self, now: Millis) -> Option<Popped> {
        self.next_with_cause(now).map(|(popped, _)| popped)
    }

    pub(crate) fn next_with_cause(&mut self, now: Millis) -> Option<(Popped, Cause)> {
        if self.cluster.objects.devices.expire(now) {
            self.queue.notice(Change::Devices, now);
        }
        self.queue.pop_with_cause(now)
    }

    /// When a pod may be ready without an event.
    pub(crate) fn next_due(&self) -> Option<Millis> {
        let devices = self.cluster.objects.devices.next_expiry();
        self.queue.next_due().into_iter().chain(devices).min()
    }

    /// The nodes that the extenders are asked about.
    pub fn feasible_nodes(&mut self, pod: &Pod) -> Vec<Box<str>> {
        let (at, id, columns) = self.take_columns(pod);
        let nodes = evaluate::feasible_nodes(self.input(at, &columns, None), pod);
        self.columns[at].put(id, columns);
        nodes
    }

    /// The position of the pod's profile, and the refreshed columns of its class with their key.
    fn take_columns(&mut self, pod: &Pod) -> (usize, ClassId, Columns) {
        if std::mem::take(&mut self.cluster.has_new_label_key) {
            self.classes
                .iter()
                .for_each(|class| self.cluster.want_topologies_of(class));
        }
        let at = self
            .profiles
            .iter()
            .position(|p| p.name == pod.class.scheduler_name);
        let at = at.expect("only pods of known profiles are queued");
        // Pods of a StatefulSet or an indexed Job each have a class of their own, but share their columns.
        let class = self.classes.intern(pod.class.node_scoped());
        let mut columns = self.columns[at].take(class.id);
        columns.refresh(&self.cluster, &self.profiles[at], &class);
        (at, class.id, columns)
    }

    fn input<'a>(&'a self, profile: usize, columns: &'a Columns, advice: Option<&'a Advice>) -> Input<'a> {
        Input {
            cluster: &self.cluster,
            profile: &self.profiles[profile],
            columns,
            nominations: &self.nominations,
            tie_break: mixed(self.decisions),
            advice,
        }
    }

    /// Decides on a pod that [`Self::next`] returned.
    pub fn decide_on(&mut self, popped: Popped, advice: Option<&Advice>, now: Millis) -> Decision {
        self.decide_with(popped, advice, &PreemptionAdvice::default(), now)
    }

    pub(crate) fn decide_with(
        &mut self,
        popped: Popped,
        advice: Option<&Advice>,
        on_preemption: &PreemptionAdvice,
        now: Millis,
    ) -> Decision {
        let pod = popped.pod.clone();
        self.decisions += 1;
        if let Some(claim) = self.cluster.objects.devices.leftover_claim(&pod) {
            let deallocation = Some(Box::new(claim.clone()));
            self.queue.requeue(popped, Failure::Error, now);
            return Decision::Refuse {
                pod,
                message: "deleting the ResourceClaim of an earlier attempt".to_owned(),
                nomination: Nomination::Keep,
                victims: Vec::new(),
                deallocation,
            };
        }
        if self.cluster.objects.devices.release_planned(&pod.uid.0) {
            self.queue.notice(Change::Devices, now);
        }
        let (at, id, columns) = self.take_columns(&pod);
        let input = self.input(at, &columns, advice);
        let result = evaluate::evaluate(input, &pod);
        let decision = match result {
            Ok(index) => {
                let node = self.cluster.node(index).name.clone();
                let reservation = Reservation::new(
                    &self.cluster.objects,
                    input.profile,
                    &pod.class,
                    self.cluster.node(index),
                )
                .map(|mut reservation| {
                    reservation
                        .devices
                        .iter_mut()
                        .for_each(|claim| claim.assign_to(&pod));
                    Arc::new(reservation)
                });
                if let Some(reservation) = &reservation {
                    let objects = &mut self.cluster.objects;
                    objects.devices.assume(&reservation.devices);
                    objects.reservations.insert(pod.uid.clone(), reservation.clone());
                }
                self.assume(popped, &node, now);
                Decision::Bind {
                    pod,
                    node,
                    reservation,
                }
            }
            Err(diagnosis) => {
                let mut refused_by = diagnosis.plugins();
                let preempted = (input.profile.preempts && diagnosis.total > 0)
                    .then(|| preemption::choose(input, &pod, &diagnosis, on_preemption, &mut refused_by));
                self.refuse(popped, diagnosis, refused_by, preempted, now)
            }
        };
        self.columns[at].put(id, columns);
        decision
    }

    fn assume(&mut self, popped: Popped, node: &str, now: Millis) {
        let placed = evaluate::placed(&popped.pod, node);
        self.end_nomination(&placed.uid, Some(node), now);
        self.node_of.insert(placed.uid.clone(), node.into());
        self.assumed.insert(
            placed.uid.clone(),
            Assumed {
                popped,
                node: node.into(),
            },
        );
        self.cluster.add_pod(placed.clone());
        self.queue.notice(Change::PodAdded { class: &placed.class }, now);
    }

    /// The binding of a pod ended. After a failure the pod is tried again.
    pub fn bound(&mut self, uid: &Uid, success: bool, now: Millis) {
        let reservation = self.cluster.objects.reservations.remove(uid);
        if let Some(reservation) = &reservation {
            self.cluster
                .objects
                .devices
                .write_ended(&reservation.devices, now);
            self.queue.notice(Change::Storage, now);
            self.queue.notice(Change::Devices, now);
        }
        if success {
            return;
        }
        // Gone from `assumed`: the watch showed it placed or deleted, which is the truth.
        let Some(assumed) = self.assumed.remove(uid) else {
            return;
        };
        self.node_of.remove(uid);
        self.cluster.details.preempted.remove(uid);
        let removed = self.cluster.remove_pod(&assumed.node, uid);
        let pod = &assumed.popped.pod;
        if !pod.deleting {
            // Otherwise the victims' replacements take the room, and are preempted in turn.
            let nominated = pod.nominated_node.as_deref().filter(|_| reservation.is_none());
            self.nominations.set(pod, nominated);
            self.queue.requeue(assumed.popped, Failure::Error, now);
        }
        if let Some(pod) = removed {
            self.queue.notice(Change::PodRemoved { class: &pod.class }, now);
        }
    }

    /// Pods known to be on a node or assumed there.
    pub fn placed_uids(&self) -> impl Iterator<Item = &Uid> {
        self.node_of.keys()
    }
}

impl Decision {
    /// The pod it is about.
    pub fn pod(&self) -> &Arc<Pod> {
        match self {
            Self::Bind { pod, .. } | Self::Refuse { pod, .. } => pod,
        }
    }
}

/// Spreads consecutive numbers evenly (splitmix64).
fn mixed(n: u64) -> u64 {
    let mut z = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests;
