//! Labels and selectors in a compact, hashable form. `keelson_rules` does the matching.
//!
//! An empty selector matches everything; an invalid one matches nothing.

use std::collections::{BTreeMap, HashSet};

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_rules::node_affinity::{self, NodeRequirement};
pub use keelson_rules::selector::Operator;

/// Labels of one object, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Labels(Box<[(Box<str>, Box<str>)]>);

impl Labels {
    /// The labels of an object's metadata.
    pub fn new(map: Option<&BTreeMap<String, String>>) -> Self {
        let pairs = map.into_iter().flatten();
        Self(
            pairs
                .map(|(k, v)| (k.as_str().into(), v.as_str().into()))
                .collect(),
        )
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        let at = self.0.binary_search_by(|(k, _)| (**k).cmp(key)).ok()?;
        Some(&self.0[at].1)
    }

    /// Keys and values, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(k, v)| (&**k, &**v))
    }
}

/// One expression over one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Requirement {
    key: Box<str>,
    operator: Operator,
    /// Sorted, if the operator is `In` or `NotIn`.
    values: Box<[Box<str>]>,
}

impl Requirement {
    fn new(key: &str, operator: &str, values: Option<&Vec<String>>) -> Option<Self> {
        let operator = keelson_rules::selector::operator(operator)?;
        let mut values: Box<[Box<str>]> = values.into_iter().flatten().map(|v| v.as_str().into()).collect();
        if matches!(operator, Operator::In | Operator::NotIn) {
            values.sort_unstable();
        }
        Some(Self {
            key: key.into(),
            operator,
            values,
        })
    }

    fn equals(key: &str, value: &str) -> Self {
        Self {
            key: key.into(),
            operator: Operator::In,
            values: [value.into()].into(),
        }
    }
}

impl NodeRequirement for Requirement {
    fn key(&self) -> &str {
        &self.key
    }

    fn matches_value(&self, value: Option<&str>) -> bool {
        let relevant = match (self.operator, value) {
            (Operator::In | Operator::NotIn, Some(value)) if self.values.len() > 1 => {
                let found = self.values.binary_search_by(|one| (**one).cmp(value));
                found.map_or(&[][..], |at| &self.values[at..=at])
            }
            _ => &self.values[..],
        };
        self.operator.matches(relevant, value)
    }
}

/// All requirements must hold; `None` is the selector that matches nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selector(Option<Box<[Requirement]>>);

impl Selector {
    /// From the API's form: absent matches nothing, empty matches everything.
    pub fn new(selector: Option<&LabelSelector>) -> Self {
        let Some(selector) = selector else {
            return Self::nothing();
        };
        let equal = selector
            .match_labels
            .iter()
            .flatten()
            .map(|(k, v)| Some(Requirement::equals(k, v)));
        let expressions = selector.match_expressions.iter().flatten();
        let expressions = expressions.map(|e| Requirement::new(&e.key, &e.operator, e.values.as_ref()));
        Self(
            equal
                .chain(expressions)
                .collect::<Option<Vec<_>>>()
                .map(Into::into),
        )
    }

    /// From a Service's or ReplicationController's map; an empty or absent one matches nothing.
    pub fn from_map(map: Option<&BTreeMap<String, String>>) -> Self {
        match map {
            Some(map) if !map.is_empty() => {
                Self(Some(map.iter().map(|(k, v)| Requirement::equals(k, v)).collect()))
            }
            _ => Self::nothing(),
        }
    }

    /// Matches no labels at all.
    pub fn nothing() -> Self {
        Self(None)
    }

    /// Whether no labels can match.
    pub fn is_nothing(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.0.as_ref().is_some_and(|all| all.is_empty())
    }

    /// Both this selector and the other.
    pub fn and(self, other: &Self) -> Self {
        match (self.0, &other.0) {
            (Some(own), Some(other)) => Self(Some(own.into_iter().chain(other.iter().cloned()).collect())),
            _ => Self::nothing(),
        }
    }

    /// All of these selectors, with each requirement once.
    pub(crate) fn all_of(selectors: &[&Self]) -> Self {
        let lists: Option<Vec<_>> = selectors.iter().map(|selector| selector.0.as_deref()).collect();
        let mut seen = HashSet::new();
        Self(lists.map(|lists| {
            lists
                .into_iter()
                .flatten()
                .filter(|one| seen.insert(*one))
                .cloned()
                .collect()
        }))
    }

