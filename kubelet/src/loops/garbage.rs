//! Garbage collection of sandboxes, containers, logs, directories and cgroups.
//!
//! Nothing counts as an orphan until the API server's pods and the manifests have been read.

use crate::pods::ListPods;
use crate::resources::activity::ACTIVITY;
use crate::resources::cgroups::Cgroups;
use crate::resources::cpus::Cpus;
use crate::resources::cri::{self, Cri};
use crate::resources::devices::claims::Claims;
use crate::resources::final_statuses;
use crate::resources::release::release;
use crate::resources::volumes::Volumes;
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::settings::limits;
use crate::worker::removal::{log_directories, remove_instance, remove_logs};
use k8s_openapi::api::core::v1::Pod;
use keelson_proto::cri::v1::{
    Container, ContainerFilter, ContainerState, PodSandbox, PodSandboxFilter, PodSandboxState,
};
use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// How long a collection waits for the releases of orphaned pods. Slower ones continue in the background.
const RELEASE_WAIT: Duration = Duration::from_secs(10);

/// The running releases of orphaned pods, at most one for each uid. A task returns whether it succeeded.
#[derive(Default)]
struct Releases(HashMap<String, JoinHandle<bool>>);

impl Releases {
    fn start(&mut self, uid: String, release: impl Future<Output = bool> + Send + 'static) {
        self.0.entry(uid).or_insert_with(|| tokio::spawn(release));
    }

    /// Returns the number of releases that have failed or still run after `limit`.
    async fn wait(&mut self, limit: Duration) -> usize {
        let deadline = tokio::time::Instant::now() + limit;
        let mut failed = 0;
        for (uid, mut task) in std::mem::take(&mut self.0) {
            match tokio::time::timeout_at(deadline, &mut task).await {
                Ok(result) => failed += usize::from(!result.unwrap_or(false)),
                Err(_) => {
                    tracing::warn!(uid, "the removal of an orphaned pod directory has not finished");
                    self.0.insert(uid, task);
                }
            }
        }
        failed + self.0.len()
    }
}

/// What garbage collection uses.
#[derive(Clone)]
pub(crate) struct Inputs {
    pub cri: Cri,
    pub cgroups: Cgroups,
    pub volumes: Volumes,
    pub claims: Claims,
    pub cpus: Option<Arc<Cpus>>,
    pub root: PathBuf,
    pub pod_logs_dir: String,
}

/// Collects garbage periodically.
pub(crate) async fn run(inputs: Inputs, pods: Arc<dyn ListPods>) {
    let (mut pause, mut collected_at) = (limits::GC_FIRST_PAUSE, Instant::now());
    let mut releases = Releases::default();
    loop {
        tokio::time::sleep(pause).await;
        if pods.uids().is_some() {
            pause = limits::GC_PERIOD.min(2 * pause);
        } else if collected_at.elapsed() < limits::GC_PERIOD {
            continue;
        }
        collected_at = Instant::now();
        if let Err(status) = collect_once(&inputs, &pods, &mut releases).await {
            tracing::warn!(error = %cri::describe(&status), "container garbage collection failed");
        }
    }
}

async fn collect_once(
    inputs: &Inputs,
    pods: &Arc<dyn ListPods>,
    releases: &mut Releases,
) -> Result<(), tonic::Status> {
    let sandboxes = inputs.cri.list_pod_sandbox(PodSandboxFilter::default()).await?;
    if let Some(kept) = collect_containers(&inputs.cri, &**pods, &sandboxes).await? {
        release_orphans(inputs, pods, kept, releases).await;
    }
    Ok(())
}

