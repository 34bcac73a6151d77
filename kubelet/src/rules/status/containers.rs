//! Statuses of the containers: state, last state, readiness, restart counts.

use super::generate::Known;
use crate::rules::plan::actions::{Seen, passed_inits};
use crate::rules::plan::restart;
use crate::rules::pod::{self, Kind};
use crate::rules::runtime::state::{ContainerSeen, ContainerState as State};
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, LinuxContainerUser, Pod, PodStatus, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::collections::{HashMap, HashSet};

/// What the status of each init container depends on, found once for them all.
struct Inits<'a> {
    reported: HashMap<&'a str, &'a ContainerStatus>,
    passed: HashSet<&'a str>,
}

/// A status that holds only the container lists.
pub(super) fn statuses(pod: &Pod, seen: &Seen, known: &Known) -> PodStatus {
    let mut status = PodStatus::default();
    let reported = pod::api_container_statuses(pod, Kind::Init).iter().rev();
    let inits = Inits {
        reported: reported.map(|status| (status.name.as_str(), status)).collect(),
        passed: passed_inits(pod, seen),
    };
    for member in pod::members(pod) {
        let one = of_container(pod, &member.container, member.kind, seen, known, &inits);
        let list = match member.kind {
            Kind::Init => &mut status.init_container_statuses,
            Kind::Regular => &mut status.container_statuses,
            Kind::Ephemeral => &mut status.ephemeral_container_statuses,
        };
        list.get_or_insert_default().push(one);
    }
    if known.stopped {
        terminate_unfinished(pod, seen, &mut status);
    }
    status
}

/// Sorts all but the init containers by name, and cuts termination messages to their share of the pod's limit.
pub(super) fn normalize(pod: &Pod, status: &mut PodStatus) {
    let share =
        crate::settings::limits::POD_TERMINATION_MESSAGES_BYTES_MAX / pod::members(pod).count().max(1);
    for list in [
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ]
    .into_iter()
    .flatten()
    {
        list.sort_by(|a, b| a.name.cmp(&b.name));
    }
    let lists = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ];
    let states = lists
        .into_iter()
        .flatten()
        .flatten()
        .flat_map(|one| [&mut one.state, &mut one.last_state]);
    for message in states.filter_map(|state| state.as_mut()?.terminated.as_mut()?.message.as_mut()) {
        message.truncate(message.floor_char_boundary(share));
    }
}

/// Reports the containers of a stopped pod as terminated, except those that initialization never reached.
fn terminate_unfinished(pod: &Pod, seen: &Seen, status: &mut PodStatus) {
    let was_created = |c: &ContainerStatus| c.container_id.is_some();
    let inits = status.init_container_statuses.as_deref_mut().unwrap_or_default();
    let regular = status.container_statuses.as_deref_mut().unwrap_or_default();
    let last_init = pod::init_containers(pod).last().zip(inits.last());
    let had_started = |c: &Container| {
        seen.runtime.latest(&c.name).is_some_and(|latest| {
            c.startup_probe.is_none()
                || seen
                    .probes
                    .get(&latest.id)
                    .is_some_and(|it| it.started == Some(true))
        })
    };
    let is_done = |(c, s)| {
        if pod::is_sidecar(c) {
            had_started(c)
        } else {
            exit_code(s) == Some(0)
        }
    };
    let initialized = regular.iter().any(was_created) || last_init.is_none_or(is_done);
    let reached = inits.iter().rposition(was_created).unwrap_or(0) + 1;
    let due = inits
        .iter_mut()
        .take(reached)
        .chain(regular.iter_mut().filter(|_| initialized))
        .chain(
            status
                .ephemeral_container_statuses
                .iter_mut()
                .flatten()
                .filter(|c| was_created(c)),
        );
    for container in due.filter(|c| exit_code(c).is_none()) {
        container.state = Some(lost(None));
    }
}

/// The state of a container whose exit was not observed.
fn lost(container_id: Option<String>) -> ContainerState {
    let terminated = ContainerStateTerminated {
        exit_code: restart::LOST_EXIT_CODE,
        reason: Some("ContainerStatusUnknown".into()),
        message: Some("The container could not be located when the pod was terminated".into()),
        container_id,
        ..ContainerStateTerminated::default()
    };
    ContainerState {
        terminated: Some(terminated),
        ..ContainerState::default()
    }
}

/// The state of an init container that succeeded and was removed before its exit was reported.
fn completed() -> ContainerState {
    let terminated = ContainerStateTerminated {
        reason: Some("Completed".into()),
        ..ContainerStateTerminated::default()
    };
    ContainerState {
        terminated: Some(terminated),
        ..ContainerState::default()
    }
}

