//! Reads a pod's resource fields from JSON.

use std::collections::HashMap;

use keelson_machinery::quantity::Quantity;
use serde_json::Value;

use super::{Amounts, Container, PodResources, ResourceList};
use crate::json::items;

/// Parses a resource list. Invalid quantities are left out, so a guard must refuse them first.
pub fn list_from_json(list: &Value) -> ResourceList {
    let entries = list.as_object().into_iter().flatten();
    entries
        .filter_map(|(name, value)| Some((name.clone(), Quantity::from_json(value)?)))
        .collect()
}

fn amounts(resources: &Value) -> Amounts {
    Amounts {
        requests: list_from_json(&resources["requests"]),
        limits: list_from_json(&resources["limits"]),
    }
}

fn containers<'a>(
    specs: &'a Value,
    statuses: &'a Value,
    is_init: bool,
) -> impl Iterator<Item = Container> + 'a {
    let statuses: HashMap<_, _> = items(statuses)
        .rev()
        .map(|status| (status["name"].as_str(), status))
        .collect();
    items(specs).map(move |spec| {
        let status = statuses.get(&spec["name"].as_str()).copied();
        container(spec, status.unwrap_or(&Value::Null), is_init)
    })
}

fn container(spec: &Value, status: &Value, is_init: bool) -> Container {
    Container {
        long_running: !is_init || spec["restartPolicy"] == "Always",
        desired: amounts(&spec["resources"]),
        applied: status["resources"]
            .is_object()
            .then(|| amounts(&status["resources"])),
        allocated: list_from_json(&status["allocatedResources"]),
    }
}

impl PodResources {
    /// Reads a JSON `PodSpec`.
    pub fn from_json_spec(spec: &Value) -> Self {
        Self::read_json(spec, &Value::Null)
    }

    /// Reads a JSON `Pod`, including its resize status.
    pub fn from_json_pod(pod: &Value) -> Self {
        Self::read_json(&pod["spec"], &pod["status"])
    }

    fn read_json(spec: &Value, status: &Value) -> Self {
        let init = containers(&spec["initContainers"], &status["initContainerStatuses"], true);
        let regular = containers(&spec["containers"], &status["containerStatuses"], false);
        Self {
            containers: init.chain(regular).collect(),
            pod_level: amounts(&spec["resources"]),
            pod_level_applied: amounts(&status["resources"]),
            overhead: list_from_json(&spec["overhead"]),
            resize_infeasible: items(&status["conditions"])
                .any(|c| c["type"] == "PodResizePending" && c["reason"] == "Infeasible"),
        }
    }
}
