//! The static CPU manager: checkpoints exclusive CPUs and keeps every other container off them.

use crate::resources::activity::ACTIVITY;
use crate::resources::cri::{self, Cri};
use crate::resources::placement::state_files;
use crate::resources::volumes::pod_dir;
use crate::rules::cpu_policy::{self, Assignment};
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::settings::cpu_policy::Policy;
use crate::system::checkpoint;
use crate::system::topology::{self, CpuSet};
use k8s_openapi::api::core::v1::Pod;
use keelson_proto::cri::v1::{ContainerFilter, ContainerState, LinuxContainerResources};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const CHECKPOINT: &str = "cpus.json";
const RETRY: Duration = Duration::from_secs(2);
/// The pause of the slow pass, which finds containers whose start was not announced, such as one whose call timed out.
const RESYNC: Duration = Duration::from_secs(60);

/// Why a container cannot get its CPUs yet.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("not enough cpus available to satisfy request")]
    Exhausted,
    #[error("cannot record the exclusive CPUs: {0}")]
    Checkpoint(#[from] io::Error),
}

/// The exclusive CPUs of the node.
pub struct Cpus {
    pub policy: Policy,
    root: PathBuf,
    /// By pod uid.
    assignments: Mutex<HashMap<String, Assignment>>,
    changed: Notify,
}

fn assigned(assignments: &HashMap<String, Assignment>) -> CpuSet {
    assignments
        .values()
        .flat_map(Assignment::values)
        .flatten()
        .copied()
        .collect()
}

