//! PodResizeValidator and NodeDeclaredFeatureValidator: reject a resize that the pod's node could never carry out.

use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader, Status, meta};
use keelson_rules::resources::{PodResources, ResourceList, list_from_json};
use serde_json::{Value, json};

use crate::value::{items, str_of};
use crate::{Admission, AdmissionAttributes, Operation};

const NODES: GroupResource = GroupResource::new("", "nodes");

fn resizes_bound_pod(a: &AdmissionAttributes<'_>) -> bool {
    a.operation == Operation::Update
        && a.is_any("", "pods")
        && a.subresource == "resize"
        && a.old
            .is_some_and(|old| !str_of(&old["spec"]["nodeName"]).is_empty())
}

fn node_of(
    a: &AdmissionAttributes<'_>,
    pod: &Value,
    reader: &dyn ObjectReader,
) -> Result<Arc<Value>, Status> {
    let name = str_of(&pod["spec"]["nodeName"]);
    reader
        .get(&NODES, None, name)
        .ok_or_else(|| a.forbidden(pod, &format!("node {name:?} not found")))
}

/// The node must run Linux and be large enough for the new requests.
pub struct PodResizeValidator;

impl Admission for PodResizeValidator {
    fn name(&self) -> &'static str {
        "PodResizeValidator"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        resizes_bound_pod(a)
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        if a.old.is_some_and(|old| old["spec"] == pod["spec"]) {
            return Ok(());
        }
        let node = node_of(a, pod, reader)?;
        let (name, shortfall) = (meta::name(&node), shortfall(pod, &node));
        let (cause, message) = match meta::label(&node, "kubernetes.io/os").unwrap_or("linux") {
            "linux" if shortfall.is_empty() => return Ok(()),
            "linux" => (
                "NodeCapacity",
                format!("node didn't have enough allocatable resources: {shortfall}"),
            ),
            os => (
                "UnsupportedPlatform",
                format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}"),
            ),
        };
        let mut status = a.forbidden(pod, &message);
        status.details["causes"] = json!([{"reason": cause}]);
        Err(status)
    }
}

fn shortfall(pod: &Value, node: &Value) -> String {
    let requests = PodResources::from_json_spec(&pod["spec"]).requests();
    let allocatable = list_from_json(&node["status"]["allocatable"]);
    let lacking = ["cpu", "memory"].into_iter().filter_map(|name| {
        let amount = |list: &ResourceList| {
            list.get(name).map_or(0, |found| {
                if name == "cpu" {
                    found.milli_value()
                } else {
                    found.value()
                }
            })
        };
        let (requested, available) = (amount(&requests), amount(&allocatable));
        (requested > available).then(|| format!("{name}, requested: {requested}, allocatable: {available}"))
    });
    lacking.collect::<Vec<_>>().join("; ")
}

/// The node must declare the features that the resize needs. A kubelet that declares none at all is not checked.
pub struct NodeDeclaredFeatureValidator;

impl Admission for NodeDeclaredFeatureValidator {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatureValidator"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        resizes_bound_pod(a)
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let mut needed = needed_features(&pod["spec"], &a.old.unwrap_or(pod)["spec"]);
        if needed.is_empty() {
            return Ok(());
        }
        let node = node_of(a, pod, reader)?;
        let declared: Vec<&str> = items(&node["status"]["declaredFeatures"]).map(str_of).collect();
        needed.retain(|feature| !declared.contains(feature));
        if needed.is_empty() || declared.is_empty() {
            return Ok(());
        }
        let (missing, node) = (needed.join(", "), meta::name(&node));
        Err(a.forbidden(
            pod,
            &format!("pod update requires features {missing} which are not available on node {node:?}"),
        ))
    }
}

fn needed_features(new: &Value, old: &Value) -> Vec<&'static str> {
    let resized = |new: &Value, old: &Value| new["resources"] != old["resources"];
    let mut init = items(&new["initContainers"]).zip(items(&old["initContainers"]));
    let init_resized = init.any(|(new, old)| new["restartPolicy"] != "Always" && resized(new, old));
    let pod_level = resized(new, old).then_some("InPlacePodLevelResourcesVerticalScaling");
    pod_level
        .into_iter()
        .chain(init_resized.then_some("InPlacePodVerticalScalingInitContainers"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;

    fn resize(plugin: &dyn Admission, cpu: &str, node_status: Value) -> String {
        let pod = |cpu: &str| {
            json!({"spec": {"nodeName": "n",
                "initContainers": [{"resources": {"requests": {"cpu": cpu}}}]}})
        };
        let mut case = Case::pod(Operation::Update, pod(cpu));
        (case.subresource, case.old) = ("resize", Some(pod("1")));
        let node = json!({"kind": "nodes", "metadata": {"name": "n"}, "status": node_status});
        case.run(plugin, &[node]).message().to_owned()
    }

    #[test]
    fn resize_must_fit_the_node() {
        let to = |cpu| resize(&PodResizeValidator, cpu, json!({"allocatable": {"cpu": "2"}}));
        assert_eq!(to("2"), "");
        assert!(to("2001m").ends_with("cpu, requested: 2001, allocatable: 2000"));
    }

    #[test]
    fn resize_needs_the_declared_feature() {
        let with = |features: &[&str]| {
            resize(
                &NodeDeclaredFeatureValidator,
                "2",
                json!({"declaredFeatures": features}),
            )
        };
        assert_eq!(with(&["InPlacePodVerticalScalingInitContainers"]), "");
        assert_eq!(with(&[]), "");
        assert!(with(&["Other"]).contains("requires features InPlacePodVerticalScalingInitContainers"));
    }
}
