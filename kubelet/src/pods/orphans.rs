//! Stops the pods that were force-deleted or replaced while the kubelet was down, and lists all pods that are leaving.
//!
//! A pod that ran when the kubelet started counts as leaving until it gets a worker or has stopped.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use keelson_client::Informer;
use keelson_proto::cri::v1::{
    Container, ContainerFilter, ContainerState, PodSandbox, PodSandboxFilter, PodSandboxState,
};

use super::{Pods, Source};
use crate::resources::activity::ACTIVITY;
use crate::resources::cri::{self, Cri};
use crate::rules::handover::{self, Leaving, Sharers};
use crate::rules::runtime::labels;
use crate::rules::{admission, pod};
use crate::settings::limits;
use crate::worker::ListLeaving;

/// The time between SIGTERM and SIGKILL, as for any forced deletion.
const GRACE_S: i64 = 1;

/// What runs of a pod, according to the runtime.
#[derive(Clone, Default)]
pub(super) struct Running {
    pod: Leaving,
    is_from_api: bool,
    sandboxes: Vec<String>,
    containers: Vec<String>,
}

impl Running {
    /// Whether `new` waits for this pod's name or ports. `new` may be the API server, which garbage collection awaits.
    fn obstructs(&self, new: &Pod) -> bool {
        handover::obstacle(new, std::slice::from_ref(&self.pod), &Sharers::default()).is_some()
    }
}

impl Pods {
    /// Follows each running pod until it gets a worker or has stopped. Call it before any pod is added.
    pub(crate) async fn follow_orphans(self: &Arc<Self>) -> Result<(), tonic::Status> {
        let found = list(&self.host.cri).await?;
        *self.unclaimed.lock() = found;
        let pods = self.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(limits::ORPHAN_PERIOD).await;
                if pods.unclaimed.lock().is_empty() {
                    return;
                }
                let has_api_pods = !pods.unread.lock().contains(&Source::Api);
                pods.stop_unclaimed(has_api_pods).await;
            }
        });
        Ok(())
    }

    /// Runs without an API server. If the runtime has pods that came from one, nothing is ever collected as an orphan:
    /// the flag `--kubeconfig` may only have been forgotten.
    pub(crate) async fn stand_alone(&self) -> Result<(), tonic::Status> {
        let sandboxes = self
            .host
            .cri
            .list_pod_sandbox(PodSandboxFilter::default())
            .await?;
        let is_foreign = |one: &PodSandbox| {
            one.labels.contains_key(labels::POD_UID)
                && one
                    .annotations
                    .get(pod::CONFIG_SOURCE)
                    .is_none_or(|source| source == "api")
        };
        match sandboxes.iter().any(is_foreign) {
            true => tracing::warn!(
                "the runtime has pods of an API server; leaving all unknown pods and their files alone"
            ),
            false => self.note_read(Source::Api),
        }
        Ok(())
    }

    /// Stops the API server's pods that are not in its first list.
    pub(super) async fn stop_orphans(&self, watched: &Informer<Pod>) {
        let mut known = self.uids();
        // These get their workers before any new pod does.
        known.extend(watched.list().iter().map(|pod| pod::uid(pod).to_owned()));
        self.unclaimed.lock().retain(|uid, _| !known.contains(uid));
        if self.unclaimed.lock().is_empty() {
            return;
        }
        // A runtime that hangs on one container must keep only that pod's successors waiting.
        let stopped = tokio::time::timeout(limits::ORPHAN_WAIT, self.stop_unclaimed(true)).await;
        if stopped.is_err() {
            tracing::warn!("the pods that were deleted meanwhile have not stopped yet; will retry");
        }
    }

    /// Garbage collection removes what is left of them.
    async fn stop_unclaimed(&self, has_api_pods: bool) {
        let (is_complete, current) = (self.unread.lock().is_empty(), self.list());
        let is_orphan = |old: &Running| match old.is_from_api {
            true => has_api_pods,
            false => {
                is_complete
                    || current
                        .iter()
                        .any(|new| pod::is_static(new) && old.obstructs(new))
            }
        };
        // During a long outage of the API server, the runtime is listed only for pods that somebody waits for.
        let waiting = Vec::from_iter(self.unclaimed.lock().values().cloned());
        let is_awaited = |old: &Running| is_orphan(old) || current.iter().any(|new| old.obstructs(new));
        if !has_api_pods && !waiting.iter().any(is_awaited) {
            return;
        }
        let mut running = match list(&self.host.cri).await {
            Ok(running) => running,
            Err(status) => {
                return tracing::warn!(error = %cri::describe(&status), "cannot list orphaned pods; will retry");
            }
        };
        {
            let mut unclaimed = self.unclaimed.lock();
            unclaimed.retain(|uid, _| running.contains_key(uid));
            running.retain(|uid, old| unclaimed.contains_key(uid) && is_orphan(old));
        }
        let stops = Vec::from_iter(running.into_values().map(|old| self.stop_orphan(old)));
        futures::future::join_all(stops).await;
    }

    async fn stop_orphan(&self, old: Running) {
        let uid = old.pod.uid.as_str();
        if let Err(status) = stop(&self.host.cri, &old).await {
            return tracing::warn!(uid, error = %cri::describe(&status), "cannot stop an orphaned pod; will retry");
        }
        if self.unclaimed.lock().remove(uid).is_some() {
            ACTIVITY.orphaned_pods.inc_by(1);
        }
    }
}

