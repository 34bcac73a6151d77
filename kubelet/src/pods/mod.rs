//! The table of pod workers: admits pods, starts their workers and routes updates to them.

mod classes;
mod late_node;
pub(crate) mod manifests;
mod mirrors;
mod orphans;
mod preemptions;
pub(crate) mod static_pods;
mod supervision;
mod views;

pub(crate) use views::{EvictPods, ListPods, RefreshVolumes};

use crate::resources::activity::{self, ACTIVITY};
use crate::resources::final_statuses;
use crate::resources::placement::Placements;
use crate::resources::runtime_events::{Listener, Owner, RuntimeEvent};
use crate::resources::threads;
use crate::rules::admission::{self, NodeView, Refusal};
use crate::rules::allocation::{self, Pending};
use crate::rules::node::object;
use crate::rules::{pod, preemption};
use crate::settings::limits;
use crate::worker::{Eviction, Host, Mailbox, Worker};
use classes::Classes;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::{Event, EventType, Informer, set_aside};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::oneshot;

struct Handle {
    mailbox: Arc<Mailbox>,
    rejected: bool,
    /// The newest spec, which may ask for more than the worker was allocated.
    requested: Arc<Pod>,
    /// When its resources last changed.
    resized: Instant,
    /// A static pod of the same name that starts once this one is gone.
    successor: Option<Arc<Pod>>,
}

/// Where pods come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Api,
    Manifests,
}

/// All pods of this node by uid.
pub struct Pods {
    host: Arc<Host>,
    /// Guards the table; held for look-ups and the admission of one pod.
    workers: Mutex<HashMap<String, Handle>>,
    /// Pods the runtime had something of when the kubelet started.
    adopted: HashSet<String>,
    /// Those of them that still run and have had no worker. Never held while another lock is taken.
    unclaimed: Mutex<HashMap<String, orphans::Running>>,
    /// The pods of the API server's first list by uid, while they get their workers; `None` until that list is in.
    awaited: Mutex<Option<HashMap<String, Arc<Pod>>>>,
    /// The sources whose pods have no workers yet. Never held while another lock is taken.
    unread: Mutex<Vec<Source>>,
    pub(crate) placements: Arc<Placements>,
    /// When the runtime last listed its containers.
    pub(crate) listed_at: Arc<Mutex<Instant>>,
    /// Taken under the table's lock.
    victims: Mutex<preemptions::Victims>,
    classes: Classes,
    /// The watch of the API server's pods.
    watched: OnceLock<Informer<Pod>>,
    /// Taken before the table's lock.
    late_node: Mutex<late_node::Waiting>,
}

impl Pods {
    pub(crate) fn with(
        host: Arc<Host>,
        found: &HashMap<String, Vec<(String, i32)>>,
        placements: Placements,
        unread: Vec<Source>,
    ) -> Arc<Self> {
        Arc::new(Pods {
            classes: Classes::start(host.cgroups.clone()),
            victims: Mutex::new(preemptions::Victims::load(&placements.root)),
            host,
            workers: Mutex::default(),
            unclaimed: Mutex::default(),
            awaited: Mutex::default(),
            unread: Mutex::new(unread),
            listed_at: Arc::new(Mutex::new(Instant::now())),
            watched: OnceLock::new(),
            late_node: Mutex::default(),
            placements: Arc::new(placements),
            adopted: found.keys().cloned().collect(),
        })
    }

    /// Takes the pods of a watch from now on. Returns when the first list is in.
    pub(crate) async fn follow(self: &Arc<Self>, watched: &Informer<Pod>) {
        self.watched.get_or_init(|| watched.clone());
        let first_list = Arc::new(Mutex::new(Some(Vec::new())));
        let (pods, collected) = (self.clone(), first_list.clone());
        watched.on(move |event| match collected.lock().as_mut() {
            Some(events) => events.push(event.clone()),
            None => pods.apply(event),
        });
        watched.synced().await;
        self.stop_orphans(watched).await;
        // Later events wait for this lock.
        let mut first_list = first_list.lock();
        let mut events = first_list.take().unwrap_or_default();
        // Admission must see the pods that already run. Of the others, the oldest wins.
        events.sort_by_key(|event| {
            let pod = event.object();
            (
                !self.adopted.contains(pod::uid(pod)),
                pod.metadata.creation_timestamp.clone(),
            )
        });
        *self.awaited.lock() = Some(
            events
                .iter()
                .map(|event| (pod::uid(event.object()).into(), event.object().clone()))
                .collect(),
        );
        for event in &events {
            set_aside::on_panic(|| pod::full_name(event.object()), || self.apply(event));
        }
        self.note_read(Source::Api);
    }