fn of_container(
    pod: &Pod,
    c: &Container,
    kind: Kind,
    seen: &Seen,
    known: &Known,
    inits: &Inits,
) -> ContainerStatus {
    let latest = seen.runtime.latest(&c.name);
    let old = match kind {
        Kind::Init => inits.reported.get(c.name.as_str()).copied(),
        _ => pod::api_container_status(pod, kind, &c.name),
    };
    let mut status = match latest {
        Some(latest) => from_runtime(latest, c, known),
        None => unseen(pod, c, kind, old, known, inits),
    };
    if let Some(latest) = latest {
        let previous = seen.runtime.previous(&c.name);
        status.last_state = previous.and_then(|p| ended(p, known)).or_else(|| {
            // While a container waits, its last state is that of the instance before the next one.
            let waited = |o: &ContainerStatus| o.state.as_ref().is_some_and(|s| s.waiting.is_some());
            old.filter(|o| o.restart_count == status.restart_count || waited(o))
                .and_then(|o| o.last_state.clone())
        });
        if let Some(state) = held_back(pod, c, kind, latest, seen, known) {
            let replaced = status.state.replace(state).filter(|s| s.terminated.is_some());
            status.last_state = replaced.or(status.last_state);
        }
    }
    if let Some(old) = old.filter(|old| is_final(pod, c, kind, old) && exit_code(&status).is_none()) {
        return old.clone();
    }
    keep_messages(&mut status, old);
    let verdicts = latest
        .and_then(|l| seen.probes.get(&l.id))
        .copied()
        .unwrap_or_default();
    let running = latest.is_some_and(|l| l.state == State::Running);
    let started = running && (c.startup_probe.is_none() || verdicts.started == Some(true));
    status.started = (kind != Kind::Ephemeral).then_some(started);
    status.ready = match kind {
        Kind::Ephemeral => false,
        Kind::Init if !pod::is_sidecar(c) => match latest {
            Some(latest) => latest.state == State::Exited && latest.exit_code == 0,
            None => exit_code(&status) == Some(0),
        },
        _ => started && (c.readiness_probe.is_none() || verdicts.ready == Some(true)),
    };
    if let Some(latest) = latest {
        let allocated = c.resources.clone().unwrap_or_default();
        status.allocated_resources = allocated.requests.clone().filter(|r| !r.is_empty());
        status.resources = Some(
            seen.applied
                .get(&latest.id)
                .filter(|_| running)
                .cloned()
                .unwrap_or(allocated),
        );
    }
    status.volume_mounts = mounts(c, known);
    status
}

fn exit_code(status: &ContainerStatus) -> Option<i32> {
    Some(status.state.as_ref()?.terminated.as_ref()?.exit_code)
}

/// Whether the API server refuses to see this container run again, as an init container does in a new sandbox.
/// It would refuse the pod's whole status with it.
fn is_final(pod: &Pod, c: &Container, kind: Kind, reported: &ContainerStatus) -> bool {
    kind == Kind::Init
        && restart::policy(pod, c) != "Always"
        && exit_code(reported).is_some_and(|code| !restart::restarts_after(pod, c, kind, code))
        && !restart::has_restart_all_rule(pod)
}

/// Keeps reported termination messages, whose files are removed with the pod's volumes.
fn keep_messages(status: &mut ContainerStatus, old: Option<&ContainerStatus>) {
    let states = [&mut status.state, &mut status.last_state];
    for ended in states
        .into_iter()
        .filter_map(|state| state.as_mut()?.terminated.as_mut())
    {
        let reported = old.into_iter().flat_map(|old| [&old.state, &old.last_state]);
        let same = reported
            .filter_map(|state| state.as_ref()?.terminated.as_ref())
            .find(|known| (&known.container_id, &known.reason) == (&ended.container_id, &ended.reason));
        if let Some(message) = same.and_then(|known| known.message.clone()) {
            ended.message = Some(message);
        }
    }
}

fn from_runtime(seen: &ContainerSeen, c: &Container, known: &Known) -> ContainerStatus {
    let state = match seen.state {
        State::Running => ContainerState {
            running: Some(ContainerStateRunning {
                started_at: seen.started_at.map(whole_seconds),
            }),
            ..ContainerState::default()
        },
        State::Exited => ended(seen, known).unwrap_or_default(),
        // Unknown ends as upstream reports it; created is still waiting.
        State::Unknown => lost(Some(container_id(seen, known))),
        State::Created => waiting("ContainerCreating", ""),
    };
    ContainerStatus {
        name: seen.name.clone(),
        image: if seen.image.is_empty() {
            c.image.clone().unwrap_or_default()
        } else {
            seen.image.clone()
        },
        image_id: seen.image_id.clone(),
        container_id: Some(container_id(seen, known)),
        restart_count: seen.attempt.cast_signed(),
        state: Some(state),
        user: seen.user.as_ref().map(|(uid, gid, groups)| ContainerUser {
            linux: Some(LinuxContainerUser {
                uid: *uid,
                gid: *gid,
                supplemental_groups: Some(groups.clone()),
            }),
        }),
        ..ContainerStatus::default()
    }
}

