//! The status of a unit's pod.
//!
//! systemd resets its count of restarts at a boot and at `systemctl restart`. A pod's count must not fall, so it
//! continues from the last status.

use super::stand_in::StandIn;
use super::state::{Phase, Run};
use crate::rules::pod;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    HostIP, PodCondition, PodIP, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// The status that follows `old`.
pub(crate) fn generate(
    stand_in: &StandIn,
    old: &PodStatus,
    host_ips: &[String],
    now: Timestamp,
) -> PodStatus {
    let container = container(stand_in, old.container_statuses.iter().flatten().next());
    let condition = |(type_, holds): (&str, bool)| {
        let status = if holds { "True" } else { "False" };
        let mut earlier = old.conditions.iter().flatten();
        let same = earlier.find(|one| one.type_ == type_ && one.status == status);
        let since = same.and_then(|one| one.last_transition_time.clone());
        PodCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            last_transition_time: since.or_else(|| time(Some(now))),
            reason: (!holds).then(|| "ContainersNotReady".to_owned()),
            message: (!holds).then(|| format!("containers with unready status: [{}]", container.name)),
            ..PodCondition::default()
        }
    };
    let conditions = [
        ("PodReadyToStartContainers", true),
        ("Initialized", true),
        ("Ready", container.ready),
        ("ContainersReady", container.ready),
        ("PodScheduled", true),
    ]
    .map(condition);
    let started = stand_in.unit.run.as_ref().and_then(|run| run.started);
    PodStatus {
        phase: Some("Running".to_owned()),
        conditions: Some(conditions.into()),
        start_time: old.start_time.clone().or_else(|| time(started.or(Some(now)))),
        host_ip: host_ips.first().cloned(),
        pod_ip: host_ips.first().cloned(),
        host_ips: (!host_ips.is_empty())
            .then(|| host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ips: (!host_ips.is_empty()).then(|| host_ips.iter().map(|ip| PodIP { ip: ip.clone() }).collect()),
        container_statuses: Some(vec![container]),
        ..PodStatus::default()
    }
}

fn container(stand_in: &StandIn, old: Option<&ContainerStatus>) -> ContainerStatus {
    let (unit, spec) = (&stand_in.unit, &pod::containers(&stand_in.pod)[0]);
    let old_id = old.and_then(|old| old.container_id.clone());
    let id = unit.run.as_ref().map(container_id).or_else(|| old_id.clone());
    let is_new_run = old_id.is_some() && old_id != id;
    let counted = old.map_or(0, |old| old.restart_count.saturating_add(i32::from(is_new_run)));
    let restart_count = counted.max(unit.restarts);
    let state = match (&unit.run, unit.phase) {
        (None, _) => waiting(
            "ContainerCreating",
            format!("{}.service has not started", unit.name),
        ),
        (_, Phase::Restarting) => waiting("CrashLoopBackOff", format!("{}.service will restart", unit.name)),
        (Some(run), Phase::Stopped) => terminated(run),
        (Some(run), _) => ContainerState {
            running: Some(ContainerStateRunning {
                started_at: time(run.started),
            }),
            ..ContainerState::default()
        },
    };
    let has_ended_before = restart_count > 0 || unit.phase == Phase::Restarting;
    ContainerStatus {
        name: spec.name.clone(),
        image: spec.image.clone().unwrap_or_default(),
        container_id: id,
        ready: unit.phase == Phase::Ready,
        started: Some(unit.is_running()),
        restart_count,
        state: Some(state),
        last_state: unit.last_run().filter(|_| has_ended_before).map(terminated),
        ..ContainerStatus::default()
    }
}

fn container_id(run: &Run) -> String {
    format!("systemd://{}", run.id)
}

/// The API keeps whole seconds.
fn time(exact: Option<Timestamp>) -> Option<Time> {
    Timestamp::from_second(exact?.as_second()).ok().map(Time)
}

fn waiting(reason: &str, message: String) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message: Some(message),
        }),
        ..ContainerState::default()
    }
}

fn terminated(run: &Run) -> ContainerState {
    let reason = match run.result.as_str() {
        "success" => "Completed",
        "oom-kill" => "OOMKilled",
        "" => "Unknown",
        _ => "Error",
    };
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(container_id(run)),
            exit_code: run.exit_code,
            reason: Some(reason.to_owned()),
            message: (reason == "Error").then(|| format!("the unit failed with result '{}'", run.result)),
            started_at: time(run.started),
            finished_at: time(run.finished),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::status::patch;
    use crate::rules::units::stand_in::{of, tests::unit};
    use serde_json::json;

    fn next(old: &PodStatus, phase: Phase, id: Option<&str>, restarts: i32, now_s: i64) -> PodStatus {
        let run = |id: &str| Run {
            id: id.into(),
            exit_code: 137,
            result: "oom-kill".into(),
            ..Run::default()
        };
        let mut unit = unit("kube-proxy", &[]);
        (unit.phase, unit.restarts) = (phase, restarts);
        (unit.run, unit.previous) = (id.map(run), Some(run("earlier")));
        let now = Timestamp::from_second(now_s).unwrap();
        generate(
            &of(&unit, "n", None).unwrap(),
            old,
            &["192.0.2.1".to_owned()],
            now,
        )
    }

    #[test]
    fn restart_count_never_falls() {
        let mut status = PodStatus::default();
        for (phase, id, restarts, count) in [
            (Phase::Ready, Some("a"), 0, 0),
            (Phase::Restarting, Some("a"), 0, 0),
            (Phase::Unready, Some("d"), 3, 3),
            (Phase::Ready, Some("by-hand"), 0, 4),
            (Phase::Stopped, None, 0, 4),
            (Phase::Ready, Some("after-boot"), 0, 5),
        ] {
            status = next(&status, phase, id, restarts, 0);
            let container = &status.container_statuses.as_ref().unwrap()[0];
            assert_eq!(
                (container.restart_count, container.ready),
                (count, phase == Phase::Ready)
            );
        }
        let last = &json!(status)["containerStatuses"][0]["lastState"]["terminated"];
        assert_eq!(last["reason"], "OOMKilled");
        assert_eq!(last["containerID"], "systemd://earlier");
    }

    #[test]
    fn unchanged_unit_needs_no_patch() {
        let first = next(&PodStatus::default(), Phase::Ready, Some("a"), 0, 0);
        let second = next(&first, Phase::Ready, Some("a"), 0, 60);
        assert_eq!(patch::render("uid", &first, &second), None);
        assert_eq!(first.pod_ip.as_deref(), Some("192.0.2.1"));
    }
}