impl Cpus {
    /// Restores the assignments, except those whose CPUs have become reserved or offline.
    pub fn load(policy: Policy, root: PathBuf) -> io::Result<Arc<Self>> {
        let mut assignments = HashMap::new();
        let mut inherited = state_files::read_cpus(&root).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring {}", state_files::CPU_FILE);
            BTreeMap::new()
        });
        for (uid, mut assignment) in checkpoint::read_all_pods::<Assignment>(&root, CHECKPOINT)? {
            if let Some(upstreams) = inherited.remove(&uid).filter(|_| assignment.is_empty()) {
                checkpoint::write(&pod_dir(&root, &uid).join(CHECKPOINT), &upstreams)?;
                assignment = upstreams;
            }
            if !assignment
                .values()
                .all(|cpus| cpus.is_subset(&policy.allocatable()))
            {
                tracing::warn!(
                    uid,
                    "a pod's exclusive CPUs are no longer available; it gets others when it restarts"
                );
                std::fs::remove_file(pod_dir(&root, &uid).join(CHECKPOINT))?;
            } else if !assignment.is_empty() {
                assignments.insert(uid, assignment);
            }
        }
        Ok(Arc::new(Cpus {
            policy,
            root,
            assignments: Mutex::new(assignments),
            changed: Notify::new(),
        }))
    }

    /// By pod uid.
    pub(crate) fn assignments(&self) -> BTreeMap<String, Assignment> {
        self.assignments.lock().clone().into_iter().collect()
    }

    /// The uids of the pods that have any of this pod's CPUs. Admission reuses those of pods that are leaving.
    pub(crate) fn sharers(&self, pod_uid: &str) -> Vec<String> {
        let all = self.assignments.lock();
        let own: CpuSet = all
            .get(pod_uid)
            .into_iter()
            .flat_map(Assignment::values)
            .flatten()
            .copied()
            .collect();
        let overlaps = |other: &Assignment| other.values().any(|cpus| !cpus.is_disjoint(&own));
        let sharers = all
            .iter()
            .filter(|(uid, other)| *uid != pod_uid && overlaps(other));
        sharers.map(|(uid, _)| uid.clone()).collect()
    }

    /// Stores the CPUs that a pod was given at admission. Blocks.
    pub(crate) fn record(&self, pod_uid: &str, assignment: Assignment) -> io::Result<()> {
        checkpoint::write(&pod_dir(&self.root, pod_uid).join(CHECKPOINT), &assignment)?;
        self.assignments.lock().insert(pod_uid.into(), assignment);
        self.recheck();
        Ok(())
    }

    /// Assigns the CPUs of a pod that has none, such as one that ran before the policy was set. Blocks.
    pub fn assign(&self, pod: &Pod) -> Result<(), Error> {
        let (uid, mut assignments) = (pod::uid(pod), self.assignments.lock());
        if cpu_policy::has_exclusive(pod) && !assignments.contains_key(uid) {
            let assignment = self.policy.assign(pod, &assigned(&assignments));
            ACTIVITY.pinning_requests.inc();
            ACTIVITY.pinning_errors.inc_by(assignment.is_none().into());
            let assignment = assignment.ok_or(Error::Exhausted)?;
            checkpoint::write(&pod_dir(&self.root, uid).join(CHECKPOINT), &assignment)?;
            assignments.insert(uid.into(), assignment);
            self.recheck();
        }
        Ok(())
    }

    /// Returns a stopped pod's CPUs to the shared pool.
    pub fn release(&self, pod_uid: &str) {
        if self.assignments.lock().remove(pod_uid).is_some() {
            // If this fails, the file goes with the pod's directory.
            let _ = std::fs::remove_file(pod_dir(&self.root, pod_uid).join(CHECKPOINT));
            self.recheck();
        }
    }

    pub fn exclusive(&self, pod_uid: &str, container: &str) -> Option<CpuSet> {
        self.assignments.lock().get(pod_uid)?.get(container).cloned()
    }

    /// The list of CPUs that a container may run on now.
    pub fn allowed(&self, pod_uid: &str, container: &str) -> String {
        let shared = || self.policy.shared(&assigned(&self.assignments.lock()));
        topology::render(&self.exclusive(pod_uid, container).unwrap_or_else(shared))
    }

    /// Has `enforce` compare the running containers with the assignments.
    pub fn recheck(&self) {
        self.changed.notify_one();
    }

    /// Updates running containers whenever their CPUs change, and in a slow pass.
    pub async fn enforce(self: Arc<Self>, cri: Cri) {
        let mut applied = HashMap::new();
        loop {
            let exclusive = assigned(&self.assignments.lock());
            ACTIVITY.exclusive_cpus.set(exclusive.len() as f64);
            ACTIVITY
                .shared_millicores
                .set(self.policy.shared(&exclusive).len() as f64 * 1e3);
            match self.update_containers(&cri, &mut applied).await {
                // A timeout and a change are handled alike.
                Ok(()) => _ = tokio::time::timeout(RESYNC, self.changed.notified()).await,
                Err(status) => {
                    tracing::warn!(error = %cri::describe(&status), "failed to update a container's CPUs; retrying");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// `applied` has the lists that were last sent, by container id.
    async fn update_containers(
        &self,
        cri: &Cri,
        applied: &mut HashMap<String, String>,
    ) -> Result<(), tonic::Status> {
        let mut running = cri.list_containers(ContainerFilter::default()).await?;
        running.retain(|container| container.state() == ContainerState::ContainerRunning);
        let (before, mut result) = (std::mem::take(applied), Ok(()));
        for container in running {
            let [Some(uid), Some(name)] =
                [labels::POD_UID, labels::CONTAINER_NAME].map(|key| container.labels.get(key))
            else {
                continue;
            };
            let cpus = self.allowed(uid, name);
            let resources = LinuxContainerResources {
                cpuset_cpus: cpus.clone(),
                ..Default::default()
            };
            if before.get(&container.id) != Some(&cpus)
                && let Err(status) = cri.update_container_resources(&container.id, resources).await
            {
                result = Err(status);
            } else {
                applied.insert(container.id, cpus);
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::cpu_policy::tests::{guaranteed, policy};

    #[test]
    fn assignments_survive_a_restart_until_they_are_released() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("pods")).unwrap();
        let restarted = || Cpus::load(policy(serde_json::json!({})).unwrap(), root.path().into()).unwrap();
        restarted().assign(&guaranteed("first", "10")).unwrap();
        assert_eq!(restarted().allowed("other", "c"), "0,6");
        assert!(matches!(
            restarted().assign(&guaranteed("second", "2")),
            Err(Error::Exhausted)
        ));
        restarted().release("first");
        restarted().assign(&guaranteed("second", "2")).unwrap();
        assert_eq!(restarted().allowed("second", "c"), "1,7");
    }
}