/// A container the runtime has no trace of: not started yet, or removed after it ended.
fn unseen(
    pod: &Pod,
    c: &Container,
    kind: Kind,
    old: Option<&ContainerStatus>,
    known: &Known,
    inits: &Inits,
) -> ContainerStatus {
    let mut status = ContainerStatus {
        name: c.name.clone(),
        image: c.image.clone().unwrap_or_default(),
        ..ContainerStatus::default()
    };
    if let Some(old) = old {
        status.restart_count = old.restart_count;
        status.last_state = old.last_state.clone();
        if old.state.as_ref().is_some_and(|s| s.terminated.is_some()) {
            // Its end was reported and the runtime has forgotten it: the API server's copy is the record.
            return old.clone();
        }
        // The ID tells the planner that the next start is a restart.
        status.container_id = old.container_id.clone();
        status.image_id = old.image_id.clone();
        if old.state.as_ref().is_some_and(|s| s.running.is_some()) {
            if inits.passed.contains(c.name.as_str()) {
                status.state = Some(completed());
                return status;
            }
            if known.stopped
                || pod::deletion_time(pod).is_some()
                || restart::has_finished_unseen(pod, c, kind)
            {
                status.state = Some(lost(None));
                return status;
            }
            status.last_state = Some(lost(None));
        }
    }
    status.state = Some(match known.waiting.get(&c.name) {
        Some(w) => waiting(&w.reason, &w.message),
        None if inits.passed.contains(c.name.as_str()) => completed(),
        None if !pod::init_containers(pod).is_empty() => waiting("PodInitializing", ""),
        None => waiting("ContainerCreating", ""),
    });
    status
}

/// The waiting state of an exited container that will be started again.
fn held_back(
    pod: &Pod,
    c: &Container,
    kind: Kind,
    latest: &ContainerSeen,
    seen: &Seen,
    known: &Known,
) -> Option<ContainerState> {
    let failure = known
        .waiting
        .get(&c.name)
        .map(|why| waiting(&why.reason, &why.message));
    match seen.superseded.get(&latest.id) {
        _ if known.stopped || latest.state == State::Running => None,
        Some(why) => failure.or_else(|| Some(waiting(why.reason(), ""))),
        None => failure.filter(|_| restart::should_restart(pod, c, kind, Some(latest))),
    }
}

fn ended(seen: &ContainerSeen, known: &Known) -> Option<ContainerState> {
    (seen.state == State::Exited).then(|| ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: seen.exit_code,
            reason: Some(if seen.reason.is_empty() {
                if seen.exit_code == 0 {
                    "Completed".into()
                } else {
                    "Error".to_owned()
                }
            } else {
                seen.reason.clone()
            }),
            message: Some(seen.message.clone()).filter(|m| !m.is_empty()),
            // Upstream reports the epoch for what never started.
            started_at: Some(whole_seconds(seen.started_at.unwrap_or_default())),
            finished_at: Some(whole_seconds(seen.finished_at.unwrap_or_default())),
            container_id: Some(container_id(seen, known)),
            signal: None,
        }),
        ..ContainerState::default()
    })
}

fn container_id(seen: &ContainerSeen, known: &Known) -> String {
    format!("{}://{}", known.runtime_name, seen.id)
}

fn waiting(reason: &str, message: &str) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.into()),
            message: Some(message.to_owned()).filter(|m| !m.is_empty()),
        }),
        ..ContainerState::default()
    }
}

fn mounts(c: &Container, known: &Known) -> Option<Vec<VolumeMountStatus>> {
    let list = c.volume_mounts.as_ref().filter(|m| !m.is_empty())?;
    Some(
        list.iter()
            .map(|m| VolumeMountStatus {
                name: m.name.clone(),
                mount_path: m.mount_path.clone(),
                read_only: m.read_only.filter(|r| *r),
                recursive_read_only: m.read_only.filter(|r| *r).map(|_| {
                    match m.recursive_read_only.as_deref() {
                        Some("Enabled" | "IfPossible") if known.recursive_read_only => "Enabled".into(),
                        _ => "Disabled".into(),
                    }
                }),
                ..VolumeMountStatus::default()
            })
            .collect(),
    )
}

/// The API keeps whole seconds; comparing anything finer would send every status twice.
pub(super) fn whole_seconds(at: jiff::Timestamp) -> Time {
    Time(jiff::Timestamp::from_second(at.as_second()).unwrap_or(at))
}
