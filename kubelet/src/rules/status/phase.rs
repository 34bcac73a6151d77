//! The pod's phase from its containers' states.

use super::generate::Known;
use crate::rules::plan::restart;
use crate::rules::{pod, preemption};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};

/// How many containers are in which state.
#[derive(Default)]
struct Count {
    waiting: usize,
    running: usize,
    stopped: usize,
    succeeded: usize,
}

/// The phase; terminal ones only when nothing runs any more.
pub(super) fn of(pod: &Pod, status: &PodStatus, known: &Known) -> String {
    if let Some((reason, _)) = &known.failed {
        return match known.stopped {
            false => pod::phase(pod),
            // As upstream, a preempted pod succeeds if its containers exit with 0. A static one is meant to return.
            true if reason == preemption::REASON && !pod::is_static(pod) => terminal(status),
            true => "Failed",
        }
        .into();
    }
    let phase = from_containers(pod, status);
    if pod::is_terminal_phase(phase) && !known.stopped {
        // Sidecars and the sandbox still have to go. The pod runs as long as a sidecar does, and otherwise keeps its phase.
        let mut inits = status.init_container_statuses.iter().flatten();
        let has_sidecar = inits.any(|s| s.state.as_ref().is_some_and(|state| state.running.is_some()));
        return if pod::phase(pod) == "Pending" && !(has_sidecar && started_regular(status)) {
            "Pending"
        } else {
            "Running"
        }
        .into();
    }
    if known.stopped && !pod::is_terminal_phase(phase) {
        // Nothing will be restarted, whatever the restart policy says.
        return terminal(status).into();
    }
    phase.into()
}

fn from_containers(pod: &Pod, status: &PodStatus) -> &'static str {
    if let Some(early) = init_phase(pod, status) {
        return early;
    }
    let count = count(status.container_statuses.as_deref().unwrap_or_default());
    if count.waiting > 0 {
        return "Pending";
    }
    if count.running > 0 {
        return "Running";
    }
    if count.stopped == 0 {
        return "Pending";
    }
    let restarts = pod::containers(pod)
        .iter()
        .zip(status.container_statuses.iter().flatten())
        .any(|(c, s)| {
            let mut states = s.state.iter().chain(&s.last_state);
            let code = states
                .find_map(|s| s.terminated.as_ref())
                .map_or(0, |t| t.exit_code);
            restart::restarts_after(pod, c, pod::Kind::Regular, code)
        });
    match (restarts, count.succeeded == count.stopped) {
        (true, _) => "Running",
        (false, true) => "Succeeded",
        (false, false) => "Failed",
    }
}

/// The phase while init containers are not done.
fn init_phase(pod: &Pod, status: &PodStatus) -> Option<&'static str> {
    let mut pending = false;
    for (c, s) in pod::init_containers(pod)
        .iter()
        .zip(status.init_container_statuses.iter().flatten())
    {
        let state = s.state.as_ref();
        let ended = state.and_then(|s| s.terminated.as_ref());
        if pod::is_sidecar(c) {
            pending |= s.started != Some(true) && !started_regular(status);
        } else if let Some(ended) = ended {
            if ended.exit_code != 0 {
                if !restart::restarts_after(pod, c, pod::Kind::Init, ended.exit_code) {
                    return Some("Failed");
                }
                pending = true;
            }
        } else {
            let last_failed = s.last_state.as_ref().and_then(|s| s.terminated.as_ref());
            pending |=
                state.is_some_and(|s| s.running.is_some() || s.waiting.is_some()) || last_failed.is_none();
        }
    }
    pending.then_some("Pending")
}

fn started_regular(status: &PodStatus) -> bool {
    status
        .container_statuses
        .iter()
        .flatten()
        .any(|s| s.container_id.is_some())
}

fn count(statuses: &[ContainerStatus]) -> Count {
    let mut count = Count::default();
    for status in statuses {
        let Some(state) = &status.state else {
            count.waiting += 1;
            continue;
        };
        if state.running.is_some() {
            count.running += 1;
        } else if let Some(ended) = &state.terminated {
            count.stopped += 1;
            count.succeeded += usize::from(ended.exit_code == 0);
        } else if status.last_state.as_ref().is_some_and(|s| s.terminated.is_some()) {
            // Waiting for its next start.
            count.stopped += 1;
        } else {
            count.waiting += 1;
        }
    }
    count
}

fn terminal(status: &PodStatus) -> &'static str {
    let statuses = status.container_statuses.as_deref().unwrap_or_default();
    let ok = |s: &ContainerStatus| {
        s.state
            .as_ref()
            .and_then(|s| s.terminated.as_ref())
            .is_some_and(|t| t.exit_code == 0)
    };
    if !statuses.is_empty() && statuses.iter().all(ok) {
        "Succeeded"
    } else {
        "Failed"
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn pod_is_running_while_a_sidecar_outlives_containers_that_ended_at_once() {
        let ended = json!({"terminated": {"exitCode": 0}});
        for (sidecar, expected) in [(json!({"running": {}}), "Running"), (ended.clone(), "Pending")] {
            let spec = json!({
                "restartPolicy": "Never",
                "initContainers": [{"name": "s", "restartPolicy": "Always"}], "containers": [{"name": "c"}],
            });
            let pod = from_value(json!({"spec": spec, "status": {"phase": "Pending"}})).unwrap();
            let status = json!({
                "initContainerStatuses": [{"state": sidecar}],
                "containerStatuses": [{"state": ended, "containerID": "c"}],
            });
            assert_eq!(
                of(&pod, &from_value(status).unwrap(), &Known::default()),
                expected
            );
        }
    }

    #[test]
    fn pod_is_running_while_its_container_awaits_a_restart() {
        let rules = json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]);
        for (policy, code, expected) in [
            ("Never", 42, "Running"),
            ("Never", 1, "Failed"),
            ("OnFailure", 1, "Running"),
        ] {
            let container = json!({"name": "c", "restartPolicy": policy, "restartPolicyRules": rules});
            let pod = from_value(json!({"spec": {"containers": [container]}})).unwrap();
            let ended = json!({"terminated": {"exitCode": code}});
            for status in [
                json!({"state": ended}),
                json!({"state": {"waiting": {}}, "lastState": ended}),
            ] {
                let status = from_value(json!({"containerStatuses": [status]})).unwrap();
                assert_eq!(from_containers(&pod, &status), expected, "{policy} {code}");
            }
        }
    }
}
