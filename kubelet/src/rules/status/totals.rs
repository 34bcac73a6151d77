//! The pod's own `status.resources` and `status.allocatedResources`. Both include the overhead.

use crate::rules::plan::actions::Seen;
use crate::rules::runtime::resources;
use crate::rules::{allocation, pod};
use k8s_openapi::api::core::v1::{Pod, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_rules::resources::ResourceList;
use std::collections::BTreeMap;

/// The requests for which the node has admitted the pod.
pub(super) fn allocated(pod: &Pod) -> Option<BTreeMap<String, Quantity>> {
    to_api(resources::totals(pod).requests())
}

/// The totals in effect, given the phase and container statuses in `status`.
///
/// A running pod reports the CPU and memory of its cgroup, and its other pod-level resources.
pub(super) fn applied(pod: &Pod, seen: &Seen, status: &PodStatus) -> ResourceRequirements {
    let applied = allocation::with_reported(pod, seen.applied_to_pod.clone(), Some(status));
    let totals = resources::totals(&applied);
    let (mut requests, mut limits) = (totals.requests(), totals.limits());
    if status.phase.as_deref() == Some("Running") {
        let own = pod::spec(&applied).resources.clone().unwrap_or_default();
        let cgroup = resources::of_pod(&applied);
        requests.retain(|name, _| match name.as_str() {
            "cpu" => totals.qos() != resources::Qos::BestEffort,
            "memory" => true,
            _ => crate::quantity::get(&own.requests, name).is_some(),
        });
        limits.retain(|name, _| match name.as_str() {
            "cpu" => cgroup.cpu_quota_us.is_some(),
            "memory" => cgroup.memory_bytes.is_some(),
            _ => crate::quantity::get(&own.limits, name).is_some(),
        });
    }
    ResourceRequirements {
        requests: to_api(requests),
        limits: to_api(limits),
        claims: None,
    }
}

fn to_api(list: ResourceList) -> Option<BTreeMap<String, Quantity>> {
    let entries = list
        .into_iter()
        .map(|(name, amount)| (name, Quantity(amount.to_string())));
    Some(BTreeMap::from_iter(entries)).filter(|list| !list.is_empty())
}
