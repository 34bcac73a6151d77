//! Matches nodes against `nodeSelector`, required node affinity and other node selectors.

use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, PodSpec};

use crate::selector::{self, Labels};

/// One requirement of a node selector term, in the API's form or a precompiled one.
pub trait NodeRequirement {
    /// The label key or field path.
    fn key(&self) -> &str;
    /// Whether the node's value for the key, or its absence, satisfies the requirement.
    fn matches_value(&self, value: Option<&str>) -> bool;
}

impl NodeRequirement for NodeSelectorRequirement {
    fn key(&self) -> &str {
        &self.key
    }

    fn matches_value(&self, value: Option<&str>) -> bool {
        selector::holds(&self.operator, self.values.as_deref().unwrap_or_default(), value)
    }
}

/// Whether a node satisfies the pod's `nodeSelector` and required node affinity.
pub fn matches(spec: &PodSpec, node: &Node) -> bool {
    matches_labels(
        spec,
        node.metadata.name.as_deref().unwrap_or_default(),
        node.metadata.labels.as_ref(),
    )
}

/// Like [`matches`], for a node given by name and labels.
pub fn matches_labels(spec: &PodSpec, name: &str, labels: Option<&Labels>) -> bool {
    let selected = spec
        .node_selector
        .as_ref()
        .is_none_or(|wanted| selector::matches_map(wanted, labels));
    let affinity = spec.affinity.as_ref().and_then(|a| a.node_affinity.as_ref());
    let required = affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    selected
        && required.is_none_or(|required| selects(required, name, |key| labels?.get(key).map(String::as_str)))
}

/// Whether any term of a node selector matches the node; `label` looks up its labels.
pub fn selects<'a>(selector: &NodeSelector, name: &str, label: impl Fn(&str) -> Option<&'a str>) -> bool {
    selector.node_selector_terms.iter().any(|term| {
        let expressions = term.match_expressions.as_deref().unwrap_or_default();
        term_matches(
            expressions,
            term.match_fields.as_deref().unwrap_or_default(),
            name,
            &label,
        )
    })
}

/// Whether one term matches the node. A term without requirements matches no node.
pub fn term_matches<'a, R: NodeRequirement>(
    expressions: &[R],
    fields: &[R],
    name: &str,
    label: impl Fn(&str) -> Option<&'a str>,
) -> bool {
    !(expressions.is_empty() && fields.is_empty())
        && expressions.iter().all(|r| r.matches_value(label(r.key())))
        && fields
            .iter()
            .all(|r| r.key() == "metadata.name" && r.matches_value(Some(name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn terms_are_alternatives_of_requirements() {
        let mut node = Node::default();
        node.metadata.name = Some("n1".into());
        node.metadata.labels = Some(
            [
                ("zone".to_owned(), "a".to_owned()),
                ("cpu".to_owned(), "8".to_owned()),
            ]
            .into(),
        );
        let label = |key: &str, operator: &str, values: Value| {
            json!({"matchExpressions": [{"key": key,
                "operator": operator, "values": values}]})
        };
        let table = [
            (vec![label("zone", "In", json!(["a"]))], true),
            (vec![label("zone", "In", json!(["b"]))], false),
            (
                vec![
                    label("zone", "In", json!(["b"])),
                    label("cpu", "Gt", json!(["4"])),
                ],
                true,
            ),
            (vec![label("cpu", "Lt", json!(["4"]))], false),
            (
                vec![json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]})],
                true,
            ),
            (vec![json!({})], false),
        ];
        for (terms, expected) in table {
            let spec: PodSpec = serde_json::from_value(json!({
                "containers": [],
                "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms":
                    terms}}},
            }))
            .unwrap();
            assert_eq!(matches(&spec, &node), expected, "{terms:?}");
        }
    }
}
