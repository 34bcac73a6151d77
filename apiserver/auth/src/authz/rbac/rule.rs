//! One RBAC policy rule: what it allows, and which rules it covers.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use crate::authz::Attributes;

/// Scanning a list this many times is cheaper than hashing it.
const SCANS_MAX: usize = 8;

/// `rbac/v1 PolicyRule`, read from its JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rule {
    pub verbs: Vec<String>,
    pub groups: Vec<String>,
    pub resources: Vec<String>,
    pub names: Vec<String>,
    pub urls: Vec<String>,
}

fn strings(value: &Value) -> Vec<String> {
    let items = value.as_array().map_or(&[][..], Vec::as_slice);
    items
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

fn has(list: &[String], item: &str) -> bool {
    list.iter().any(|own| own == item)
}

fn has_or_any(list: &[String], item: &str) -> bool {
    list.iter().any(|own| own == item || own == "*")
}

fn has_all(list: &[String], items: &[String]) -> bool {
    has(list, "*") || includes(list, items)
}

fn includes(list: &[String], items: &[String]) -> bool {
    if items.len() <= SCANS_MAX {
        return items.iter().all(|item| has(list, item));
    }
    let list: HashSet<&String> = list.iter().collect();
    items.iter().all(|item| list.contains(item))
}

impl Rule {
    pub fn from_value(value: &Value) -> Self {
        Self {
            verbs: strings(&value["verbs"]),
            groups: strings(&value["apiGroups"]),
            resources: strings(&value["resources"]),
            names: strings(&value["resourceNames"]),
            urls: strings(&value["nonResourceURLs"]),
        }
    }

    /// A role's rules.
    pub fn list(rules: &Value) -> Vec<Self> {
        let rules = rules.as_array().map_or(&[][..], Vec::as_slice);
        rules.iter().map(Self::from_value).collect()
    }

    pub fn to_value(&self) -> Value {
        let mut rule = Map::new();
        rule.insert("verbs".to_owned(), self.verbs.clone().into());
        for (key, list) in [
            ("apiGroups", &self.groups),
            ("resources", &self.resources),
            ("resourceNames", &self.names),
            ("nonResourceURLs", &self.urls),
        ] {
            if !list.is_empty() {
                rule.insert(key.to_owned(), list.clone().into());
            }
        }
        Value::Object(rule)
    }

    pub fn allows(&self, request: &Attributes) -> bool {
        if !has_or_any(&self.verbs, &request.verb) {
            return false;
        }
        if !request.is_resource {
            return self.urls.iter().any(|own| url_matches(own, &request.path));
        }
        has_or_any(&self.groups, &request.group)
            && self.resource_matches(&request.resource, &request.subresource)
            && (self.names.is_empty() || has(&self.names, &request.name))
    }

    /// An access review may have the subresource inside `resource`, so the joined names are compared.
    fn resource_matches(&self, resource: &str, subresource: &str) -> bool {
        self.resources.iter().any(|own| {
            let is_under =
                |head| own.strip_prefix(head).and_then(|rest| rest.strip_prefix('/')) == Some(subresource);
            own == "*"
                || match subresource {
                    "" => own == resource,
                    _ => is_under(resource) || is_under("*"),
                }
        })
    }

    /// Whether whoever holds this rule holds `other`, all of it.
    pub(super) fn covers(&self, other: &Rule) -> bool {
        has_all(&self.verbs, &other.verbs)
            && has_all(&self.groups, &other.groups)
            && self.covers_resources(other)
            && other
                .urls
                .iter()
                .all(|url| self.urls.iter().any(|own| url_matches(own, url)))
            && self.covers_names(other)
    }

    /// A `*` among the names is an ordinary name.
    fn covers_names(&self, other: &Rule) -> bool {
        self.names.is_empty() || (!other.names.is_empty() && includes(&self.names, &other.names))
    }

    fn covers_resources(&self, other: &Rule) -> bool {
        if has_all(&self.resources, &other.resources) {
            return true;
        }
        let of_any: HashSet<&str> = self
            .resources
            .iter()
            .filter_map(|own| own.strip_prefix("*/"))
            .collect();
        if of_any.is_empty() {
            return false;
        }
        let has_subresource = |resource: &String| {
            resource
                .split_once('/')
                .is_some_and(|(_, sub)| of_any.contains(sub))
        };
        let rest: Vec<String> = other
            .resources
            .iter()
            .filter(|resource| !has_subresource(resource))
            .cloned()
            .collect();
        includes(&self.resources, &rest)
    }

    /// How many rules `parts` gives.
    pub(super) fn rights(&self) -> usize {
        let objects = [self.groups.len(), self.resources.len(), self.names.len().max(1)];
        let on_objects = objects.into_iter().fold(self.verbs.len(), usize::saturating_mul);
        on_objects.saturating_add(self.urls.len().saturating_mul(self.verbs.len()))
    }

    fn lists(&self) -> [&Vec<String>; 5] {
        [
            &self.verbs,
            &self.groups,
            &self.resources,
            &self.names,
            &self.urls,
        ]
    }

    /// The bytes that the rule's strings take in memory.
    pub(super) fn size(&self) -> usize {
        let strings = self.lists().into_iter().flatten();
        strings.map(|text| size_of::<String>() + text.len()).sum()
    }

    /// The most bytes that the strings of `parts` have together.
    pub(super) fn expanded_bytes(&self) -> usize {
        let longest = self
            .lists()
            .map(|list| list.iter().map(String::len).max().unwrap_or(0));
        self.rights().saturating_mul(longest.iter().sum())
    }

    /// The rule as rules of one verb and one resource (and name) or URL each.
    fn parts(&self) -> Vec<Rule> {
        let mut parts = Vec::new();
        let one = |item: &String| vec![item.clone()];
        for group in &self.groups {
            for resource in &self.resources {
                for verb in &self.verbs {
                    let part = Rule {
                        verbs: one(verb),
                        groups: one(group),
                        resources: one(resource),
                        ..Rule::default()
                    };
                    match self.names.is_empty() {
                        true => parts.push(part),
                        false => parts.extend(self.names.iter().map(|name| Rule {
                            names: one(name),
                            ..part.clone()
                        })),
                    }
                }
            }
        }
        for url in &self.urls {
            parts.extend(self.verbs.iter().map(|verb| Rule {
                verbs: one(verb),
                urls: one(url),
                ..Rule::default()
            }));
        }
        parts
    }

    /// `{APIGroups:["apps"], Resources:["deployments"], Verbs:["create"]}`, as upstream prints missing rights.
    pub fn compact_string(&self) -> String {
        let fields: Vec<String> = [
            ("APIGroups", &self.groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.urls),
            ("ResourceNames", &self.names),
            ("Verbs", &self.verbs),
        ]
        .into_iter()
        .filter(|(_, list)| !list.is_empty())
        .map(|(name, list)| format!("{name}:{}", go_strings(list)))
        .collect();
        format!("{{{}}}", fields.join(", "))
    }
}

/// Go's `%q` of a string slice: `["a" "b"]`.
pub fn go_strings(list: &[String]) -> String {
    let quoted: Vec<String> = list.iter().map(|item| format!("{item:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

/// All trailing stars together are one wildcard.
pub(crate) fn url_matches(pattern: &str, path: &str) -> bool {
    pattern == path || pattern.ends_with('*') && path.starts_with(pattern.trim_end_matches('*'))
}

/// What of `wanted` the holder of `held` does not hold, joined where only verbs differ.
pub fn covers(held: &[Rule], wanted: &[Rule]) -> Vec<Rule> {
    missing(wanted, |part| held.iter().any(|own| own.covers(part)))
}

/// As [`covers`], where `is_held` decides about one verb on one resource.
pub(super) fn missing<'a>(
    wanted: impl IntoIterator<Item = &'a Rule>,
    mut is_held: impl FnMut(&Rule) -> bool,
) -> Vec<Rule> {
    compact(
        wanted
            .into_iter()
            .flat_map(Rule::parts)
            .filter(|part| !is_held(part)),
    )
}

/// Joins rules on the same resource (and name) into one with all their verbs.
fn compact(rules: impl Iterator<Item = Rule>) -> Vec<Rule> {
    let mut compacted: Vec<Rule> = Vec::new();
    let (mut positions, mut seen) = (HashMap::new(), HashSet::new());
    for mut rule in rules {
        if !rule.urls.is_empty() {
            compacted.push(rule);
            continue;
        }
        let verbs = std::mem::take(&mut rule.verbs);
        let object = [rule.groups.clone(), rule.resources.clone(), rule.names.clone()];
        let position = *positions.entry(object).or_insert_with(|| {
            compacted.push(rule);
            compacted.len() - 1
        });
        compacted[position].verbs.extend(
            verbs
                .into_iter()
                .filter(|verb| seen.insert((position, verb.clone()))),
        );
    }
    compacted
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rule(value: Value) -> Rule {
        Rule::from_value(&value)
    }

    #[test]
    fn resources_and_subresources_match() {
        for (own, resource, subresource, matches) in [
            ("*", "pods", "log", true),
            ("pods", "pods", "", true),
            ("pods", "pods", "log", false),
            ("pods/log", "pods", "log", true),
            ("pods/log", "pods", "", false),
            ("*/scale", "deployments", "scale", true),
            ("*/scale", "deployments", "status", false),
            ("pods/status", "pods/status", "", true),
            ("*/scale", "deployments/scale", "", false),
            ("pods/", "pods", "", false),
            ("*/", "pods", "", false),
        ] {
            let rule = rule(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": [own]}));
            let request = Attributes {
                verb: "get".into(),
                resource: resource.into(),
                subresource: subresource.into(),
                is_resource: true,
                ..Attributes::default()
            };
            assert_eq!(
                rule.allows(&request),
                matches,
                "{own} on {resource}/{subresource}"
            );
        }
    }

    #[test]
    fn urls_match_by_prefix() {
        for (own, path, matches) in [
            ("*", "/x", true),
            ("/healthz/*", "/healthz/etcd", true),
            ("/healthz/*", "/healthz", false),
            ("/healthz", "/healthz", true),
            ("/healthz", "/healthz/etcd", false),
            ("/healthz**", "/healthz/etcd", true),
        ] {
            assert_eq!(url_matches(own, path), matches, "{own} on {path}");
        }
    }

    #[test]
    fn compacts_uncovered_rules() {
        let held = [rule(
            json!({"verbs": ["get"], "apiGroups": ["*"], "resources": ["*/status", "pods"]}),
        )];
        for (wanted, missing) in [
            (
                json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "pods/status"]}),
                "",
            ),
            (
                json!({"verbs": ["get", "list", "watch"], "apiGroups": [""], "resources": ["pods"]}),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["list" "watch"]}"#,
            ),
            (
                json!({"verbs": ["get"], "nonResourceURLs": ["/metrics"]}),
                r#"{NonResourceURLs:["/metrics"], Verbs:["get"]}"#,
            ),
        ] {
            let texts: Vec<String> = covers(&held, &[rule(wanted)])
                .iter()
                .map(Rule::compact_string)
                .collect();
            assert_eq!(texts.join("\n"), missing);
        }
        let one_name = [rule(
            json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "resourceNames": ["a"]}),
        )];
        let any_name = rule(json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}));
        assert_eq!(covers(&one_name, std::slice::from_ref(&any_name)), [any_name]);
    }

    #[test]
    fn a_star_among_resource_names_covers_only_itself() {
        let named = |name: &str| {
            [rule(
                json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"],
            "resourceNames": [name]}),
            )]
        };
        assert_eq!(covers(&named("*"), &named("db")), named("db"));
        assert!(covers(&named("*"), &named("*")).is_empty());
    }

    #[test]
    fn expansion_counts_a_long_name_for_each_verb() {
        let rule = Rule::from_value(
            &serde_json::json!({"verbs": ["a", "b"], "apiGroups": [""], "resources": ["c"],
    "resourceNames": ["d".repeat(98)]}),
        );
        assert_eq!(rule.expanded_bytes(), 200);
    }
}
