//! The pod's conditions: PodReadyToStartContainers, Initialized, Ready, ContainersReady, PodScheduled.

use super::containers::whole_seconds;
use super::generate::Known;
use super::patch::{RESIZE_CONDITIONS, TERMINATION_BY_KUBELET};
use crate::rules::plan::{self, Seen, restart};
use crate::rules::pod;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use std::collections::HashMap;

struct Verdict {
    status: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

const YES: Verdict = Verdict {
    status: true,
    reason: None,
    message: None,
};

fn no(reason: &'static str, message: Option<String>) -> Verdict {
    Verdict {
        status: false,
        reason: Some(reason),
        message,
    }
}

/// The conditions the kubelet owns, those of an eviction or a resize only where there is one, and whatever others the pod
/// already has.
pub(super) fn of(
    pod: &Pod,
    status: &PodStatus,
    known: &Known,
    seen: &Seen,
    now: Timestamp,
) -> Vec<PodCondition> {
    let phase = status.phase.as_deref().unwrap_or_default();
    let containers = containers_ready(pod, status, phase);
    let ready = ready(pod, &containers);
    let network = match seen.runtime.sandbox() {
        Some(sandbox) if sandbox.ready => YES,
        Some(_) => no("PodSandboxNotReady", Some("pod sandbox is not ready".into())),
        None => no("PodSandboxNotReady", Some("no pod sandbox exists".into())),
    };
    let own = [
        ("PodReadyToStartContainers", network),
        ("Initialized", initialized(pod, status, phase)),
        ("Ready", ready),
        ("ContainersReady", containers),
        ("PodScheduled", YES),
    ];

    let old: &[PodCondition] = pod
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_deref())
        .unwrap_or_default();
    let mut out: Vec<PodCondition> = own
        .into_iter()
        .chain(occasional(pod, phase, known, seen))
        .map(|(type_, verdict)| {
            let text = if verdict.status { "True" } else { "False" };
            let before = old.iter().find(|c| c.type_ == type_);
            PodCondition {
                type_: type_.into(),
                status: text.into(),
                reason: verdict.reason.map(str::to_owned),
                message: verdict.message,
                observed_generation: pod.metadata.generation,
                last_probe_time: None,
                last_transition_time: before
                    .filter(|b| b.status == text)
                    .and_then(|b| b.last_transition_time.clone())
                    .or_else(|| Some(whole_seconds(now))),
            }
        })
        .collect();
    let foreign: Vec<_> = old
        .iter()
        .filter(|o| !out.iter().any(|c| c.type_ == o.type_) && !RESIZE_CONDITIONS.contains(&o.type_.as_str()))
        .cloned()
        .collect();
    out.extend(foreign);
    out
}

/// The conditions that exist only during an eviction or a resize, or on pods with a restart-all rule.
fn occasional(pod: &Pod, phase: &str, known: &Known, seen: &Seen) -> Vec<(&'static str, Verdict)> {
    let because = |reason, message: &str| Verdict {
        status: true,
        reason: Some(reason),
        message: Some(message.into()),
    };
    let mut out = Vec::new();
    // As upstream, this condition appears together with the final phase.
    if let Some(message) = known.disrupted.as_ref().filter(|_| pod::is_terminal_phase(phase)) {
        out.push(("DisruptionTarget", because(TERMINATION_BY_KUBELET, message)));
    }
    if let Some(pending) = &known.resize_pending {
        out.push(("PodResizePending", because(pending.reason, &pending.message)));
    }
    // Clients take a resize for finished when its generation is observed and this condition is absent.
    if !known.stopped && (plan::is_resizing(pod, seen) || known.resize_failed.is_some()) {
        out.push((
            "PodResizeInProgress",
            known
                .resize_failed
                .as_ref()
                .map_or(YES, |why| because("Error", why)),
        ));
    }
    if restart::has_restart_all_rule(pod) {
        let verdict = match !known.stopped && plan::actions::is_restarting_all(pod, seen) {
            true => because(
                "RestartAllContainersStarted",
                "container exited with restart policy rule",
            ),
            false => Verdict { status: false, ..YES },
        };
        out.push(("AllContainersRestarting", verdict));
    }
    out
}

fn containers_ready(pod: &Pod, status: &PodStatus, phase: &str) -> Verdict {
    let sidecars = pod::init_containers(pod)
        .iter()
        .zip(status.init_container_statuses.iter().flatten())
        .filter(|(c, _)| pod::is_sidecar(c))
        .map(|(_, s)| s);
    let all: Vec<_> = sidecars
        .chain(status.container_statuses.iter().flatten())
        .collect();
    if phase == "Succeeded" {
        return no("PodCompleted", None);
    }
    if phase == "Failed" {
        return no("PodFailed", None);
    }
    let unready: Vec<&str> = all.iter().filter(|s| !s.ready).map(|s| s.name.as_str()).collect();
    if unready.is_empty() {
        return YES;
    }
    no(
        "ContainersNotReady",
        Some(format!("containers with unready status: [{}]", unready.join(" "))),
    )
}

fn ready(pod: &Pod, containers: &Verdict) -> Verdict {
    if !containers.status {
        return Verdict {
            status: false,
            reason: containers.reason,
            message: containers.message.clone(),
        };
    }
    let conditions = pod
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_deref())
        .unwrap_or_default();
    // The first condition of a type counts.
    let by_type: HashMap<_, _> = conditions.iter().rev().map(|c| (&c.type_, c)).collect();
    let mut missing = Vec::new();
    for gate in pod::spec(pod).readiness_gates.iter().flatten() {
        match by_type.get(&gate.condition_type) {
            None => missing.push(format!(
                "corresponding condition of pod readiness gate \"{}\" does not exist.",
                gate.condition_type
            )),
            Some(c) if c.status != "True" => missing.push(format!(
                "the status of pod readiness gate \"{}\" is not \"True\", but {}",
                gate.condition_type, c.status
            )),
            Some(_) => {}
        }
    }
    if missing.is_empty() {
        YES
    } else {
        no("ReadinessGatesNotReady", Some(missing.join(", ")))
    }
}

fn initialized(pod: &Pod, status: &PodStatus, phase: &str) -> Verdict {
    if phase == "Succeeded" {
        return Verdict {
            status: true,
            reason: Some("PodCompleted"),
            message: None,
        };
    }
    let started = status
        .container_statuses
        .iter()
        .flatten()
        .any(|s| s.container_id.is_some());
    let incomplete: Vec<&str> = pod::init_containers(pod)
        .iter()
        .zip(status.init_container_statuses.iter().flatten())
        .filter(|(c, s)| {
            if pod::is_sidecar(c) {
                !started && s.started != Some(true)
            } else {
                !s.ready && !started
            }
        })
        .map(|(_, s)| s.name.as_str())
        .collect();
    if incomplete.is_empty() {
        return YES;
    }
    no(
        "ContainersNotInitialized",
        Some(format!(
            "containers with incomplete status: [{}]",
            incomplete.join(" ")
        )),
    )
}
