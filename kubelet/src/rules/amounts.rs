//! Finds amounts of a pod that cannot be read. Release 0.5.0 stored them if they were sent as protobuf.
//!
//! Elsewhere such an amount counts as absent, which would run a container without its limit.

use super::pod;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_machinery::quantity::Quantity as Parsed;
use std::collections::BTreeMap;

/// The field that holds the amount.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not a valid quantity; correct it or replace the pod")]
pub(crate) struct Unreadable(String);

/// Checks the requests, limits, overhead and size limits of a pod.
pub(crate) fn check(pod: &Pod) -> Result<(), Unreadable> {
    let spec = pod::spec(pod);
    for (field, list) in [
        ("initContainers", pod::init_containers(pod)),
        ("containers", pod::containers(pod)),
    ] {
        for (index, container) in list.iter().enumerate() {
            if let Some(path) = in_requirements(&container.resources) {
                return Err(Unreadable(format!("spec.{field}[{index}].resources.{path}")));
            }
        }
    }
    let mut volumes = spec.volumes.iter().flatten();
    let volume = volumes.position(|volume| {
        let limit = volume
            .empty_dir
            .as_ref()
            .and_then(|source| source.size_limit.as_ref());
        limit.is_some_and(is_unreadable)
    });
    let path = in_requirements(&spec.resources)
        .map(|path| format!("spec.resources.{path}"))
        .or_else(|| in_list("spec.overhead", &spec.overhead))
        .or_else(|| volume.map(|index| format!("spec.volumes[{index}].emptyDir.sizeLimit")));
    path.map_or(Ok(()), |path| Err(Unreadable(path)))
}

fn in_requirements(resources: &Option<ResourceRequirements>) -> Option<String> {
    let resources = resources.as_ref()?;
    in_list("limits", &resources.limits).or_else(|| in_list("requests", &resources.requests))
}

fn in_list(field: &str, list: &Option<BTreeMap<String, Quantity>>) -> Option<String> {
    let (name, _) = list.iter().flatten().find(|(_, amount)| is_unreadable(amount))?;
    Some(format!("{field}[{name}]"))
}

/// Spaces around an amount do not keep the container's limit from being applied.
fn is_unreadable(amount: &Quantity) -> bool {
    Parsed::parse(amount.0.trim()).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_the_field_of_an_unreadable_amount() {
        let both = json!({"limits": {"memory": "1Gi"}, "requests": {"cpu": "0.5"}});
        let valid = json!({"spec": {
            "initContainers": [{"name": "i", "resources": both}],
            "containers": [{"name": "c", "resources": both}],
            "resources": both,
            "overhead": {"cpu": "1m"},
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1e3"}}],
        }});
        assert_eq!(check(&serde_json::from_value(valid.clone()).unwrap()), Ok(()));
        for (pointer, field) in [
            (
                "/containers/0/resources/limits/memory",
                "containers[0].resources.limits[memory]",
            ),
            (
                "/initContainers/0/resources/requests/cpu",
                "initContainers[0].resources.requests[cpu]",
            ),
            ("/resources/limits/memory", "resources.limits[memory]"),
            ("/overhead/cpu", "overhead[cpu]"),
            ("/volumes/0/emptyDir/sizeLimit", "volumes[0].emptyDir.sizeLimit"),
        ] {
            let mut pod = valid.clone();
            *pod["spec"].pointer_mut(pointer).unwrap() = "junk".into();
            assert_eq!(
                check(&serde_json::from_value(pod).unwrap()),
                Err(Unreadable(format!("spec.{field}")))
            );
        }
    }
}
