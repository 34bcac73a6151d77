//! Delays a pod's rejection for the Node's labels or taints until the cached Node is known to be current.
//!
//! The scheduler may have seen a change that the kubelet's watch has not delivered yet, and a rejection is final.

use super::Pods;
use crate::rules::{admission, pod, version};
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::Event;
use kube::Api;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The pauses between looks at the cache, and between failed requests.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(5);

/// The newest version of each pod that waits, by uid.
pub(super) type Waiting = HashMap<String, Arc<Pod>>;

impl Pods {
    /// Takes the event if its pod has to wait.
    pub(super) fn holds_back(self: &Arc<Self>, event: &Event<Pod>) -> bool {
        let mut waiting = self.late_node.lock();
        let (Event::Added(pod) | Event::Modified { new: pod, .. }) = event else {
            waiting.remove(pod::uid(event.object()));
            return false;
        };
        let uid = pod::uid(pod).to_owned();
        if !waiting.contains_key(&uid) && !self.would_reject(pod) {
            return false;
        }
        if waiting.insert(uid.clone(), pod.clone()).is_none() {
            tokio::spawn(self.clone().admit_later(uid));
        }
        true
    }

    fn would_reject(&self, pod: &Pod) -> bool {
        let (uid, name) = (pod::uid(pod), &self.host.settings.node_name);
        let is_new = !self.workers.lock().contains_key(uid)
            && !self.adopted.contains(uid)
            && !pod::is_mirror(pod)
            && pod
                .status
                .as_ref()
                .is_none_or(|status| status.start_time.is_none());
        let refuses = |node: Arc<Node>| {
            let taints = keelson_rules::taints::of_node(&node);
            admission::check_node(pod, name, node.metadata.labels.as_ref(), taints).is_err()
        };
        is_new && self.host.node.get("", name).is_some_and(refuses)
    }

    async fn admit_later(self: Arc<Self>, uid: String) {
        let name = &self.host.settings.node_name;
        let cached = || {
            self.host
                .node
                .get("", name)
                .map(|node| version::of(&node.metadata))
        };
        let is_waiting = || self.late_node.lock().contains_key(&uid);
        catch_up(&Api::all(self.host.client.clone()), name, || {
            cached().filter(|_| is_waiting())
        })
        .await;
        // Later events of the pod wait for this lock.
        let mut waiting = self.late_node.lock();
        if let Some(pod) = waiting.remove(&uid) {
            self.put(&pod);
        }
    }
}

/// Waits until `cached` has reached the Node's current resourceVersion, or is `None`.
async fn catch_up(nodes: &Api<Node>, name: &str, cached: impl Fn() -> Option<u64>) {
    let mut current = None;
    while cached().is_some_and(|cached| current.is_none_or(|current| cached < current)) {
        if current.is_some() {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        match nodes.get_opt(name).await {
            Ok(node) => current = Some(node.map_or(0, |node| version::of(&node.metadata))),
            Err(error) => {
                tracing::warn!(%error, "cannot read the Node before rejecting a pod; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;

    #[tokio::test]
    async fn waits_until_the_cache_has_the_current_node() {
        let service = tower::service_fn(|_: http::Request<Body>| {
            let node = Body::from(br#"{"metadata": {"resourceVersion": "8"}}"#.to_vec());
            std::future::ready(http::Response::builder().body(node))
        });
        let version = std::cell::Cell::new(4);
        let advance = || {
            version.set(version.get() + 1);
            Some(version.get())
        };
        catch_up(&Api::all(kube::Client::new(service, "default")), "n", advance).await;
        assert_eq!(version.get(), 8);
    }
}