    /// This selector, and the same value as `labels` has for each of `keys` (absent keys are left out).
    pub fn and_same(self, keys: Option<&Vec<String>>, labels: &Labels) -> Self {
        let same = keys
            .into_iter()
            .flatten()
            .filter_map(|k| labels.get(k).map(|v| Requirement::equals(k, v)));
        let same = Self(Some(same.collect()));
        self.and(&same)
    }

    /// Whether the labels satisfy every requirement.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0
            .as_ref()
            .is_some_and(|all| all.iter().all(|r| r.matches_value(labels.get(&r.key))))
    }
}

/// One term of a node selector; terms are alternatives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeTerm {
    /// `None` when the term cannot be read, which then matches no node.
    expressions: Option<Box<[Requirement]>>,
    fields: Option<Box<[Requirement]>>,
}

impl NodeTerm {
    /// From the API's form.
    pub fn new(term: &NodeSelectorTerm) -> Self {
        let read = |list: Option<&Vec<NodeSelectorRequirement>>| {
            let list = list.into_iter().flatten();
            list.map(|r| Requirement::new(&r.key, &r.operator, r.values.as_ref()))
                .collect::<Option<Box<[_]>>>()
        };
        Self {
            expressions: read(term.match_expressions.as_ref()),
            fields: read(term.match_fields.as_ref()),
        }
    }

    /// Whether a node of this name and these labels satisfies the term. An empty term matches no node.
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        let (Some(expressions), Some(fields)) = (&self.expressions, &self.fields) else {
            return false;
        };
        node_affinity::term_matches(expressions, fields, name, |key| labels.get(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        Labels::new(Some(
            &pairs
                .iter()
                .map(|(k, v)| (k.to_string(), v.to_string()))
                .collect(),
        ))
    }

    #[test]
    fn selectors_match() {
        let web = labels(&[("app", "web"), ("cores", "8")]);
        let cases = [
            (r#"{}"#, true),
            (r#"{"matchLabels":{"app":"web"}}"#, true),
            (r#"{"matchLabels":{"app":"db"}}"#, false),
            (
                r#"{"matchExpressions":[{"key":"app","operator":"In","values":["db","web"]}]}"#,
                true,
            ),
            (
                r#"{"matchExpressions":[{"key":"zone","operator":"NotIn","values":["a"]}]}"#,
                true,
            ),
            (
                r#"{"matchExpressions":[{"key":"app","operator":"Exists"}]}"#,
                true,
            ),
            (
                r#"{"matchExpressions":[{"key":"app","operator":"DoesNotExist"}]}"#,
                false,
            ),
            (r#"{"matchExpressions":[{"key":"app","operator":"Like"}]}"#, false),
        ];
        for (text, expected) in cases {
            let selector = Selector::new(Some(&serde_json::from_str(text).unwrap()));
            assert_eq!(selector.matches(&web), expected, "{text}");
        }
        assert!(!Selector::new(None).matches(&web));
        assert!(!Selector::from_map(Some(&BTreeMap::new())).matches(&web));
    }

    #[test]
    fn node_terms_match() {
        let node = labels(&[("zone", "a"), ("cores", "8")]);
        let cases = [
            (r#"{}"#, false),
            (
                r#"{"matchExpressions":[{"key":"cores","operator":"Gt","values":["4"]}]}"#,
                true,
            ),
            (
                r#"{"matchExpressions":[{"key":"cores","operator":"Lt","values":["8"]}]}"#,
                false,
            ),
            (
                r#"{"matchFields":[{"key":"metadata.name","operator":"In","values":["n1"]}]}"#,
                true,
            ),
            (
                r#"{"matchFields":[{"key":"metadata.name","operator":"In","values":["n2"]}]}"#,
                false,
            ),
            (
                r#"{"matchExpressions":[{"key":"zone","operator":"In","values":["a"]}],
                    "matchFields":[{"key":"metadata.name","operator":"NotIn","values":["n1"]}]}"#,
                false,
            ),
        ];
        for (text, expected) in cases {
            let term = NodeTerm::new(&serde_json::from_str(text).unwrap());
            assert_eq!(term.matches("n1", &node), expected, "{text}");
        }
    }

    #[test]
    fn same_value_narrows_a_selector() {
        let v1 = labels(&[("app", "web"), ("rev", "1")]);
        let v2 = labels(&[("app", "web"), ("rev", "2")]);
        let app: LabelSelector = serde_json::from_str(r#"{"matchLabels":{"app":"web"}}"#).unwrap();
        let selector = Selector::new(Some(&app)).and_same(Some(&vec!["rev".into(), "absent".into()]), &v1);
        assert!(selector.matches(&v1));
        assert!(!selector.matches(&v2));
    }
}
