//! Hands evictions to the pods' workers, and follows each until its pod has released its resources.

use super::Evictor;
use crate::rules::eviction::pressure::{Deficit, Shortage};
use crate::rules::eviction::rank::{self, Candidate};
use crate::rules::pod;
use crate::settings::limits;
use crate::worker::Eviction;
use futures::stream::{FuturesUnordered, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use keelson_client::EventType;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;
use tokio::sync::oneshot;

impl Evictor {
    /// Evicts a pod for a shortage of the node.
    pub(super) fn evict_for(&mut self, shortage: &Shortage, victim: &Candidate, grace_s: i64) {
        let annotations = rank::annotations(victim, shortage.signal);
        self.evict(
            &victim.pod,
            rank::message(victim, shortage),
            annotations,
            grace_s,
            true,
        );
    }

    /// Evicts a pod that exceeds a limit of its own.
    pub(super) fn evict_over_limit(&mut self, pod: &Pod, message: String) {
        self.evict(pod, message, BTreeMap::new(), limits::EVICTION_GRACE_S, false);
    }

    /// Starts an eviction. For a pod that is terminating already, it can only shorten the grace period.
    fn evict(
        &mut self,
        pod: &Pod,
        message: String,
        annotations: BTreeMap<String, String>,
        grace_s: i64,
        disrupted: bool,
    ) {
        tracing::warn!(pod = %pod::full_name(pod), why = message, grace_s, "evicting pod");
        self.warn(pod, "Evicted", &message, annotations);
        let (held, released) = oneshot::channel();
        let eviction = Eviction {
            reason: "Evicted",
            message,
            grace_s,
            disrupted,
            held,
        };
        self.pods.evict(pod::uid(pod), eviction);
        self.releases.insert(pod::uid(pod).to_owned(), released);
        let now = self.now();
        self.pace.note_eviction(pod::uid(pod), grace_s, now);
    }

    /// Cuts the grace period of earlier victims for a hard threshold.
    pub(super) fn shorten(&mut self, uids: &[String], deficit: &Deficit) {
        let mut pods = self.pods.list();
        pods.retain(|pod| uids.iter().any(|uid| uid == pod::uid(pod)));
        for pod in pods {
            let victim = Candidate {
                pod,
                ..Candidate::default()
            };
            self.evict_for(&deficit.shortage, &victim, limits::EVICTION_GRACE_S);
        }
    }

    /// Notes the pods that have stopped since the last round, and the victims that are late.
    pub(super) fn follow_victims(&mut self) {
        let (now, running) = (self.now(), self.pods.running());
        let uids = HashSet::from_iter(running.iter().map(|pod| pod::uid(pod).to_owned()));
        // The first pods' workers have yet to find out which of them ended while the kubelet was down.
        if !self.running.is_subset(&uids) || !self.has_candidates {
            self.pace.note_removal(now);
        }
        self.has_candidates = running.iter().any(|pod| rank::may_go(pod));
        self.reclaimed.take_if(|_| self.running != uids);
        self.running = uids;
        if self.pace.has_late_victim(now) {
            self.reserve.release();
        }
        for uid in self.pace.take_timeouts(now) {
            tracing::warn!(
                uid,
                "timed out waiting for an evicted pod to release its resources"
            );
            if let Some(pod) = running.iter().find(|pod| pod::uid(pod) == uid) {
                let message = "Container runtime did not kill the pod within specified grace period.";
                self.warn(pod, "ExceededGracePeriod", message, BTreeMap::new());
            }
        }
    }

    /// Sleeps for `pause`, or until a victim has released its resources.
    pub(super) async fn sleep(&mut self, pause: Duration) {
        let mut releases = FuturesUnordered::new();
        for (uid, released) in &mut self.releases {
            releases.push(async move {
                // The worker only ever drops the sender.
                let _ = released.await;
                uid.clone()
            });
        }
        let released = tokio::select! {
            biased;
            Some(uid) = releases.next() => Some(uid),
            () = tokio::time::sleep(pause) => None,
        };
        drop(releases);
        if let Some(uid) = released {
            self.releases.remove(&uid);
            self.reclaimed = None;
            let now = self.now();
            self.pace.note_release(&uid, now);
        }
    }

    fn warn(&self, pod: &Pod, reason: &str, message: &str, annotations: BTreeMap<String, String>) {
        let subject = pod::reference(pod, None);
        self.inputs
            .recorder
            .annotated_event_on(subject, EventType::Warning, reason, message, annotations);
    }
}
