//! The Multi-Attach event of a pod whose volume another node has. Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_controller::Note;

use crate::pod_cache::CachedPod;

/// The most pods that one event names.
const NAMES_MAX: usize = 10;

/// One event for each waiting pod. `users` are the pods on the nodes that have the volume.
pub(super) fn events(
    volume: Option<&PersistentVolume>,
    waiting: &[Arc<CachedPod>],
    users: &[Arc<CachedPod>],
) -> Vec<Note> {
    let name = volume
        .and_then(|volume| volume.metadata.name.as_deref())
        .unwrap_or_default();
    let note = |pod: &Arc<CachedPod>| {
        let text = format!(
            "Multi-Attach error for volume \"{name}\" Volume is already {}",
            reason(pod, users)
        );
        Note::warning(pod.as_ref(), "FailedAttachVolume", text)
    };
    waiting.iter().map(note).collect()
}

/// Pods of other namespaces are only counted.
fn reason(pod: &CachedPod, users: &[Arc<CachedPod>]) -> String {
    let local = users
        .iter()
        .filter(|user| user.identity.namespace == pod.identity.namespace);
    let mut names: Vec<&str> = local.filter_map(|user| user.identity.name.as_deref()).collect();
    let others = users.len() - names.len();
    names.sort_unstable();
    names.truncate(NAMES_MAX);
    let list = names.join(", ");
    match (names.is_empty(), others) {
        (true, 0) => "exclusively attached to one node and can't be attached to another".into(),
        (true, _) => format!("used by {others} pod(s) in different namespaces"),
        (false, 0) => format!("used by pod(s) {list}"),
        (false, _) => format!("used by pod(s) {list} and {others} pod(s) in different namespaces"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(namespace: &str, name: &str) -> Arc<CachedPod> {
        let metadata = serde_json::json!({"namespace": namespace, "name": name});
        Arc::new(crate::testing::object(serde_json::json!({"metadata": metadata})))
    }

    #[test]
    fn names_only_the_users_of_the_same_namespace() {
        let (waiting, users) = (pod("a", "new"), [pod("a", "old"), pod("b", "secret")]);
        assert!(reason(&waiting, &[]).starts_with("exclusively attached"));
        assert_eq!(
            reason(&waiting, &users),
            "used by pod(s) old and 1 pod(s) in different namespaces"
        );
    }
}
