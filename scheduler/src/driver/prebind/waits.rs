//! Pods that wait for their claims. The scheduler's own watches wake them, so waiting takes no request.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keelson_rules::extended_resources;
use kube::ResourceExt;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::cache::devices::DeviceChange;
use crate::cache::observed::{ObjectChange, Observed};
use crate::cache::reservation::Reservation;
use crate::model::ObjectKey;
use crate::model::pod::{Pod, Uid};
use crate::requests::Objects;

/// The pods with a reservation. Each has a place on a node, so the nodes' capacity bounds their number.
#[derive(Default)]
pub(crate) struct Waits {
    pods: HashMap<Uid, Wait>,
    /// PersistentVolumeClaims and ResourceClaims. A name that both kinds use only causes an extra read.
    /// Chosen PersistentVolumes are here too, under the empty namespace.
    by_claim: HashMap<ObjectKey, HashSet<Uid>>,
}

struct Wait {
    node: Box<str>,
    claims: Vec<ObjectKey>,
    signals: Arc<Signals>,
}

/// A signal that is sent before the pod waits is kept.
#[derive(Default)]
pub(crate) struct Signals {
    pub(super) claim_changed: Notify,
    pub(crate) cancelled: Notify,
    has_ended: AtomicBool,
}

impl Signals {
    /// Ends the wait, to bind the pod or to cancel it. Returns false if the other has come first.
    pub(crate) fn end_wait(&self) -> bool {
        !self.has_ended.swap(true, Ordering::Relaxed)
    }
}

/// One pod's side of the wait. It holds a permit only while the pod makes requests.
pub(crate) struct Waiter {
    pub(crate) signals: Arc<Signals>,
    permits: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Waits {
    pub(crate) fn add(&mut self, pod: &Pod, reservation: &Reservation, permits: Arc<Semaphore>) -> Waiter {
        let volumes = reservation.volumes.iter().map(|choice| choice.claim.name_any());
        let devices = reservation.devices.iter().map(|wanted| wanted.claim.name_any());
        let chosen = reservation
            .volumes
            .iter()
            .filter_map(|choice| choice.volume.as_deref());
        let claims: Vec<ObjectKey> = volumes
            .chain(devices)
            .map(|name| (pod.class.namespace.clone(), name.into()))
            .chain(chosen.map(volume_key))
            .collect();
        for claim in &claims {
            self.by_claim
                .entry(claim.clone())
                .or_default()
                .insert(pod.uid.clone());
        }
        let waiter = Waiter::new(permits);
        let wait = Wait {
            node: reservation.node.clone(),
            claims,
            signals: waiter.signals.clone(),
        };
        self.pods.insert(pod.uid.clone(), wait);
        waiter
    }

    /// Returns whether the pod was there.
    pub(crate) fn remove(&mut self, uid: &Uid) -> bool {
        let Some(wait) = self.pods.remove(uid) else {
            return false;
        };
        for claim in wait.claims {
            if let Some(pods) = self.by_claim.get_mut(&claim)
                && pods.remove(uid)
                && pods.is_empty()
            {
                self.by_claim.remove(&claim);
            }
        }
        true
    }

    /// Keeps a waiting pod from being bound. Returns false if it does not wait, or its binding has begun.
    pub(crate) fn cancel(&self, uid: &Uid) -> bool {
        let signals = self.pods.get(uid).map(|wait| &wait.signals);
        let ended = signals.filter(|signals| signals.end_wait());
        ended.inspect(|signals| signals.cancelled.notify_one()).is_some()
    }

    /// Wakes the pods that an event concerns.
    pub(crate) fn observe(&self, event: &Observed) {
        let signals = |uid: &Uid| self.pods.get(uid).map(|wait| &wait.signals);
        if let Observed::Object(ObjectChange::Devices(DeviceChange::Claim(_, Some(claim)))) = event
            && let Some(pod) = extended_resources::pod_of(claim).and_then(|uid| signals(&Uid(uid.into())))
        {
            pod.claim_changed.notify_one();
        }
        match event {
            Observed::PodGone(uid) => _ = self.cancel(uid),
            Observed::Pod(pod) if pod.metadata.deletion_timestamp.is_some() => {
                self.cancel(&Uid(pod.uid().unwrap_or_default().into()));
            }
            Observed::NodeGone(name) => {
                let on_node = self.pods.iter().filter(|(_, wait)| wait.node == *name);
                on_node.for_each(|(uid, _)| _ = self.cancel(uid));
            }
            Observed::Object(
                ObjectChange::Claim(key, _) | ObjectChange::Devices(DeviceChange::Claim(key, _)),
            ) => self.wake(key),
            Observed::Object(ObjectChange::Volume(name, _)) => self.wake(&volume_key(name)),
            _ => {}
        }
    }

    fn wake(&self, key: &ObjectKey) {
        let uids = self.by_claim.get(key).into_iter().flatten();
        for wait in uids.filter_map(|uid| self.pods.get(uid)) {
            wait.signals.claim_changed.notify_one();
        }
    }
}

fn volume_key(name: &str) -> ObjectKey {
    ("".into(), name.into())
}

impl Waiter {
    pub(super) fn new(permits: Arc<Semaphore>) -> Self {
        Self {
            signals: Arc::default(),
            permits,
            permit: None,
        }
    }

    /// Returns when the pod may make requests.
    pub(crate) async fn acquire(&mut self) {
        if self.permit.is_none() {
            // A closed semaphore limits nothing.
            self.permit = self.permits.clone().acquire_owned().await.ok();
        }
    }

