//! The parts of the pod table that node loops and the server may use.

use crate::pods::Pods;
use crate::worker::{Eviction, Mailbox};
use k8s_openapi::api::core::v1::Pod;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a client waits for the first list of pods. Clients of the pod resources API commonly allow ten seconds.
const SOURCES_WAIT: Duration = Duration::from_secs(5);
const SOURCES_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Read access to the node's pods.
pub(crate) trait ListPods: Send + Sync {
    /// All pods, with their allocated resources.
    fn list(&self) -> Vec<Arc<Pod>>;
    /// The pods that are not terminating.
    fn staying(&self) -> Vec<Arc<Pod>>;
    /// The pods that have not stopped yet, including terminating ones.
    fn running(&self) -> Vec<Arc<Pod>>;
    /// Uids of the pods that still have a worker, although their object or manifest is gone.
    fn removed(&self) -> HashSet<String>;
    /// The number of running pods that only the runtime knows. Zero until every source of pods has been read.
    fn runtime_only(&self) -> usize;
    /// Uids of the pods that have a worker, cannot be decoded, or are being stopped as orphans. What belongs to any
    /// other pod is garbage. `None` until every source of pods has been read.
    fn uids(&self) -> Option<HashSet<String>>;
}

impl dyn ListPods {
    /// Waits until every source of pods has been read, since a client takes a missing pod for one that has ended.
    /// The wait is bounded, so that static pods are served while the API server is down.
    pub(crate) async fn wait_for_sources(&self) {
        let read = async {
            while self.uids().is_none() {
                tokio::time::sleep(SOURCES_POLL_INTERVAL).await;
            }
        };
        _ = tokio::time::timeout(SOURCES_WAIT, read).await;
    }
}

/// May also evict pods.
pub(crate) trait EvictPods: ListPods {
    fn evict(&self, uid: &str, eviction: Eviction);
    /// Has a pod that has stopped remove its containers and logs.
    fn reclaim(&self, uid: &str);
}

/// May also have pods refresh their volumes.
pub(crate) trait RefreshVolumes: ListPods {
    fn volumes_changed(&self, uids: &HashSet<String>);
}

impl ListPods for Pods {
    fn list(&self) -> Vec<Arc<Pod>> {
        Pods::list(self)
    }

    fn staying(&self) -> Vec<Arc<Pod>> {
        Pods::staying(self)
    }

    fn running(&self) -> Vec<Arc<Pod>> {
        let workers = self.workers.lock();
        let running = workers.values().filter(|handle| !handle.mailbox.has_stopped());
        running.map(|handle| handle.mailbox.pod()).collect()
    }

    fn removed(&self) -> HashSet<String> {
        let workers = self.workers.lock();
        let removed = workers.iter().filter(|(_, handle)| handle.mailbox.is_gone());
        removed.map(|(uid, _)| uid.clone()).collect()
    }

    fn runtime_only(&self) -> usize {
        let is_complete = self.unread.lock().is_empty();
        if is_complete {
            self.unclaimed.lock().len()
        } else {
            0
        }
    }

    fn uids(&self) -> Option<HashSet<String>> {
        // In this order no pod is missed while it gets its worker.
        let is_complete = self.unread.lock().is_empty();
        let unclaimed = HashSet::from_iter(self.unclaimed.lock().keys().cloned());
        is_complete.then(|| &unclaimed | &Pods::uids(self))
    }
}

impl EvictPods for Pods {
    fn evict(&self, uid: &str, eviction: Eviction) {
        Pods::evict(self, uid, eviction);
    }

    fn reclaim(&self, uid: &str) {
        self.with_mailbox(uid, Mailbox::put_reclaim);
    }
}

impl RefreshVolumes for Pods {
    fn volumes_changed(&self, uids: &HashSet<String>) {
        Pods::volumes_changed(self, uids);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// A table without pods, which knows whether its sources have been read.
    #[derive(Default)]
    struct Table(AtomicBool);

    impl ListPods for Table {
        fn list(&self) -> Vec<Arc<Pod>> {
            Vec::new()
        }

        fn staying(&self) -> Vec<Arc<Pod>> {
            Vec::new()
        }

        fn running(&self) -> Vec<Arc<Pod>> {
            Vec::new()
        }

        fn removed(&self) -> HashSet<String> {
            HashSet::new()
        }

        fn runtime_only(&self) -> usize {
            0
        }

        fn uids(&self) -> Option<HashSet<String>> {
            self.0.load(Ordering::Relaxed).then(HashSet::new)
        }
    }

    #[tokio::test]
    async fn clients_wait_for_the_sources_of_pods_up_to_a_limit() {
        let table = Arc::new(Table::default());
        let pods: Arc<dyn ListPods> = table.clone();
        assert_eq!(pods.wait_for_sources().now_or_never(), None);
        // This ends although no source has been read.
        pods.wait_for_sources().await;
        table.0.store(true, Ordering::Relaxed);
        assert_eq!(pods.wait_for_sources().now_or_never(), Some(()));
    }
}