/// Removes old container instances and sandboxes, and those of pods that are gone. Returns the uids of all pods that
/// may still run, or `None` if they are not known yet.
pub(super) async fn collect_containers(
    cri: &Cri,
    pods: &dyn ListPods,
    sandboxes: &[PodSandbox],
) -> Result<Option<HashSet<String>>, tonic::Status> {
    let containers = cri.list_containers(ContainerFilter::default()).await?;
    let live = pods.uids();
    let kept = HashMap::from_iter(
        pods.list()
            .iter()
            .map(|pod| (pod::uid(pod).to_owned(), attempts_kept(pod))),
    );
    for id in old_attempts(&containers, &kept) {
        if let Err(status) = remove_instance(cri, &id).await {
            tracing::warn!(id, error = %cri::describe(&status), "failed to remove a container");
        }
    }
    // These may still run, so they keep their volumes and devices.
    let mut stuck = HashSet::new();
    for sandbox in sandboxes {
        let Some(uid) = sandbox.labels.get(labels::POD_UID) else {
            continue;
        };
        // A static pod may have returned with the same uid during the earlier removals.
        let is_gone = |live: &HashSet<String>| !live.contains(uid);
        if live.as_ref().is_some_and(is_gone) && pods.uids().as_ref().is_some_and(is_gone) {
            ACTIVITY
                .orphaned_pods
                .inc_by((sandbox.state() == PodSandboxState::SandboxReady).into());
            if let Err(status) = cri.stop_pod_sandbox(&sandbox.id).await {
                tracing::warn!(uid, error = %cri::describe(&status), "failed to stop an orphaned pod");
                stuck.insert(uid.clone());
                continue;
            }
        } else if !is_superseded(sandbox, sandboxes, &containers) {
            continue;
        }
        if let Err(status) = cri.remove_pod_sandbox(&sandbox.id).await {
            tracing::warn!(uid, error = %cri::describe(&status), "failed to remove a sandbox");
        }
    }
    Ok(live.map(|live| &live | &stuck))
}

/// Whether a sandbox has stopped, has no containers and is not its pod's newest.
fn is_superseded(sandbox: &PodSandbox, all: &[PodSandbox], containers: &[Container]) -> bool {
    let order = |one: &PodSandbox| (one.metadata.as_ref().map(|it| it.attempt), one.created_at);
    let is_newer = |other: &PodSandbox| {
        other.labels.get(labels::POD_UID) == sandbox.labels.get(labels::POD_UID)
            && order(other) > order(sandbox)
    };
    sandbox.state() == PodSandboxState::SandboxNotready
        && !containers.iter().any(|one| one.pod_sandbox_id == sandbox.id)
        && all.iter().any(is_newer)
}

/// Spares the pods in `kept`, and those that have come since.
async fn release_orphans(
    inputs: &Inputs,
    pods: &Arc<dyn ListPods>,
    kept: HashSet<String>,
    releases: &mut Releases,
) {
    let pods = pods.clone();
    let live = move || &pods.uids().unwrap_or_default() | &kept;
    let directories = || inputs.volumes.pods().into_iter().map(|uid| (uid, ())).collect();
    let orphaned = orphans(directories, &live);
    ACTIVITY.orphaned_directories.set(orphaned.len() as f64);
    for (uid, ()) in orphaned {
        let inputs = inputs.clone();
        releases.start(uid.clone(), async move {
            let released = release(&uid, inputs.cpus.as_deref(), &inputs.claims, &inputs.volumes).await;
            released
                .inspect_err(
                    |error| tracing::warn!(uid, %error, "failed to remove an orphaned pod directory"),
                )
                .is_ok()
        });
    }
    let failed = releases.wait(RELEASE_WAIT).await;
    ACTIVITY.orphaned_directory_errors.set(failed as f64);
    let csi = inputs.volumes.csi.clone();
    tokio::spawn(async move { csi.unstage_idle().await });
    let inputs = inputs.clone();
    // Files only: the result of the join can only be a panic, which the runtime has logged.
    let _ = tokio::task::spawn_blocking(move || remove_orphans(&inputs, live)).await;
}

fn remove_orphans(inputs: &Inputs, live: impl Fn() -> HashSet<String>) {
    remove_logs(orphans(|| log_directories(&inputs.pod_logs_dir), &live).into_iter());
    final_statuses::remove(orphans(|| final_statuses::list(&inputs.root), &live));
    for (_, path) in orphans(|| inputs.cgroups.pods(), &live) {
        inputs.cgroups.remove_pod(&path);
    }
}

/// What is left of pods that are gone, by uid. The pods are asked for after their things are listed: a pod that comes in
/// between has made nothing yet that is in the list.
fn orphans<T>(
    list: impl FnOnce() -> Vec<(String, T)>,
    live: impl FnOnce() -> HashSet<String>,
) -> Vec<(String, T)> {
    let found = list();
    let live = live();
    found.into_iter().filter(|(uid, _)| !live.contains(uid)).collect()
}

