//! Preempts pods, and remembers them so that a restarted kubelet finishes the job instead of choosing other victims.
//!
//! The record is not in the victim's directory, which may be gone before the API shows the pod as failed.

use super::{Handle, Pods};
use crate::rules::{pod, preemption};
use crate::system::checkpoint;
use crate::worker::Eviction;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::EventType;
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use tokio::sync::oneshot;

const FILE: &str = "preempted_pods.json";

/// The uids of the preempted pods. Each addition drops those that have ended, so the node's pods bound their number.
pub(super) struct Victims {
    path: PathBuf,
    uids: BTreeSet<String>,
}

impl Victims {
    pub(super) fn load(root: &Path) -> Self {
        let path = root.join(FILE);
        let uids = checkpoint::read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring {FILE}");
            BTreeSet::new()
        });
        Self { path, uids }
    }

    /// Leaves out static pods, which return with the same uid. Blocks.
    fn add(&mut self, victims: &[&Pod], is_live: impl Fn(&str) -> bool) {
        let recorded = victims.iter().filter(|victim| !pod::is_static(victim));
        let new = BTreeSet::from_iter(recorded.map(|victim| pod::uid(victim).to_owned()));
        if new.is_subset(&self.uids) {
            return;
        }
        self.uids.retain(|uid| is_live(uid));
        self.uids.extend(new);
        // A full disk must not keep a critical pod out.
        if let Err(error) = checkpoint::write(&self.path, &self.uids) {
            tracing::warn!(%error, "cannot write {FILE}; a restart may preempt further pods");
        }
    }
}

impl Pods {
    pub(super) fn was_preempted(&self, pod: &Pod) -> bool {
        self.victims.lock().uids.contains(pod::uid(pod))
    }

    /// Returns a signal for the end of each victim.
    pub(super) fn preempt_all(
        &self,
        victims: &[&Pod],
        workers: &HashMap<String, Handle>,
    ) -> Vec<oneshot::Receiver<()>> {
        self.victims.lock().add(victims, |uid| self.is_live(uid, workers));
        let handles = victims.iter().map(|victim| &workers[pod::uid(victim)]);
        handles.map(|victim| self.preempt(victim)).collect()
    }

    /// Resumes the preemptions that a restart has interrupted. The handover check holds the critical pod back.
    pub(super) fn resume_preemptions(&self, pod: &Pod, workers: &HashMap<String, Handle>) {
        let stays = |uid: &str| {
            workers
                .get(uid)
                .is_some_and(|handle| handle.is_active() && !handle.mailbox.is_terminating())
        };
        if self.was_preempted(pod) && stays(pod::uid(pod)) {
            drop(self.preempt(&workers[pod::uid(pod)]));
        }
        // Without a record, two pods that stay have the same exclusive CPUs only after a preemption.
        let Some(cpus) = &self.host.cpus else { return };
        for other in cpus.sharers(pod::uid(pod)) {
            if stays(pod::uid(pod))
                && stays(&other)
                && let Some(victim) = preemption::earlier_victim(pod, &workers[&other].requested)
            {
                drop(self.preempt_all(&[victim], workers));
            }
        }
    }

    fn preempt(&self, victim: &Handle) -> oneshot::Receiver<()> {
        let (reason, message) = (preemption::REASON, "Preempted in order to admit critical pod");
        self.host
            .pod_event(&victim.requested, EventType::Warning, reason, message);
        let (held, gone) = oneshot::channel();
        victim.mailbox.put_eviction(Eviction {
            reason,
            message: message.into(),
            grace_s: pod::grace_period_s(&victim.requested),
            disrupted: true,
            held,
        });
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn victims_survive_a_restart_until_they_have_ended() {
        let root = tempfile::tempdir().unwrap();
        let [first, second, manifest] =
            [("first", "api"), ("second", "api"), ("static", "file")].map(|(uid, source)| {
                let annotations = json!({"kubernetes.io/config.source": source});
                from_value::<Pod>(json!({"metadata": {"uid": uid, "annotations": annotations}})).unwrap()
            });
        let restarted = || Victims::load(root.path());
        restarted().add(&[&first, &manifest], |_| true);
        assert_eq!(Vec::from_iter(restarted().uids), ["first"]);
        restarted().add(&[&second], |_| false);
        assert_eq!(Vec::from_iter(restarted().uids), ["second"]);
        std::fs::write(root.path().join(FILE), "[").unwrap();
        assert!(restarted().uids.is_empty());
    }
}
