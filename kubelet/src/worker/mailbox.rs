//! The inputs of a pod worker. Only the latest value of each is kept.

use crate::rules::allocation::Pending;
use crate::rules::pod;
use crate::worker::probes;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::sync::{Notify, watch};

/// A request to a worker to evict its pod.
pub struct Eviction {
    /// The reason and message of the pod's final status.
    pub reason: &'static str,
    pub message: String,
    pub grace_s: i64,
    /// The node was the reason, not the pod: Jobs may forgive that.
    pub disrupted: bool,
    /// Dropped once the pod's resources are released.
    pub held: oneshot::Sender<()>,
}

/// What a probe found out about a container instance.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub container_id: String,
    pub probe: probes::Type,
    pub success: bool,
}

/// The pending inputs of a worker.
pub(super) struct Mail {
    pub pod: Arc<Pod>,
    pub dirty: HashSet<String>,
    pub relist: bool,
    pub refresh_volumes: bool,
    pub evictions: Vec<Eviction>,
    pub reclaim: bool,
    pub pending: Option<Pending>,
}

struct Inbox {
    pod: Arc<Pod>,
    gone: bool,
    stopped: bool,
    dirty: HashSet<String>,
    verdicts: Vec<Verdict>,
    relist: bool,
    refresh_volumes: bool,
    evictions: Vec<Eviction>,
    reclaim: bool,
    pending: Option<Pending>,
}

/// Shared by a worker and the sources of its inputs.
pub struct Mailbox {
    /// Held only briefly.
    inbox: Mutex<Inbox>,
    changed: Notify,
    /// What the worker knows of the runtime, to be compared with listings.
    fingerprint: Mutex<Vec<(String, i32)>>,
    /// The grace period in seconds once the pod has to go; shorter ones replace longer ones.
    grace_s: watch::Sender<Option<i64>>,
}

impl Mailbox {
    pub fn new(pod: Arc<Pod>) -> Self {
        let grace = pod::deletion_time(&pod).map(|_| pod::grace_period_s(&pod));
        Mailbox {
            inbox: Mutex::new(Inbox {
                pod,
                gone: false,
                stopped: false,
                dirty: HashSet::new(),
                verdicts: Vec::new(),
                relist: false,
                refresh_volumes: false,
                evictions: Vec::new(),
                reclaim: false,
                pending: None,
            }),
            changed: Notify::new(),
            fingerprint: Mutex::default(),
            grace_s: watch::Sender::new(grace),
        }
    }

    /// The newest spec.
    pub fn pod(&self) -> Arc<Pod> {
        self.inbox.lock().pod.clone()
    }

    /// The API object vanished.
    pub fn is_gone(&self) -> bool {
        self.inbox.lock().gone
    }

    /// The pod's containers and sandboxes have stopped for good.
    pub(crate) fn has_stopped(&self) -> bool {
        self.inbox.lock().stopped
    }

    pub(crate) fn set_stopped(&self) {
        self.inbox.lock().stopped = true;
    }

    /// A new version of the pod. The echo of its own status does not wake the worker.
    pub fn put_pod(&self, pod: Arc<Pod>) {
        let grace_s = pod::deletion_time(&pod).map(|_| pod::grace_period_s(&pod));
        let mut inbox = self.inbox.lock();
        let same = inbox.pod.metadata.generation == pod.metadata.generation
            && inbox.pod.spec == pod.spec
            && inbox.pod.metadata.labels == pod.metadata.labels
            && inbox.pod.metadata.annotations == pod.metadata.annotations
            && inbox.pod.metadata.deletion_timestamp == pod.metadata.deletion_timestamp
            && gates(&inbox.pod) == gates(&pod)
            && !pod::is_terminal_phase(pod::phase(&pod));
        let labelled = inbox.pod.metadata.labels != pod.metadata.labels
            || inbox.pod.metadata.annotations != pod.metadata.annotations;
        inbox.refresh_volumes |= labelled || crate::rules::allocation::is_resize(&inbox.pod, &pod);
        inbox.pod = pod;
        drop(inbox);
        if let Some(grace_s) = grace_s {
            self.terminate(grace_s);
        }
        if !same {
            self.changed.notify_one();
        }
    }

    /// The API object vanished; `last` is the form it had then.
    pub fn put_gone(&self, last: &Pod) {
        self.inbox.lock().gone = true;
        self.terminate(pod::grace_period_s(last));
        self.changed.notify_one();
    }

    /// What keeps the pod from being resized, if anything.
    pub fn put_pending(&self, pending: Option<Pending>) {
        let mut inbox = self.inbox.lock();
        if inbox.pending != pending {
            inbox.pending = pending;
            drop(inbox);
            self.changed.notify_one();
        }
    }

    pub fn is_pending(&self) -> bool {
        self.inbox.lock().pending.is_some()
    }

    /// The kubelet itself ends the pod. Earlier evictions stay as long as their callers wait for the pod's release.
    pub fn put_eviction(&self, eviction: Eviction) {
        let grace_s = eviction.grace_s;
        let mut inbox = self.inbox.lock();
        inbox.evictions.retain(|earlier| !earlier.held.is_closed());
        inbox.evictions.push(eviction);
        drop(inbox);
        self.terminate(grace_s);
        self.changed.notify_one();
    }