/// The worker of a pod that has not ended removes its old instances itself, and needs the newest two until then.
fn attempts_kept(pod: &Pod) -> usize {
    match (pod::is_terminal_phase(pod::phase(pod)), pod::deletion_time(pod)) {
        (false, _) => 2,
        (true, None) => 1,
        (true, Some(_)) => 0,
    }
}

/// Ended containers beyond the number of attempts that their pod keeps.
fn old_attempts(containers: &[Container], kept: &HashMap<String, usize>) -> Vec<String> {
    let mut groups: HashMap<(&str, &str), Vec<&Container>> = HashMap::new();
    for container in containers {
        let key = (
            container.labels.get(labels::POD_UID),
            container.labels.get(labels::CONTAINER_NAME),
        );
        if let (Some(uid), Some(name)) = key
            && kept.contains_key(uid)
        {
            groups.entry((uid, name)).or_default().push(container);
        }
    }
    let mut old = Vec::new();
    for ((uid, _), mut group) in groups {
        // The clock may have been set back between two attempts.
        group.sort_by_key(|c| std::cmp::Reverse((c.metadata.as_ref().map(|it| it.attempt), c.created_at)));
        let ended = group
            .into_iter()
            .skip(kept[uid])
            .filter(|c| c.state() == ContainerState::ContainerExited);
        old.extend(ended.map(|c| c.id.clone()));
    }
    old
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_comes_during_a_collection_keeps_what_it_makes() {
        let pods = std::cell::RefCell::new(HashSet::from(["old".to_owned()]));
        let list = || {
            pods.borrow_mut().insert("new".into());
            ["old", "new", "gone"].map(|uid| (uid.to_owned(), ())).into()
        };
        let left = orphans(list, || pods.borrow().clone());
        assert_eq!(left, [("gone".to_owned(), ())]);
    }

    #[tokio::test]
    async fn hung_release_neither_blocks_nor_starts_twice() {
        let mut releases = Releases::default();
        let (finish, finished) = tokio::sync::oneshot::channel();
        releases.start("hung".into(), async { finished.await.unwrap() });
        assert_eq!(releases.wait(Duration::ZERO).await, 1);
        releases.start("hung".into(), async { false });
        finish.send(true).unwrap();
        assert_eq!(releases.wait(RELEASE_WAIT).await, 0);
        releases.start("hung".into(), async { false });
        assert_eq!(releases.wait(RELEASE_WAIT).await, 1);
    }

    #[test]
    fn two_attempts_stay() {
        let container = |id: &str, created_at, state| Container {
            id: id.into(),
            created_at,
            state: state as i32,
            labels: HashMap::from([
                (labels::POD_UID.to_owned(), "u".to_owned()),
                (labels::CONTAINER_NAME.to_owned(), "c".to_owned()),
            ]),
            ..Container::default()
        };
        let exited = ContainerState::ContainerExited;
        let list = [
            container("a", 1, exited),
            container("b", 2, exited),
            container("c", 3, exited),
            container("d", 4, ContainerState::ContainerRunning),
        ];
        let live = HashMap::from([("u".to_owned(), 2)]);
        let mut old = old_attempts(&list, &live);
        old.sort();
        assert_eq!(old, ["a", "b"]);
        assert!(old_attempts(&list, &HashMap::new()).is_empty());
        assert_eq!(
            old_attempts(&list, &HashMap::from([("u".to_owned(), 0)])).len(),
            3
        );
    }

    #[test]
    fn newest_attempt_stays_after_the_clock_was_set_back() {
        let container = |attempt: u32, created_at| Container {
            id: attempt.to_string(),
            created_at,
            state: ContainerState::ContainerExited as i32,
            metadata: Some(keelson_proto::cri::v1::ContainerMetadata {
                attempt,
                ..Default::default()
            }),
            labels: HashMap::from([
                (labels::POD_UID.to_owned(), "u".to_owned()),
                (labels::CONTAINER_NAME.to_owned(), "c".to_owned()),
            ]),
            ..Container::default()
        };
        let kept = HashMap::from([("u".to_owned(), 1)]);
        assert_eq!(old_attempts(&[container(0, 900), container(1, 5)], &kept), ["0"]);
    }
}
