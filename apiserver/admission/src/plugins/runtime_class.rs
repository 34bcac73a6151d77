//! RuntimeClass: a pod takes overhead, node selector and tolerations of its runtime class.

use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader, Status};
use keelson_rules::resources::list_from_json;
use serde_json::Value;

use super::tolerations;
use crate::value::{items, str_of};
use crate::{Admission, AdmissionAttributes, Operation};

const CLASSES: GroupResource = GroupResource::new("node.k8s.io", "runtimeclasses");
const OVERHEAD_DIFFERS: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

pub struct RuntimeClass;

impl Admission for RuntimeClass {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        a.operation == Operation::Create && a.is("", "pods")
    }

    fn mutate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &mut Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let Some(class) = class_of(a, pod, reader)? else {
            return Ok(());
        };
        let spec = &mut pod["spec"];
        let done = set_overhead(spec, &class["overhead"]["podFixed"])
            .and_then(|()| set_node_selector(spec, &class["scheduling"]));
        done.map_err(|why| a.forbidden(pod, &why))?;
        for toleration in items(&class["scheduling"]["tolerations"]) {
            tolerations::merge(pod, toleration);
        }
        Ok(())
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let class = class_of(a, pod, reader)?.unwrap_or_default();
        if list_from_json(&pod["spec"]["overhead"]) == list_from_json(&class["overhead"]["podFixed"]) {
            return Ok(());
        }
        let why = match class["overhead"].is_object() {
            true => OVERHEAD_DIFFERS,
            false => "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
        };
        Err(a.forbidden(pod, why))
    }
}

fn class_of(
    a: &AdmissionAttributes<'_>,
    pod: &Value,
    reader: &dyn ObjectReader,
) -> Result<Option<Arc<Value>>, Status> {
    let name = str_of(&pod["spec"]["runtimeClassName"]);
    if name.is_empty() {
        return Ok(None);
    }
    let missing = || a.forbidden(pod, &format!("pod rejected: RuntimeClass {name:?} not found"));
    reader.get(&CLASSES, None, name).map(Some).ok_or_else(missing)
}

fn set_overhead(spec: &mut Value, overhead: &Value) -> Result<(), String> {
    if !overhead.is_object() {
        return Ok(());
    }
    let given = spec["overhead"]
        .as_object()
        .is_some_and(|given| !given.is_empty());
    if given && list_from_json(&spec["overhead"]) != list_from_json(overhead) {
        return Err(OVERHEAD_DIFFERS.to_owned());
    }
    spec["overhead"] = overhead.clone();
    Ok(())
}

fn set_node_selector(spec: &mut Value, scheduling: &Value) -> Result<(), String> {
    for (key, value) in scheduling["nodeSelector"].as_object().into_iter().flatten() {
        let own = &mut spec["nodeSelector"][key.as_str()];
        if !own.is_null() && own != value {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {}; pod.spec.nodeSelector[{key}] = {}",
                str_of(value),
                str_of(own)
            ));
        }
        *own = value.clone();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;
    use serde_json::json;

    fn run(spec: Value) -> crate::testing::Done {
        let class = json!({
            "kind": "runtimeclasses.node.k8s.io", "metadata": {"name": "vm"},
            "overhead": {"podFixed": {"cpu": "250m"}},
            "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [{"key": "vm"}]},
        });
        let pod = json!({"metadata": {"name": "web"}, "spec": spec});
        Case::pod(Operation::Create, pod).run(&RuntimeClass, &[class])
    }

    #[test]
    fn overhead_needs_a_class_that_defines_it() {
        let class = json!({"kind": "runtimeclasses.node.k8s.io", "metadata": {"name": "plain"}});
        let pod = json!({"spec": {"runtimeClassName": "plain", "overhead": {"cpu": "1"}}});
        let done = Case::pod(Operation::Create, pod).run(&RuntimeClass, &[class]);
        assert!(done.message().contains("Overhead set without"));
    }

    #[test]
    fn a_class_gives_overhead_and_scheduling() {
        let pod = run(json!({"runtimeClassName": "vm"})).object().unwrap();
        assert_eq!(
            pod["spec"],
            json!({
                "runtimeClassName": "vm", "overhead": {"cpu": "250m"}, "nodeSelector": {"vm": "yes"},
                "tolerations": [{"key": "vm"}],
            })
        );
    }

    #[test]
    fn refusals_are_upstreams() {
        for (spec, why) in [
            (
                json!({"runtimeClassName": "x"}),
                "pod rejected: RuntimeClass \"x\" not found",
            ),
            (
                json!({"runtimeClassName": "vm", "overhead": {"cpu": "1"}}),
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead",
            ),
            (
                json!({"overhead": {"cpu": "1"}}),
                "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
            ),
        ] {
            assert_eq!(run(spec).message(), format!("pods \"web\" is forbidden: {why}"));
        }
    }

    #[test]
    fn redundant_tolerations_are_dropped() {
        let broader = json!({"key": "vm", "operator": "Exists"});
        let narrower = json!({"key": "vm", "effect": "NoSchedule"});
        for (own, kept) in [(broader.clone(), broader), (narrower, json!({"key": "vm"}))] {
            let pod = run(json!({"runtimeClassName": "vm", "tolerations": [own]}))
                .object()
                .unwrap();
            assert_eq!(pod["spec"]["tolerations"], json!([kept]));
        }
    }
}
