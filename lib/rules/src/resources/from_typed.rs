//! Reads a pod's resource fields from `k8s-openapi` types.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::{
    self as api, ContainerStatus, Pod, PodSpec, PodStatus, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_machinery::quantity::Quantity;

use super::{Amounts, Container, PodResources, ResourceList};

/// Parses a resource list. Invalid quantities are left out.
pub fn list_from_typed(list: Option<&BTreeMap<String, ApiQuantity>>) -> ResourceList {
    let entries = list.into_iter().flatten();
    entries
        .filter_map(|(name, value)| Some((name.clone(), Quantity::parse(&value.0).ok()?)))
        .collect()
}

fn amounts(resources: &ResourceRequirements) -> Amounts {
    Amounts {
        requests: list_from_typed(resources.requests.as_ref()),
        limits: list_from_typed(resources.limits.as_ref()),
    }
}

/// Of several statuses with one name, the first counts.
fn by_name(statuses: Option<&[ContainerStatus]>) -> HashMap<&str, &ContainerStatus> {
    let last_first = statuses.unwrap_or_default().iter().rev();
    last_first.map(|status| (status.name.as_str(), status)).collect()
}

fn container(spec: &api::Container, statuses: &HashMap<&str, &ContainerStatus>, is_init: bool) -> Container {
    let status = statuses.get(spec.name.as_str());
    Container {
        long_running: !is_init || spec.restart_policy.as_deref() == Some("Always"),
        desired: spec.resources.as_ref().map(amounts).unwrap_or_default(),
        applied: status.and_then(|status| status.resources.as_ref()).map(amounts),
        allocated: list_from_typed(status.and_then(|status| status.allocated_resources.as_ref())),
    }
}

impl PodResources {
    /// Reads a pod spec.
    pub fn from_spec(spec: &PodSpec) -> Self {
        Self::read_typed(spec, &PodStatus::default())
    }

    /// Reads a pod, including its resize status.
    pub fn from_pod(pod: &Pod) -> Self {
        match (&pod.spec, &pod.status) {
            (Some(spec), Some(status)) => Self::read_typed(spec, status),
            (Some(spec), None) => Self::from_spec(spec),
            (None, _) => Self::default(),
        }
    }

    fn read_typed(spec: &PodSpec, status: &PodStatus) -> Self {
        let of_init = by_name(status.init_container_statuses.as_deref());
        let of_regular = by_name(status.container_statuses.as_deref());
        let init = spec.init_containers.iter().flatten();
        let init = init.map(|c| container(c, &of_init, true));
        let regular = spec.containers.iter().map(|c| container(c, &of_regular, false));
        let mut conditions = status.conditions.iter().flatten();
        Self {
            containers: init.chain(regular).collect(),
            pod_level: spec.resources.as_ref().map(amounts).unwrap_or_default(),
            pod_level_applied: status.resources.as_ref().map(amounts).unwrap_or_default(),
            overhead: list_from_typed(spec.overhead.as_ref()),
            resize_infeasible: conditions
                .any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible")),
        }
    }
}
