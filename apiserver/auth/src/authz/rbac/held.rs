//! The rules that a user holds, indexed to decide whether one of them covers another rule.
//!
//! A tenant writes both the rules that it holds and those that it grants, so the comparisons have a limit.

use std::collections::{HashMap, HashSet};

use super::rule::Rule;

/// The sizes of all pairs of rules that one check compares, together.
pub(super) const COMPARED_MIB_MAX: usize = 256;

pub(super) struct Held<'a> {
    all: HashSet<&'a Rule>,
    by_resource: HashMap<&'a str, Vec<Weighed<'a>>>,
    /// The rules with `*` or `*/subresource`.
    for_any_resource: Vec<Weighed<'a>>,
    for_urls: Vec<Weighed<'a>>,
    compared_bytes: usize,
}

/// A rule and its size.
type Weighed<'a> = (&'a Rule, usize);

impl<'a> Held<'a> {
    pub(super) fn new(rules: impl IntoIterator<Item = &'a Rule>) -> Self {
        let mut held = Self {
            all: HashSet::new(),
            by_resource: HashMap::new(),
            for_any_resource: Vec::new(),
            for_urls: Vec::new(),
            compared_bytes: 0,
        };
        for rule in rules.into_iter().filter(|rule| held.all.insert(rule)) {
            let weighed = (rule, rule.size());
            if !rule.urls.is_empty() {
                held.for_urls.push(weighed);
            }
            if rule.resources.iter().any(|resource| resource.starts_with('*')) {
                held.for_any_resource.push(weighed);
                continue;
            }
            for resource in &rule.resources {
                held.by_resource.entry(resource).or_default().push(weighed);
            }
        }
        held
    }

    /// Whether a single rule covers all of `wanted`. Beyond the limit, only an equal rule does.
    pub(super) fn covers(&mut self, wanted: &Rule) -> bool {
        if self.all.contains(wanted) {
            return true;
        }
        let (wide, named) = match wanted.resources.first() {
            Some(resource) => (&self.for_any_resource, self.by_resource.get(resource.as_str())),
            None => (&self.for_urls, None),
        };
        let wanted_size = wanted.size();
        let mut affordable = wide
            .iter()
            .chain(named.into_iter().flatten())
            .take_while(|(_, size)| {
                self.compared_bytes = self.compared_bytes.saturating_add(size + wanted_size);
                self.compared_bytes <= COMPARED_MIB_MAX << 20
            });
        affordable.any(|(own, _)| own.covers(wanted))
    }

    /// Whether [`Self::covers`] has left rules out.
    pub(super) fn has_passed_limit(&self) -> bool {
        self.compared_bytes > COMPARED_MIB_MAX << 20
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn named(resource: &str, name: usize) -> Rule {
        let names = [name.to_string()];
        Rule::from_value(
            &json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource], "resourceNames": names}),
        )
    }

    #[test]
    fn index_agrees_with_comparing_every_rule() {
        let lists = [
            json!({"resources": ["pods"]}),
            json!({"resources": ["jobs", "pods"]}),
            json!({"resources": ["pods/log"]}),
            json!({"resources": ["jobs", "*/log"]}),
            json!({"resources": ["*"]}),
            json!({"nonResourceURLs": ["/a"]}),
            json!({"nonResourceURLs": ["/*"]}),
            json!({"resources": ["pods"], "nonResourceURLs": ["/a"]}),
        ];
        let rules = |verb: &str| {
            lists.each_ref().map(|list| Rule {
                verbs: vec![verb.to_owned()],
                ..Rule::from_value(list)
            })
        };
        for own in rules("*") {
            for wanted in rules("get") {
                assert_eq!(
                    Held::new([&own]).covers(&wanted),
                    own.covers(&wanted),
                    "{own:?} {wanted:?}"
                );
            }
        }
    }

    #[test]
    fn only_rules_for_the_same_resource_are_compared_up_to_a_limit() {
        let rules = Vec::from_iter((0..1_000).map(|name| named("pods", name)));
        let mut held = Held::new(&rules);
        assert!(rules.iter().all(|rule| held.covers(rule)));
        assert!(!held.covers(&named("secrets", 0)));
        assert_eq!(held.compared_bytes, 0);
        assert!(!(1_000..4_000).any(|name| held.covers(&named("pods", name))));
        assert!(held.has_passed_limit());
    }
}