    /// Records that all pods of a source have their workers.
    fn note_read(&self, source: Source) {
        self.unread.lock().retain(|unread| *unread != source);
        if source == Source::Api {
            *self.awaited.lock() = Some(HashMap::new());
            self.rebalance(&self.workers.lock());
        }
    }

    /// Has the table and every worker plan again periodically, in case an event was missed.
    pub(crate) async fn resync(self: Arc<Self>) {
        loop {
            tokio::time::sleep(limits::RESYNC_PERIOD).await;
            self.resync_mirrors();
            let workers = self.workers.lock();
            self.rebalance(&workers);
            let staying = workers.values().filter(|handle| !handle.mailbox.has_stopped());
            staying.for_each(|handle| handle.mailbox.wake());
        }
    }

    fn apply(self: &Arc<Self>, event: &Event<Pod>) {
        match event {
            _ if self.holds_back(event) => {}
            Event::Added(pod) | Event::Modified { new: pod, .. } => self.put(pod),
            Event::Deleted(pod) => self.gone(pod),
        }
    }

    /// A pod was added or changed.
    pub fn put(self: &Arc<Self>, pod: &Arc<Pod>) {
        if pod::is_mirror(pod) {
            return self.put_mirror(pod);
        }
        let mut workers = self.workers.lock();
        if pod::is_static(pod)
            && let Some(leaving) = workers.values_mut().find(|handle| handle.precedes(pod))
        {
            leaving.successor = Some(pod.clone());
            return;
        }
        let Some(handle) = workers.get_mut(pod::uid(pod)) else {
            return self.start(pod, &mut workers);
        };
        let before = std::mem::replace(&mut handle.requested, pod.clone());
        if allocation::is_resize(&before, pod) {
            handle.resized = Instant::now();
        }
        for [operation, requirement, resource] in allocation::changes(&before, pod) {
            let labels = [
                ("operation", operation),
                ("requirement", requirement),
                ("resource", resource),
            ];
            activity::count(&ACTIVITY.requested_resizes, &labels);
        }
        self.allocate(&workers[pod::uid(pod)], &workers);
        if allocation::is_resize(&before, pod) || pod::is_terminal_phase(pod::phase(pod)) {
            self.rebalance(&workers);
        }
        drop(workers);
        self.host.sender.observed(pod);
    }

    fn start(self: &Arc<Self>, pod: &Arc<Pod>, workers: &mut HashMap<String, Handle>) {
        // A pod that ran before a reboot is not rejected for a resize that is still pending.
        let given = Arc::new(allocation::remembered(pod));
        let (preempted, rejected) = match self.admit(&given, workers) {
            Ok(preempted) => (preempted, None),
            Err(Refusal { reason, message }) => {
                let label = activity::rejection_label(&reason);
                activity::count(&ACTIVITY.rejections, &[("reason", label)]);
                self.host
                    .pod_event(pod, EventType::Warning, &reason, message.clone());
                (Vec::new(), Some((reason, format!("Pod was rejected: {message}"))))
            }
        };
        let mailbox = Arc::new(Mailbox::new(given));
        let handle = Handle {
            mailbox: mailbox.clone(),
            rejected: rejected.is_some(),
            requested: pod.clone(),
            resized: Instant::now(),
            successor: None,
        };
        self.allocate(&handle, workers);
        workers.insert(pod::uid(pod).to_owned(), handle);
        self.resume_preemptions(pod, workers);
        self.unclaimed.lock().remove(pod::uid(pod));
        let fresh = !self.adopted.contains(pod::uid(pod))
            && !pod::is_static(pod)
            && pod.status.as_ref().is_none_or(|s| s.start_time.is_none());
        let (pods, namespace, pod) = (self.clone(), pod::namespace(pod), pod.clone());
        tokio::spawn(threads::for_namespace(namespace, async move {
            // A victim that is slow to stop must not hold a critical pod back for long.
            let _ = tokio::time::timeout(limits::EVICTION_WAIT, futures::future::join_all(preempted)).await;
            let attempt = |is_first| {
                let (host, mailbox, rejected) = (pods.host.clone(), mailbox.clone(), rejected.clone());
                let others = pods.clone();
                // A later worker learns the pod's state from the runtime, as after a restart of the kubelet.
                Box::pin(async move {
                    Box::pin(
                        Worker::new(host, mailbox, rejected, fresh && is_first)
                            .waiting_for(others)
                            .run(),
                    )
                    .await
                })
            };
            supervision::until_done(limits::WORKER_PANIC_PAUSE, attempt, || pods.report_panic(&pod)).await;
            Box::pin(pods.finish(&pod)).await;
        }));
        self.rebalance(workers);
    }

