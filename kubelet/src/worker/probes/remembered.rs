//! Restores probe results and resources from the pod's status after a kubelet restart. Pure.
//!
//! Otherwise every pod would lose its traffic until its first probe. Readiness is restored only if the whole pod is Ready
//! (KEP-4781), because the node lifecycle controller clears that condition without touching container statuses.

use crate::rules::plan::actions::{Superseded, Verdicts};
use crate::rules::plan::restart;
use crate::rules::pod::{self, Kind};
use crate::rules::runtime::state::{ContainerState, PodSeen};
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};

/// The reported probe results of running containers, by id. `runtime_name` prefixes the ids in statuses.
pub fn verdicts(pod: &Pod, runtime: &PodSeen, runtime_name: &str) -> Vec<(String, Verdicts)> {
    let pod_ready = has_condition(pod, "Ready", "True");
    let one = |member: pod::Member<'_>| {
        let latest = runtime.latest(&member.container.name)?;
        let status = pod::api_container_status(pod, member.kind, &member.container.name)?;
        let reported = status.container_id.as_deref()?.strip_prefix(runtime_name)?;
        if latest.state != ContainerState::Running || reported.strip_prefix("://") != Some(latest.id.as_str())
        {
            return None;
        }
        let verdicts = Verdicts {
            started: status.started.filter(|started| *started),
            ready: (status.ready && pod_ready).then_some(true),
            live: None,
        };
        (verdicts != Verdicts::default()).then(|| (latest.id.clone(), verdicts))
    };
    pod::members(pod)
        .filter(|member| member.kind != Kind::Ephemeral)
        .filter_map(one)
        .collect()
}

/// The last reported resources by container id, or the spec's if none were reported.
pub fn resources(pod: &Pod, runtime: &PodSeen) -> Vec<(String, ResourceRequirements)> {
    let one = |member: pod::Member<'_>| {
        let latest = runtime.latest(&member.container.name)?;
        let status = pod::api_container_status(pod, member.kind, &member.container.name);
        let reported = status.and_then(|status| status.resources.clone());
        let resources = reported.or_else(|| member.container.resources.clone());
        Some((latest.id.clone(), resources.unwrap_or_default()))
    };
    pod::members(pod).filter_map(one).collect()
}

/// The instances that a probe or a restart of all containers had stopped and not yet replaced.
pub fn superseded(pod: &Pod) -> impl Iterator<Item = (String, Superseded)> {
    pod::members(pod).filter_map(|member| {
        let status = pod::api_container_status(pod, member.kind, &member.container.name)?;
        let reason = status.state.as_ref()?.waiting.as_ref()?.reason.as_deref()?;
        let (_, id) = status.container_id.as_deref()?.split_once("://")?;
        if reason == Superseded::RestartAll.reason() {
            return Some((id.to_owned(), Superseded::RestartAll));
        }
        let last = status.last_state.as_ref()?.terminated.as_ref()?;
        if last.container_id != status.container_id {
            return None;
        }
        if reason != Superseded::Changed.reason()
            && awaits_start_after_restart_all(pod, &member, last.exit_code)
        {
            return Some((id.to_owned(), Superseded::RestartAll));
        }
        let is_replaced = last.exit_code == 0
            && member.kind == Kind::Regular
            && restart::policy(pod, &member.container) == "OnFailure";
        is_replaced.then(|| (id.to_owned(), Superseded::Changed))
    })
}

/// Whether a restart of all containers explains a waiting container whose reason is a back-off or a failed start.
///
/// The condition is true from a triggering exit until all containers have stopped. A container that its policy
/// would not restart waits only if it was superseded.
fn awaits_start_after_restart_all(pod: &Pod, member: &pod::Member<'_>, exit_code: i32) -> bool {
    has_condition(pod, "AllContainersRestarting", "False")
        && (restart::restarts_all_after(&member.container, exit_code)
            || !restart::restarts_after(pod, &member.container, member.kind, exit_code))
}