    /// The node needs the space of the pod's containers and logs. Ignored unless the pod has stopped.
    pub(crate) fn put_reclaim(&self) {
        let mut inbox = self.inbox.lock();
        inbox.reclaim = inbox.stopped;
        drop(inbox);
        self.changed.notify_one();
    }

    /// A container or sandbox of the pod changed its state.
    pub fn put_dirty(&self, id: &str) {
        self.inbox.lock().dirty.insert(id.to_owned());
        self.changed.notify_one();
    }

    /// The runtime's whole view has to be read again.
    pub fn put_relist(&self) {
        self.inbox.lock().relist = true;
        self.changed.notify_one();
    }

    /// Notes what the worker knows.
    pub(super) fn set_fingerprint(&self, fingerprint: Vec<(String, i32)>) {
        *self.fingerprint.lock() = fingerprint;
    }

    /// Whether the worker last knew of this container or sandbox.
    pub fn knows(&self, id: &str) -> bool {
        self.fingerprint.lock().iter().any(|(known, _)| known == id)
    }

    /// Whether the pod is being deleted.
    pub fn is_terminating(&self) -> bool {
        self.grace_s.borrow().is_some()
    }

    /// Takes a listing of the pod's sandboxes and containers, sorted; the worker looks when it knows something else.
    pub fn put_listing(&self, listing: &[(String, i32)]) {
        if self.fingerprint.lock().as_slice() != listing {
            self.put_relist();
        }
    }

    pub fn put_verdict(&self, verdict: Verdict) {
        self.inbox.lock().verdicts.push(verdict);
        self.changed.notify_one();
    }

    /// An object that a volume is made from changed.
    pub fn put_volumes_changed(&self) {
        self.inbox.lock().refresh_volumes = true;
        self.changed.notify_one();
    }

    /// Has the worker report its status again.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Ready once the pod has to go.
    pub(super) async fn termination(&self) {
        let mut grace = self.grace_s.subscribe();
        // The sender lives in self.
        let _ = grace.wait_for(Option::is_some).await;
    }

    /// Follows the grace period.
    pub(super) fn grace(&self) -> watch::Receiver<Option<i64>> {
        self.grace_s.subscribe()
    }

    pub(super) async fn arrived(&self) {
        self.changed.notified().await;
    }

    pub(super) fn take(&self) -> Mail {
        let mut inbox = self.inbox.lock();
        Mail {
            pod: inbox.pod.clone(),
            dirty: std::mem::take(&mut inbox.dirty),
            relist: std::mem::take(&mut inbox.relist),
            refresh_volumes: std::mem::take(&mut inbox.refresh_volumes),
            evictions: std::mem::take(&mut inbox.evictions),
            reclaim: std::mem::take(&mut inbox.reclaim),
            pending: inbox.pending.clone(),
        }
    }

    pub(super) fn take_verdicts(&self) -> Vec<Verdict> {
        std::mem::take(&mut self.inbox.lock().verdicts)
    }

    pub(super) fn take_evictions(&self) -> Vec<Eviction> {
        std::mem::take(&mut self.inbox.lock().evictions)
    }

    fn terminate(&self, grace_s: i64) {
        self.grace_s.send_if_modified(|current| {
            let shorter = current.is_none_or(|old| grace_s < old);
            if shorter {
                *current = Some(grace_s);
            }
            shorter
        });
    }
}

/// Conditions of others, which readiness gates look at.
fn gates(pod: &Pod) -> Vec<(&str, &str)> {
    let conditions = pod
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_deref())
        .unwrap_or_default();
    let gates = pod::spec(pod).readiness_gates.iter().flatten();
    let wanted: HashSet<_> = gates.map(|gate| &gate.condition_type).collect();
    conditions
        .iter()
        .filter(|c| wanted.contains(&c.type_))
        .map(|c| (c.type_.as_str(), c.status.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Exit events are routed without a runtime call.
    #[test]
    fn a_mailbox_tells_what_its_worker_knows() {
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"containers": []},
        }))
        .unwrap();
        let mailbox = Mailbox::new(Arc::new(pod.clone()));
        mailbox.set_fingerprint(vec![("c".into(), 1), ("s".into(), 0)]);
        assert!(mailbox.knows("c") && mailbox.knows("s") && !mailbox.knows("x"));
        assert!(!mailbox.is_terminating());
        mailbox.put_gone(&pod);
        assert!(mailbox.is_terminating());
    }

    #[test]
    fn later_eviction_does_not_signal_an_earlier_one() {
        let mailbox = Mailbox::new(Arc::default());
        let evict = || {
            let (held, released) = oneshot::channel();
            mailbox.put_eviction(Eviction {
                reason: "Preempting",
                message: String::new(),
                grace_s: 30,
                disrupted: true,
                held,
            });
            released
        };
        let mut first = evict();
        drop(evict());
        let _third = evict();
        assert_eq!(first.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert_eq!(mailbox.take_evictions().len(), 2);
    }
}