    fn report_panic(&self, pod: &Pod) {
        tracing::error!(
            object = pod::full_name(pod),
            "set aside an object that caused a panic"
        );
        let message = "The kubelet failed on this pod and will try again. Its log has the cause.";
        self.host
            .pod_event(pod, EventType::Warning, "FailedSync", message);
    }

    /// Cleans up after a worker has ended.
    async fn finish(self: &Arc<Self>, pod: &Pod) {
        let uid = pod::uid(pod);
        if !pod::is_static(pod) {
            self.remove(uid);
            return crate::worker::removal::remove_pod(&self.host, pod::namespace(pod), uid).await;
        }
        // The successor may have the same uid, so it starts only when nothing of this pod is left.
        crate::worker::removal::remove_all_but_logs(&self.host, pod::namespace(pod), uid).await;
        let successor = self.remove(uid);
        if successor.as_deref().is_some_and(|new| pod::uid(new) == uid) {
            activity::count(&ACTIVITY.restarted_pods, &[("static", "true")]);
        }
        self.replace_mirror(pod, successor).await;
    }

    /// Removes a worker from the table; starts and returns its successor.
    fn remove(self: &Arc<Self>, uid: &str) -> Option<Arc<Pod>> {
        let mut workers = self.workers.lock();
        self.placements.forget(uid);
        let successor = workers
            .remove(uid)?
            .successor
            .inspect(|pod| self.start(pod, &mut workers));
        self.rebalance(&workers);
        successor
    }

    /// A pod's object is gone.
    pub fn gone(self: &Arc<Self>, pod: &Pod) {
        if pod::is_mirror(pod) {
            return self.mirror_gone(pod);
        }
        let mut workers = self.workers.lock();
        for handle in workers.values_mut() {
            handle
                .successor
                .take_if(|waiting| pod::uid(waiting) == pod::uid(pod));
        }
        if let Some(handle) = workers.get(pod::uid(pod)) {
            if pod::is_static(pod) {
                self.host.sender.set_mirror(pod, None);
            }
            handle.mailbox.put_gone(pod);
        }
    }

    /// Config maps or secrets of these pods changed.
    pub fn volumes_changed(&self, uids: &HashSet<String>) {
        for uid in uids {
            self.with_mailbox(uid, Mailbox::put_volumes_changed);
        }
    }

    /// Has the pods with devices report their health again.
    pub(crate) fn devices_changed(&self) {
        for handle in self.workers.lock().values() {
            if pod::containers(&handle.requested)
                .iter()
                .any(pod::may_have_devices)
            {
                handle.mailbox.wake();
            }
        }
    }

    /// Has every worker read the runtime's state again.
    pub(crate) fn relist(&self) {
        for handle in self.workers.lock().values() {
            handle.mailbox.put_relist();
        }
    }

    /// The kubelet itself ends a pod. Without a worker nothing of it is left.
    pub fn evict(&self, uid: &str, eviction: Eviction) {
        self.with_mailbox(uid, |mailbox| mailbox.put_eviction(eviction));
    }

    /// The pods that are not terminating.
    pub fn staying(&self) -> Vec<Arc<Pod>> {
        let workers = self.workers.lock();
        let staying = workers.values().filter(|h| !h.mailbox.is_terminating());
        staying.map(|h| h.mailbox.pod()).collect()
    }

    /// Uids of the pods that have a worker or cannot be decoded.
    pub fn uids(&self) -> HashSet<String> {
        let set_aside = self
            .watched
            .get()
            .map(Informer::set_aside_uids)
            .unwrap_or_default();
        self.workers.lock().keys().cloned().chain(set_aside).collect()
    }