fn has_condition(pod: &Pod, type_: &str, status: &str) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref());
    conditions
        .unwrap_or_default()
        .iter()
        .any(|c| c.type_ == type_ && c.status == status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::plan::Seen;
    use crate::rules::status::{self, Known};
    use jiff::Timestamp;
    use keelson_proto::cri::v1 as cri;
    use serde_json::json;

    fn pod(ready: &str, container_ready: bool, id: &str) -> Pod {
        let probe = json!({"tcpSocket": {"port": 80}});
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [{"name": "c", "startupProbe": probe, "readinessProbe": probe}]},
            "status": {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [{
                    "name": "c", "image": "i", "imageID": "", "restartCount": 0,
                    "containerID": id, "started": true, "ready": container_ready,
                }],
            },
        }))
        .unwrap()
    }

    fn runtime(state: cri::ContainerState) -> PodSeen {
        let status = cri::ContainerStatus {
            id: "1".into(),
            metadata: Some(cri::ContainerMetadata {
                name: "c".into(),
                attempt: 0,
            }),
            state: state as i32,
            created_at: 1,
            started_at: 1,
            ..cri::ContainerStatus::default()
        };
        PodSeen {
            containers: vec![crate::rules::runtime::state::container("s", &status)],
            ..PodSeen::default()
        }
    }

    #[test]
    fn restores_probe_results_of_the_same_instance() {
        use cri::ContainerState::{ContainerExited as Exited, ContainerRunning as Running};
        let cases = [
            (
                "True",
                true,
                "containerd://1",
                Running,
                Some((Some(true), Some(true))),
            ),
            ("True", false, "containerd://1", Running, Some((Some(true), None))),
            // The node was lost meanwhile.
            ("False", true, "containerd://1", Running, Some((Some(true), None))),
            // Another instance, another runtime, an end.
            ("True", true, "containerd://2", Running, None),
            ("True", true, "cri-o://1", Running, None),
            ("True", true, "containerd://1", Exited, None),
        ];
        for (ready, container_ready, id, state, want) in cases {
            let got = verdicts(&pod(ready, container_ready, id), &runtime(state), "containerd");
            let got = got.first().map(|(_, v)| (v.started, v.ready));
            assert_eq!(got, want, "{ready} {container_ready} {id} {state:?}");
        }
    }

    /// The whole of it: what a kubelet reports before its first probe changes nothing.
    #[test]
    fn the_first_status_after_a_restart_keeps_the_pod_ready() {
        let pod = pod("True", true, "containerd://1");
        let known = Known {
            runtime_name: "containerd".into(),
            ..Known::default()
        };
        let runtime = runtime(cri::ContainerState::ContainerRunning);
        let probes = verdicts(&pod, &runtime, "containerd").into_iter().collect();
        let seen = Seen {
            runtime,
            probes,
            ..Seen::default()
        };
        let status = status::generate(&pod, &seen, &known, Timestamp::UNIX_EPOCH);
        let conditions = status.conditions.unwrap_or_default();
        let ready = conditions.iter().find(|c| c.type_ == "Ready").unwrap();
        assert_eq!(ready.status, "True");
    }

    #[test]
    fn remembers_a_pending_restart_after_a_clean_exit() {
        for (last, expected) in [
            ("r://a", vec![("a".to_owned(), Superseded::Changed)]),
            ("r://older", vec![]),
        ] {
            let status = serde_json::json!({
                "name": "c", "containerID": "r://a", "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                "lastState": {"terminated": {"containerID": last, "exitCode": 0}},
            });
            let spec = serde_json::json!({"restartPolicy": "OnFailure", "containers": [{"name": "c"}]});
            let pod = serde_json::json!({"spec": spec, "status": {"containerStatuses": [status]}});
            assert_eq!(
                Vec::from_iter(superseded(&serde_json::from_value(pod).unwrap())),
                expected
            );
        }
    }

    #[test]
    fn remembers_a_restart_of_all_containers_behind_another_waiting_reason() {
        let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
        for (policy, reason, code, restarting, expected) in [
            ("Always", "CrashLoopBackOff", 42, "False", true),
            ("Never", "ErrImagePull", 137, "False", true),
            // The other containers have not been stopped yet.
            ("Always", "PostStartHookError", 42, "True", false),
            ("Always", "CrashLoopBackOff", 1, "False", false),
        ] {
            let container = json!({
                "name": "c", "containerID": "r://a", "state": {"waiting": {"reason": reason}},
                "lastState": {"terminated": {"containerID": "r://a", "exitCode": code}},
            });
            let condition = json!({"type": "AllContainersRestarting", "status": restarting});
            let defined = json!({"name": "c", "restartPolicy": policy, "restartPolicyRules": [rule]});
            let pod = json!({
                "spec": {"containers": [defined]},
                "status": {"conditions": [condition], "containerStatuses": [container]},
            });
            let found = superseded(&serde_json::from_value(pod).unwrap()).next();
            let expected = expected.then(|| ("a".to_owned(), Superseded::RestartAll));
            assert_eq!(found, expected, "{reason} {code}");
        }
    }
}
