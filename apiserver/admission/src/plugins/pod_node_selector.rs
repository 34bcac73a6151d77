//! PodNodeSelector (off by default): defaults and restricts node selectors per namespace.

use std::collections::BTreeMap;

use keelson_machinery::{GroupResource, ObjectReader, Status, meta, names};
use serde_json::Value;

use crate::section::{Error, require, under_key};
use crate::value::str_of;
use crate::{Admission, AdmissionAttributes, Operation};

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";

/// Selectors are written `key=value,...`.
#[derive(Clone, Default)]
pub struct PodNodeSelector {
    /// The selector of namespaces without the annotation.
    pub default: String,
    /// By namespace: the only labels that its pods may select.
    pub allowed: BTreeMap<String, String>,
}

fn parse(selector: &str) -> Option<BTreeMap<String, String>> {
    let pairs = selector
        .split(',')
        .filter(|pair| !pair.trim().is_empty())
        .map(|pair| {
            let (key, value) = pair
                .split_once('=')
                .map(|(key, value)| (key.trim(), value.trim()))?;
            let valid =
                names::is_qualified_name(key).is_empty() && names::is_valid_label_value(value).is_empty();
            valid.then(|| (key.to_owned(), value.to_owned()))
        });
    pairs.collect()
}

impl PodNodeSelector {
    pub(crate) fn from_section(section: Value) -> Result<Self, Error> {
        let mut allowed: BTreeMap<String, String> = under_key(section, "podNodeSelectorPluginConfig")?;
        for (name, selector) in &allowed {
            require(
                parse(selector).is_some(),
                name,
                "must be a comma-separated list of key=value labels",
            )?;
        }
        Ok(Self {
            default: allowed.remove("clusterDefaultNodeSelector").unwrap_or_default(),
            allowed,
        })
    }

    /// The namespace's selector, unless the pod contradicts it.
    fn required(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<BTreeMap<String, String>, Status> {
        let namespace = reader.get(&NAMESPACES, None, a.namespace).unwrap_or_default();
        let text = meta::annotation(&namespace, ANNOTATION).unwrap_or(&self.default);
        let required = parse(text).ok_or_else(|| {
            Status::internal(format!(
                "invalid selector in the namespace's {ANNOTATION}: {text}"
            ))
        })?;
        match required.iter().any(|(key, value)| {
            pod["spec"]["nodeSelector"]
                .get(key)
                .is_some_and(|own| own != value)
        }) {
            true => Err(a.forbidden(
                pod,
                "pod node label selector conflicts with its namespace node label selector",
            )),
            false => Ok(required),
        }
    }
}

impl Admission for PodNodeSelector {
    fn name(&self) -> &'static str {
        "PodNodeSelector"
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
        for (key, value) in self.required(a, pod, reader)? {
            pod["spec"]["nodeSelector"][key] = value.into();
        }
        Ok(())
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        self.required(a, pod, reader)?;
        let allowed = self
            .allowed
            .get(a.namespace)
            .and_then(|text| parse(text))
            .unwrap_or_default();
        let mut selected = pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
        match allowed.is_empty()
            || selected.all(|(key, value)| allowed.get(key).is_some_and(|own| own == str_of(value)))
        {
            true => Ok(()),
            false => Err(a.forbidden(
                pod,
                "pod node label selector labels conflict with its namespace whitelist",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;
    use serde_json::json;

    #[test]
    fn the_namespace_decides() {
        let namespace = json!({
            "kind": "namespaces", "metadata": {"name": "dev", "annotations": {ANNOTATION: "disk=ssd, zone=a"}},
        });
        let run = |selector: Value| {
            let pod = json!({"metadata": {"name": "web"}, "spec": {"nodeSelector": selector}});
            Case::pod(Operation::Create, pod)
                .run(&PodNodeSelector::default(), std::slice::from_ref(&namespace))
        };
        let pod = run(json!({"disk": "ssd"})).object().unwrap();
        assert_eq!(pod["spec"]["nodeSelector"], json!({"disk": "ssd", "zone": "a"}));
        assert_eq!(
            run(json!({"disk": "hdd"})).message(),
            "pods \"web\" is forbidden: pod node label selector conflicts with its namespace node label selector"
        );
    }
}