impl ListLeaving for Pods {
    fn leaving(&self) -> Vec<Leaving> {
        let mut leaving = Vec::from_iter(self.unclaimed.lock().values().map(|old| old.pod.clone()));
        for handle in self.workers.lock().values() {
            let is_written_off = !handle.is_active();
            if !handle.rejected
                && !handle.mailbox.has_stopped()
                && (is_written_off || handle.mailbox.is_terminating())
            {
                leaving.push(Leaving::of(&handle.requested, is_written_off));
            }
        }
        leaving
    }

    fn memory_rivals(&self, pod_uid: &str) -> BTreeSet<String> {
        self.placements.memory_rivals(pod_uid).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot compare the pods' pinned memory");
            BTreeSet::new()
        })
    }
}

/// The sandboxes hold the host ports.
async fn stop(cri: &Cri, old: &Running) -> Result<(), tonic::Status> {
    let stops = Vec::from_iter(old.containers.iter().map(|id| cri.stop_container(id, GRACE_S)));
    for stopped in futures::future::join_all(stops).await {
        stopped?;
    }
    for id in &old.sandboxes {
        cri.stop_pod_sandbox(id).await?;
    }
    Ok(())
}

async fn list(cri: &Cri) -> Result<HashMap<String, Running>, tonic::Status> {
    let sandboxes = cri.list_pod_sandbox(PodSandboxFilter::default()).await?;
    let containers = cri.list_containers(ContainerFilter::default()).await?;
    Ok(running(&sandboxes, &containers))
}

/// The pods with a ready sandbox or a running container, by uid.
fn running(sandboxes: &[PodSandbox], containers: &[Container]) -> HashMap<String, Running> {
    let mut all = HashMap::<String, Running>::new();
    for sandbox in sandboxes {
        let label = |key: &str| sandbox.labels.get(key).cloned().unwrap_or_default();
        let own = containers.iter().filter(|one| one.pod_sandbox_id == sandbox.id);
        let alive = own
            .clone()
            .filter(|one| one.state() == ContainerState::ContainerRunning);
        let alive = Vec::from_iter(alive.map(|one| one.id.clone()));
        let uid = label(labels::POD_UID);
        if uid.is_empty() || (alive.is_empty() && sandbox.state() != PodSandboxState::SandboxReady) {
            continue;
        }
        let found = all.entry(uid.clone()).or_default();
        let source = sandbox.annotations.get(pod::CONFIG_SOURCE);
        found.is_from_api = source.is_some_and(|source| source == "api");
        found.sandboxes.push(sandbox.id.clone());
        found.containers.extend(alive);
        let ports: Vec<ContainerPort> = own.flat_map(declared_ports).collect();
        found
            .pod
            .ports
            .extend(ports.iter().filter_map(admission::host_port));
        found.pod.uid = uid;
        found.pod.namespace = label(labels::POD_NAMESPACE);
        found.pod.name = label(labels::POD_NAME);
        found.pod.is_written_off = true;
    }
    all
}

fn declared_ports(container: &Container) -> Vec<ContainerPort> {
    let text = container.annotations.get(labels::PORTS);
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_static_pod_replaces_the_one_with_its_port() {
        let pod = |name: &str, port: i32| -> Pod {
            let container =
                serde_json::json!({"name": "c", "ports": [{"containerPort": 80, "hostPort": port}]});
            let pod = serde_json::json!({"metadata": {"uid": name, "name": name}, "spec": {"containers": [container]}});
            serde_json::from_value(pod).unwrap()
        };
        let old = Running {
            pod: Leaving::of(&pod("old", 80), true),
            ..Running::default()
        };
        assert!(old.obstructs(&pod("new", 80)));
        assert!(!old.obstructs(&pod("new", 81)));
    }

    #[test]
    fn finds_running_pods_with_their_host_ports() {
        let sandbox = |uid: &str, state: PodSandboxState| PodSandbox {
            id: uid.into(),
            state: state as i32,
            labels: HashMap::from([(labels::POD_UID.to_owned(), uid.to_owned())]),
            ..PodSandbox::default()
        };
        let ports = r#"[{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}]"#;
        let container = Container {
            pod_sandbox_id: "broken".into(),
            state: ContainerState::ContainerRunning as i32,
            annotations: HashMap::from([(labels::PORTS.to_owned(), ports.to_owned())]),
            ..Container::default()
        };
        let sandboxes = [
            sandbox("ready", PodSandboxState::SandboxReady),
            sandbox("broken", PodSandboxState::SandboxNotready),
            sandbox("ended", PodSandboxState::SandboxNotready),
        ];
        let found = running(&sandboxes, &[container]);
        assert!(found.contains_key("ready") && !found.contains_key("ended"));
        assert_eq!(
            found["broken"].pod.ports,
            [("0.0.0.0".to_owned(), "TCP".to_owned(), 8080)]
        );
    }
}
