//! Decides whether an exited container is restarted.

use crate::rules::pod::{self, Kind};
use crate::rules::runtime::state::{ContainerSeen, ContainerState};
use k8s_openapi::api::core::v1::{Container, Pod};

/// The container's own restart policy, otherwise the pod's.
pub fn policy<'a>(pod: &'a Pod, container: &'a Container) -> &'a str {
    container
        .restart_policy
        .as_deref()
        .unwrap_or_else(|| pod::restart_policy(pod))
}

/// Whether a container whose newest instance is `seen` must be started.
pub fn should_restart(pod: &Pod, container: &Container, kind: Kind, seen: Option<&ContainerSeen>) -> bool {
    if pod::deletion_time(pod).is_some() {
        return false;
    }
    let Some(seen) = seen else {
        return kind != Kind::Ephemeral || !has_finished_unseen(pod, container, kind);
    };
    match seen.state {
        ContainerState::Running => false,
        ContainerState::Unknown => true,
        _ if kind == Kind::Ephemeral => false,
        // Only a kubelet crash between creating and starting leaves this state behind.
        ContainerState::Created => true,
        ContainerState::Exited => restarts_after(pod, container, kind, seen.exit_code),
    }
}

/// The exit code of a container whose exit was not observed.
pub const LOST_EXIT_CODE: i32 = 137;

/// Whether a container that the runtime no longer knows has ended for good, according to the pod's status.
/// CRI-O removes all containers at boot.
pub fn has_finished_unseen(pod: &Pod, container: &Container, kind: Kind) -> bool {
    unseen_exit_code(pod, container, kind).is_some_and(|code| !restarts_after(pod, container, kind, code))
}

/// Whether an init container that the runtime no longer knows has failed the pod. One that succeeded may run again.
pub fn has_failed_unseen(pod: &Pod, container: &Container) -> bool {
    unseen_exit_code(pod, container, Kind::Init)
        .is_some_and(|code| code != 0 && !restarts_after(pod, container, Kind::Init, code))
}

fn unseen_exit_code(pod: &Pod, container: &Container, kind: Kind) -> Option<i32> {
    let state = pod::api_container_status(pod, kind, &container.name)?
        .state
        .as_ref()?;
    let lost = state.running.as_ref().map(|_| LOST_EXIT_CODE);
    lost.or(state.terminated.as_ref().map(|ended| ended.exit_code))
}

/// Whether a container is started again after it exits with this code.
pub(crate) fn restarts_after(pod: &Pod, container: &Container, kind: Kind, exit_code: i32) -> bool {
    match policy(pod, container) {
        _ if kind == Kind::Ephemeral => false,
        _ if rule_action(container, exit_code).is_some() => true,
        "Never" => false,
        "OnFailure" => exit_code != 0,
        _ if kind == Kind::Init && !pod::is_sidecar(container) => exit_code != 0,
        _ => true,
    }
}

/// Whether this instance exited with a code that matches a `RestartAllContainers` rule.
pub fn restarts_all(container: &Container, seen: &ContainerSeen) -> bool {
    seen.state == ContainerState::Exited && restarts_all_after(container, seen.exit_code)
}

/// Whether this exit code matches a `RestartAllContainers` rule.
pub(crate) fn restarts_all_after(container: &Container, exit_code: i32) -> bool {
    rule_action(container, exit_code) == Some(RESTART_ALL)
}

/// Whether any container of the pod has a `RestartAllContainers` rule.
pub fn has_restart_all_rule(pod: &Pod) -> bool {
    let mut rules = pod::workload_containers(pod).flat_map(|c| c.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == RESTART_ALL)
}

const RESTART_ALL: &str = "RestartAllContainers";

/// The action of the first rule that matches the exit code.
fn rule_action(container: &Container, exit_code: i32) -> Option<&str> {
    container.restart_policy_rules.iter().flatten().find_map(|rule| {
        let codes = rule.exit_codes.as_ref()?;
        let listed = codes.values.iter().flatten().any(|v| *v == exit_code);
        (listed != (codes.operator == "NotIn")).then_some(rule.action.as_str())
    })
}

/// Whether the pod gets a new sandbox after losing one. As upstream, a container's own policy does not count.
pub fn pod_may_restart(pod: &Pod) -> bool {
    pod::restart_policy(pod) != "Never"
}
