//! Label selectors over typed labels, and the requirement test that all kinds of selector share.
//!
//! [`Selector`] parses and validates selectors in text or JSON form.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
pub use keelson_machinery::labels::{Operator, Requirement, Selector};

/// Labels or annotations of an object.
pub type Labels = BTreeMap<String, String>;

/// Whether a selector matches; an empty one matches everything.
pub fn matches(selector: &LabelSelector, labels: Option<&Labels>) -> bool {
    let none = Labels::new();
    let labels = labels.unwrap_or(&none);
    let equal = |(key, value): (&String, &String)| labels.get(key) == Some(value);
    selector.match_labels.iter().flatten().all(equal)
        && selector
            .match_expressions
            .iter()
            .flatten()
            .all(|requirement| meets(requirement, labels))
}

fn meets(requirement: &LabelSelectorRequirement, labels: &Labels) -> bool {
    let value = labels.get(&requirement.key).map(String::as_str);
    holds(
        &requirement.operator,
        requirement.values.as_deref().unwrap_or_default(),
        value,
    )
}

/// Parses the `operator` of a label, node or scope selector requirement.
pub fn operator(name: &str) -> Option<Operator> {
    Some(match name {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return None,
    })
}

/// Whether a label's value, or its absence, satisfies a requirement. An unknown operator matches nothing.
pub fn holds(operator_name: &str, values: &[impl AsRef<str>], value: Option<&str>) -> bool {
    operator(operator_name).is_some_and(|operator| operator.matches(values, value))
}

/// Whether a plain map of labels, as in a Service, matches.
pub fn matches_map(selector: &Labels, labels: Option<&Labels>) -> bool {
    selector
        .iter()
        .all(|(key, value)| labels.is_some_and(|l| l.get(key) == Some(value)))
}

/// Whether a selector selects everything.
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
        && selector.match_expressions.as_ref().is_none_or(Vec::is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators() {
        let labels = Labels::from([("a".to_owned(), "1".to_owned())]);
        let table = [
            ("a", "In", vec!["1", "2"], true),
            ("a", "In", vec!["2"], false),
            ("b", "In", vec!["1"], false),
            ("a", "NotIn", vec!["1"], false),
            ("b", "NotIn", vec!["1"], true),
            ("a", "Exists", vec![], true),
            ("a", "DoesNotExist", vec![], false),
            ("a", "Unheard", vec![], false),
        ];
        for (key, operator, values, expected) in table {
            let selector = LabelSelector {
                match_expressions: Some(vec![LabelSelectorRequirement {
                    key: key.into(),
                    operator: operator.into(),
                    values: Some(values.into_iter().map(str::to_owned).collect()),
                }]),
                match_labels: None,
            };
            assert_eq!(matches(&selector, Some(&labels)), expected, "{key} {operator}");
        }
        assert!(matches(&LabelSelector::default(), None) && is_empty(&LabelSelector::default()));
    }
}
