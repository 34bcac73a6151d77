//! `generate`: the status of a pod from everything known, as upstream's kubelet reports it.

use super::{conditions, containers, phase, totals};
use crate::rules::allocation::Pending;
use crate::rules::plan::actions::{Seen, Waiting};
use crate::rules::pod;
use crate::rules::runtime::resources;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{HostIP, Pod, PodIP, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::collections::BTreeMap;

/// What the worker knows beside the runtime's view.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// Why a container is not running, by name (pull errors, back-offs, refused configurations).
    pub waiting: BTreeMap<String, Waiting>,
    /// The pod was refused, evicted or ran out of time: reason and message of the Failed status.
    pub failed: Option<(String, String)>,
    /// The message of the `DisruptionTarget` condition.
    pub disrupted: Option<String>,
    /// Why the pod is not resized as its spec asks, and why the last try failed.
    pub resize_pending: Option<Pending>,
    pub resize_failed: Option<String>,
    /// Nothing runs any more and nothing will: the phase may become terminal.
    pub stopped: bool,
    pub host_ips: Vec<String>,
    pub start_time: Option<Timestamp>,
    /// Prefix of container ids: the runtime's name.
    pub runtime_name: String,
    /// Whether the pod's runtime handler supports recursive read-only mounts.
    pub recursive_read_only: bool,
}

/// The status of `pod` at `now`. Conditions keep their transition times where the state did not change.
pub fn generate(pod: &Pod, seen: &Seen, known: &Known, now: Timestamp) -> PodStatus {
    let old = pod.status.clone().unwrap_or_default();
    // A pod that was rejected before anything ran has no container statuses.
    let refused = (known.failed.is_some() || pod::is_terminal_phase(pod::phase(pod)))
        && seen.runtime.containers.is_empty()
        && old.container_statuses.is_none();
    let mut status = if refused {
        PodStatus::default()
    } else {
        containers::statuses(pod, seen, known)
    };
    let mut phase = phase::of(pod, &status, known);
    if pod::is_terminal_phase(pod::phase(pod)) {
        // A terminal phase never changes.
        phase = pod::phase(pod).to_owned();
    }
    if phase == "Pending" && pod::phase(pod) == "Running" && !seen.superseded.is_empty() {
        // Rerunning the init containers in place does not take the pod back to Pending.
        phase = "Running".into();
    }
    let sandbox = seen.runtime.ready_sandbox();
    let host_network = pod::host_network(pod);
    let ips = match sandbox {
        _ if host_network && !refused => known.host_ips.clone(),
        Some(sandbox) => sandbox.ips.clone(),
        // Addresses stay in the status of a pod that has ended.
        None => old.pod_ips.iter().flatten().map(|ip| ip.ip.clone()).collect(),
    };
    status.pod_ip = ips.first().cloned();
    status.pod_ips = (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect());
    status.host_ip = known.host_ips.first().filter(|_| !refused).cloned();
    status.host_ips = status.host_ip.is_some().then(|| {
        known
            .host_ips
            .iter()
            .map(|ip| HostIP { ip: ip.clone() })
            .collect()
    });
    status.start_time = old.start_time.clone().or(known.start_time.map(Time));
    status.qos_class = old
        .qos_class
        .clone()
        .or(Some(resources::qos(pod).as_str().into()));
    status.observed_generation = pod.metadata.generation;
    match &known.failed {
        // As upstream, the reason appears together with the phase.
        Some((reason, message)) if phase == "Failed" => {
            status.reason = Some(reason.clone());
            status.message = Some(message.clone());
        }
        None if pod::is_terminal_phase(pod::phase(pod)) => {
            status.reason = old.reason.clone();
            status.message = old.message.clone();
        }
        _ => {}
    }
    status.phase = Some(phase);
    if refused {
        status.conditions = old.conditions;
    } else {
        status.conditions = Some(conditions::of(pod, &status, known, seen, now));
        status.resources = Some(totals::applied(pod, seen, &status));
        status.allocated_resources = totals::allocated(pod);
    }
    containers::normalize(pod, &mut status);
    status
}

#[cfg(test)]
#[path = "generate_tests.rs"]
mod tests;