    /// All pods, with their allocated resources.
    pub fn list(&self) -> Vec<Arc<Pod>> {
        self.workers.lock().values().map(|h| h.mailbox.pod()).collect()
    }

    /// Retries deferred resizes, in their order of precedence and then the oldest first, and updates what depends on the set of pods.
    fn rebalance(&self, workers: &HashMap<String, Handle>) {
        self.host.sender.announce();
        self.placements.publish(&|uid| self.is_live(uid, workers));
        let mut deferred: Vec<&Handle> = workers
            .values()
            .filter(|handle| handle.mailbox.is_pending())
            .collect();
        deferred.sort_by_cached_key(|handle| {
            (
                allocation::precedence(&handle.mailbox.pod(), &handle.requested),
                handle.resized,
            )
        });
        for handle in deferred {
            self.allocate(handle, workers);
        }
        self.classes.update(&active(workers, ""));
    }

    /// Whether a pod's CPUs, memory and devices count as taken. They do for a pod that may yet be heard of.
    fn is_live(&self, uid: &str, workers: &HashMap<String, Handle>) -> bool {
        match workers.get(uid) {
            Some(handle) => handle.is_active(),
            None => self
                .awaited
                .lock()
                .as_ref()
                .is_none_or(|awaited| awaited.contains_key(uid)),
        }
    }

    fn with_mailbox(&self, uid: &str, what: impl FnOnce(&Mailbox)) {
        if let Some(handle) = self.workers.lock().get(uid) {
            what(&handle.mailbox);
        }
    }

    /// The pod with its requested resources if they fit; otherwise with its old ones, and the reason.
    fn fit_resize(
        &self,
        given: &Pod,
        new: &Arc<Pod>,
        workers: &HashMap<String, Handle>,
    ) -> (Arc<Pod>, Option<Pending>) {
        if !allocation::is_resize(given, new) {
            return (new.clone(), None);
        }
        let mut others = active(workers, pod::uid(new));
        if let Some(awaited) = &*self.awaited.lock() {
            others.extend(yet_to_start(awaited, workers, pod::uid(new)));
        }
        let refs: Vec<&Pod> = others.iter().map(Arc::as_ref).collect();
        let mut fits = allocation::check(given, new, &refs, &self.host.settings.allocatable);
        if self.host.cpus.is_some() {
            fits = crate::rules::cpu_policy::check_resize(given, new).and(fits);
        }
        if self.placements.numa.memory.is_some() {
            fits = crate::rules::placement::check_resize(given, new).and(fits);
        }
        match fits {
            Ok(()) => (new.clone(), None),
            Err(pending) => (Arc::new(allocation::keep(given, new)), Some(pending)),
        }
    }

    /// Hands the newest spec to the worker, with the resources that the node has room for.
    fn allocate(&self, handle: &Handle, workers: &HashMap<String, Handle>) {
        let (given, pending) = self.fit_resize(&handle.mailbox.pod(), &handle.requested, workers);
        // In this order no status shows a resize as neither pending nor in progress before it is done.
        if pending.is_some() {
            handle.mailbox.put_pending(pending.clone());
        }
        handle.mailbox.put_pod(given);
        handle.mailbox.put_pending(pending);
    }

