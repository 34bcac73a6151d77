//! Holds a pod's sandbox back while a pod that is leaving the node still has something that it needs.

use super::Worker;
use crate::rules::handover::{self, Leaving, Sharers};
use crate::rules::pod;
use crate::settings::limits;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Lists the pods that have to go and have not stopped yet.
pub(crate) trait ListLeaving: Send + Sync {
    fn leaving(&self) -> Vec<Leaving>;
    /// The uids of the pods whose pinned memory leaves too little for this pod.
    fn memory_rivals(&self, pod_uid: &str) -> BTreeSet<String>;
}

impl Worker {
    pub(crate) fn waiting_for(mut self, others: Arc<dyn ListLeaving>) -> Self {
        self.others = Some(others);
        self
    }

    /// If the pod must wait, this says why and schedules a retry. Its volumes must be set up.
    pub(super) fn must_wait_for_earlier_pod(&mut self) -> bool {
        let Some(why) = self.obstacle() else {
            self.obstacle_noted = None;
            return false;
        };
        // Repeats would use up the pod's event budget.
        if self.obstacle_noted.as_ref() != Some(&why) {
            self.report_setup_failure("WaitingForEarlierPod", why.clone());
        }
        self.obstacle_noted = Some(why);
        self.seen.sandbox_retry_at = Timestamp::now().checked_add(limits::HANDOVER_RETRY).ok();
        true
    }

    fn obstacle(&self) -> Option<String> {
        let others = self.others.as_ref()?;
        let leaving = others.leaving();
        if leaving.is_empty() {
            return None;
        }
        let (host, uid) = (&self.host, pod::uid(&self.pod));
        let sharers = Sharers {
            cpus: host.cpus.iter().flat_map(|cpus| cpus.sharers(uid)).collect(),
            memory: others.memory_rivals(uid),
            volumes: host.volumes.sharers(uid),
            // An unreadable checkpoint holds the pod back when its claims are prepared.
            claims: host.claims.sharers(&self.pod).unwrap_or_default(),
        };
        handover::obstacle(&self.pod, &leaving, &sharers)
    }
}