    /// Reads a claim after each change until it is settled, or returns `None` once it is gone. The watch's own copy may
    /// be older than this pod's write.
    pub(super) async fn settled_claim<K: keelson_client::Object + serde::Serialize>(
        &mut self,
        api: &Objects<K>,
        name: &str,
        is_settled: impl Fn(&K) -> bool,
    ) -> Result<Option<K>, kube::Error> {
        loop {
            let claim = api.get_opt(name).await?;
            if claim.as_ref().is_none_or(&is_settled) {
                return Ok(claim);
            }
            self.wait_for_change().await;
        }
    }

    /// Returns after a change of one of the pod's claims or chosen volumes.
    pub(super) async fn wait_for_change(&mut self) {
        self.permit = None;
        self.signals.claim_changed.notified().await;
        self.acquire().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::cache::unbound_claims::VolumeChoice;
    use crate::model::labels::Labels;
    use crate::testing::{object, pod};

    fn add(waits: &mut Waits, name: &str, claim: &str, permits: &Arc<Semaphore>) -> Waiter {
        let claim = Arc::new(object(json!({"metadata": {"name": claim}})));
        let reservation = Reservation {
            node: "node".into(),
            node_labels: Labels::default(),
            volumes: vec![VolumeChoice {
                claim,
                volume: Some("disk".into()),
            }],
            devices: Vec::new(),
            volume_timeout: Duration::MAX,
            device_timeout: Duration::MAX,
        };
        waits.add(&pod(name, "{}"), &reservation, permits.clone())
    }

    fn is_ready(future: Pin<&mut impl Future>) -> bool {
        future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn claim_event(name: &str) -> Observed {
        Observed::Object(ObjectChange::Claim(("default".into(), name.into()), None))
    }

    #[test]
    fn a_waiting_pod_releases_its_permit_until_its_claim_changes() {
        let (mut waits, permits) = (Waits::default(), Arc::new(Semaphore::new(1)));
        let mut first = add(&mut waits, "a", "slow", &permits);
        let mut second = add(&mut waits, "b", "fast", &permits);
        assert!(is_ready(pin!(first.acquire())));
        assert!(!is_ready(pin!(second.acquire())));
        let mut waiting = pin!(first.wait_for_change());
        assert!(!is_ready(waiting.as_mut()));
        assert!(is_ready(pin!(second.acquire())));
        drop(second);
        waits.observe(&claim_event("fast"));
        assert!(!is_ready(waiting.as_mut()));
        waits.observe(&claim_event("slow"));
        assert!(is_ready(waiting));
    }

    #[test]
    fn a_change_of_the_chosen_volume_wakes_the_pod() {
        let (mut waits, permits) = (Waits::default(), Arc::new(Semaphore::new(1)));
        let mut waiter = add(&mut waits, "a", "data", &permits);
        for (volume, wakes) in [("other", false), ("disk", true)] {
            waits.observe(&Observed::Object(ObjectChange::Volume(volume.into(), None)));
            assert_eq!(is_ready(pin!(waiter.wait_for_change())), wakes, "{volume}");
        }
    }

    #[test]
    fn wait_ends_with_either_a_binding_or_a_cancellation() {
        let (mut waits, permits) = (Waits::default(), Arc::new(Semaphore::new(1)));
        let [binding, waiting] = ["a", "b"].map(|name| add(&mut waits, name, "shared", &permits));
        assert!(binding.signals.end_wait());
        assert_eq!(
            ["a", "b", "c"].map(|uid| waits.cancel(&Uid(uid.into()))),
            [false, true, false]
        );
        assert!(!waiting.signals.end_wait());
    }

    #[test]
    fn wait_ends_when_the_node_is_deleted_or_the_pod_terminates() {
        let pod = |deleted: Option<&str>| {
            Observed::Pod(object(
                json!({"metadata": {"uid": "a", "deletionTimestamp": deleted}}),
            ))
        };
        for (event, ends) in [
            (Observed::NodeGone("other".into()), false),
            (Observed::NodeGone("node".into()), true),
            (pod(None), false),
            (pod(Some("2026-01-01T00:00:00Z")), true),
        ] {
            let (mut waits, permits) = (Waits::default(), Arc::new(Semaphore::new(1)));
            let waiter = add(&mut waits, "a", "data", &permits);
            waits.observe(&event);
            assert_eq!(
                is_ready(pin!(waiter.signals.cancelled.notified())),
                ends,
                "{event:?}"
            );
        }
    }

    #[test]
    fn keeps_early_signals_and_forgets_removed_pods() {
        let (mut waits, permits) = (Waits::default(), Arc::new(Semaphore::new(1)));
        let [first, mut second] = ["a", "b"].map(|name| add(&mut waits, name, "shared", &permits));
        let [a, b] = ["a", "b"].map(|uid| Uid(uid.into()));
        waits.observe(&Observed::PodGone(a.clone()));
        assert!(is_ready(pin!(first.signals.cancelled.notified())));
        assert!(!is_ready(pin!(second.signals.cancelled.notified())));
        assert!(waits.remove(&a));
        waits.observe(&claim_event("shared"));
        assert!(is_ready(pin!(second.wait_for_change())));
        assert!(waits.remove(&b) && !waits.remove(&b));
        assert!(waits.pods.is_empty() && waits.by_claim.is_empty());
    }
}