    /// Checks a pod that was not running here before. Returns a signal for the end of each pod that it preempts.
    fn admit(
        &self,
        pod: &Pod,
        workers: &HashMap<String, Handle>,
    ) -> Result<Vec<oneshot::Receiver<()>>, Refusal> {
        let settled = pod::is_terminal_phase(pod::phase(pod))
            || pod::deletion_time(pod).is_some()
            || final_statuses::exists(&self.host.settings.root_dir, pod::uid(pod));
        if settled || self.adopted.contains(pod::uid(pod)) || self.was_preempted(pod) {
            return Ok(Vec::new());
        }
        if *self.host.shutting_down.borrow() {
            return Err(Refusal {
                reason: "NodeShutdown".into(),
                message: "Pod was rejected as the node is shutting down.".into(),
            });
        }
        admission::check_apparmor(pod, crate::system::machine::has_apparmor)?;
        let settings = &self.host.settings;
        let node = self.host.node.get("", &settings.node_name).unwrap_or_default();
        let mut allocatable = settings.allocatable.clone();
        allocatable.extend(
            node.status
                .iter()
                .flat_map(|status| object::extended(&status.capacity)),
        );
        admission::count_devices(&mut allocatable, self.host.devices.counts());
        let view = NodeView {
            name: &settings.node_name,
            taints: keelson_rules::taints::of_node(&node),
            supplemental_groups_policy: self.host.cri.features().supplemental_groups_policy,
            labels: node.metadata.labels.as_ref().unwrap_or(&settings.labels),
            allocatable: &allocatable,
            max_pods: settings.max_pods,
            pressure: *self.host.pressure.borrow(),
            unsafe_sysctls: &settings.unsafe_sysctls,
        };
        let others = active(workers, pod::uid(pod));
        let others: Vec<&Pod> = others.iter().map(Arc::as_ref).collect();
        let victims = match admission::check(pod, &others, &view) {
            Ok(()) => Ok(Vec::new()),
            Err(refusal) if admission::precedes_placement(&refusal) => return Err(refusal),
            Err(refusal) => {
                preemption::all_victims(pod, &others, &view, |other| self.was_preempted(other)).ok_or(refusal)
            }
        };
        let is_victim = |uid: &str| victims.iter().flatten().any(|victim| pod::uid(victim) == uid);
        let is_live = |uid: &str| self.is_live(uid, workers) && !is_victim(uid);
        // As upstream, a failed placement is reported before a lack of room.
        let placement = self.placements.plan(pod, &is_live)?;
        let victims = victims?;
        self.placements.commit(pod::uid(pod), placement)?;
        Ok(self.preempt_all(&victims, workers))
    }
}

impl Handle {
    /// Whether the pod consumes node resources. The scheduler has already given those of a force-deleted pod to others.
    fn is_active(&self) -> bool {
        !self.rejected && !self.mailbox.is_gone() && !pod::is_terminal_phase(pod::phase(&self.mailbox.pod()))
    }

    /// Whether this is a removed pod with the name of `new`.
    fn precedes(&self, new: &Pod) -> bool {
        let old = &self.requested;
        self.mailbox.is_gone()
            && pod::is_static(old)
            && pod::name(old) == pod::name(new)
            && pod::namespace(old) == pod::namespace(new)
    }
}

/// The pods that consume node resources, except `but`. A static pod has no phase here that would show its end.
fn active(workers: &HashMap<String, Handle>, but: &str) -> Vec<Arc<Pod>> {
    let taken = workers
        .iter()
        .filter(|(uid, handle)| handle.is_active() && !handle.mailbox.has_stopped() && *uid != but);
    taken.map(|(_, handle)| handle.mailbox.pod()).collect()
}

/// The pods of the first list that will consume node resources once they have a worker, except `but`.
fn yet_to_start(
    awaited: &HashMap<String, Arc<Pod>>,
    workers: &HashMap<String, Handle>,
    but: &str,
) -> Vec<Arc<Pod>> {
    let counts = |pod: &Pod| !pod::is_mirror(pod) && !pod::is_terminal_phase(pod::phase(pod));
    let coming = awaited
        .iter()
        .filter(|(uid, pod)| *uid != but && !workers.contains_key(*uid) && counts(pod));
    coming
        .map(|(_, pod)| Arc::new(allocation::remembered(pod)))
        .collect()
}

impl Listener for Pods {
    fn hear(&self, event: RuntimeEvent) {
        match event {
            RuntimeEvent::Changed { pod_uid, id } => {
                self.with_mailbox(&pod_uid, |mailbox| mailbox.put_dirty(&id))
            }
            RuntimeEvent::Listed(all) => {
                *self.listed_at.lock() = Instant::now();
                for (uid, handle) in self.workers.lock().iter() {
                    handle
                        .mailbox
                        .put_listing(all.get(uid).map_or(&[], Vec::as_slice));
                }
            }
        }
    }

    fn owner(&self, id: &str) -> Owner {
        let workers = self.workers.lock();
        let found = workers.iter().find(|(_, handle)| handle.mailbox.knows(id));
        match found {
            None => Owner::Unknown,
            Some((_, handle)) if handle.mailbox.is_terminating() => Owner::Deleted,
            Some((uid, _)) => Owner::Pod(uid.clone()),
        }
    }
}

impl From<&Host> for static_pods::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            client: host.client.clone(),
            node: host.node.clone(),
            node_name: host.settings.node_name.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
