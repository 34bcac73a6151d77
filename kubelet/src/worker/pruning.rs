//! Removes a container's older instances. As upstream, only the newest one that has exited stays.

use super::{Worker, removal};
use crate::resources::cri;
use crate::rules::runtime::state::{ContainerSeen, ContainerState, PodSeen};
use jiff::{SignedDuration, Timestamp};

/// How long an instance stays after its exit at least, so that log collectors find its file.
const AGE_MIN: SignedDuration = SignedDuration::from_secs(2);

impl Worker {
    /// Removes the instances that are due, and returns when the next one is.
    pub(super) async fn prune(&mut self, now: Timestamp) -> Option<Timestamp> {
        let mut surplus = surplus(&self.seen.runtime);
        surplus.retain(|(id, _)| !self.pruned.contains(id));
        for (id, _) in surplus.iter().filter(|(_, at)| *at <= now) {
            match removal::remove_instance(&self.host.cri, id).await {
                Ok(()) => drop(self.pruned.insert(id.clone())),
                // The next sync tries again, or garbage collection once the pod has ended.
                Err(status) => {
                    tracing::debug!(id, error = %cri::describe(&status), "failed to remove a container")
                }
            }
            self.forget_pruned();
            self.publish_fingerprint();
        }
        surplus.iter().map(|(_, at)| *at).filter(|at| *at > now).min()
    }

    /// Takes a new listing. Removed instances stay known while they precede the newest one, because `lastState` and
    /// the back-off depend on them.
    pub(super) fn replace_runtime_state(&mut self, listed: PodSeen) {
        let old = std::mem::replace(&mut self.seen.runtime, listed);
        for instance in old.containers {
            if self.pruned.contains(&instance.id) && self.seen.runtime.latest(&instance.name).is_some() {
                self.seen.runtime.put_container(instance);
            }
        }
        self.forget_pruned();
    }

    fn forget_pruned(&mut self) {
        let runtime = &mut self.seen.runtime;
        let previous = runtime
            .containers
            .iter()
            .filter_map(|c| runtime.previous(&c.name));
        let needed = Vec::from_iter(previous.map(|instance| instance.id.clone()));
        runtime
            .containers
            .retain(|c| !self.pruned.contains(&c.id) || needed.contains(&c.id));
        self.pruned.retain(|id| needed.contains(id));
        self.stop_signals
            .retain(|id, _| runtime.containers.iter().any(|c| c.id == *id));
    }

    /// Tells the pod table what a listing of the runtime should show.
    pub(super) fn publish_fingerprint(&self) {
        let mut fingerprint = self.seen.runtime.fingerprint();
        fingerprint.retain(|(id, _)| !self.pruned.contains(id));
        for (id, state) in &mut fingerprint {
            if self.stopped_unknown.contains_key(id) {
                *state = keelson_proto::cri::v1::ContainerState::ContainerUnknown as i32;
            }
        }
        self.mailbox.set_fingerprint(fingerprint);
    }
}

/// The exited instances that a newer exited one follows and the replaced ones that never started, with the time when
/// each may be removed.
fn surplus(runtime: &PodSeen) -> Vec<(String, Timestamp)> {
    let mut names = std::collections::HashSet::new();
    let exited = runtime
        .containers
        .iter()
        .filter(|c| c.state == ContainerState::Exited);
    let unstarted = runtime.containers.iter().filter(|c| {
        c.state == ContainerState::Created && runtime.latest(&c.name).is_some_and(|latest| latest.id != c.id)
    });
    let due = |c: &ContainerSeen| c.finished_at.and_then(|at| at.checked_add(AGE_MIN).ok());
    exited
        .filter(|c| !names.insert(&c.name))
        .chain(unstarted)
        .map(|c| (c.id.clone(), due(c).unwrap_or_default()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::runtime::state;
    use keelson_proto::cri::v1 as pb;
    use pb::ContainerState::{
        ContainerCreated as Created, ContainerExited as Exited, ContainerRunning as Running,
    };

    fn runtime(instances: &[(&str, u32, pb::ContainerState)]) -> PodSeen {
        let mut runtime = PodSeen::default();
        for &(name, attempt, state) in instances {
            let status = pb::ContainerStatus {
                id: format!("{name}{attempt}"),
                metadata: Some(pb::ContainerMetadata {
                    name: name.into(),
                    attempt,
                }),
                state: state.into(),
                finished_at: if state == Exited { 1_000_000_000 } else { 0 },
                ..Default::default()
            };
            runtime.put_container(state::container("sandbox", &status));
        }
        runtime
    }

    #[test]
    fn keeps_the_newest_exited_instance_of_each_container() {
        let runtime = runtime(&[
            ("a", 0, Exited),
            ("a", 1, Exited),
            ("a", 2, Running),
            ("b", 0, Exited),
        ]);
        assert_eq!(
            surplus(&runtime),
            [("a0".into(), Timestamp::from_second(3).unwrap())]
        );
    }

    #[test]
    fn instance_that_never_started_goes_once_it_is_replaced() {
        let runtime = runtime(&[
            ("a", 0, Exited),
            ("a", 1, Created),
            ("a", 2, Created),
            ("b", 0, Created),
        ]);
        assert_eq!(surplus(&runtime), [("a1".into(), Timestamp::default())]);
    }
}
