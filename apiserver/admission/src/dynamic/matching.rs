//! Matches requests against the rules and selectors of a webhook or policy.

use keelson_machinery::labels::Selector;
use keelson_machinery::{GroupResource, GroupVersionResource, ObjectReader, Status, meta};
use serde_json::Value;

use super::Seen;
use crate::Operation;
use crate::value::{items, str_of};

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");

/// Which objects a rule takes by their scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    All,
    Cluster,
    Namespaced,
}

/// One `RuleWithOperations`.
#[derive(Debug)]
struct Rule {
    groups: Vec<String>,
    versions: Vec<String>,
    /// Resource and subresource.
    resources: Vec<(String, String)>,
    operations: Vec<String>,
    scope: Scope,
    /// Empty: any.
    names: Vec<String>,
}

fn texts(list: &Value) -> Vec<String> {
    items(list).map(|one| str_of(one).to_owned()).collect()
}

fn has(list: &[String], text: &str) -> bool {
    list.iter().any(|one| one == "*" || one == text)
}

impl Rule {
    fn new(rule: &Value) -> Self {
        let resource = |one: &Value| {
            let (resource, subresource) = str_of(one).split_once('/').unwrap_or((str_of(one), ""));
            (resource.to_owned(), subresource.to_owned())
        };
        Self {
            groups: texts(&rule["apiGroups"]),
            versions: texts(&rule["apiVersions"]),
            resources: items(&rule["resources"]).map(resource).collect(),
            operations: texts(&rule["operations"]),
            scope: match str_of(&rule["scope"]) {
                "Cluster" => Scope::Cluster,
                "Namespaced" => Scope::Namespaced,
                _ => Scope::All,
            },
            names: texts(&rule["resourceNames"]),
        }
    }

    fn takes(&self, seen: &Seen<'_>, resource: &GroupVersionResource) -> bool {
        let a = seen.attributes;
        let is_namespace = a.is_any("", "namespaces");
        let namespaced = !is_namespace && !a.namespace.is_empty();
        let any = |own: &str, asked: &str| own == "*" || own == asked;
        (match self.scope {
            Scope::All => true,
            Scope::Cluster => !namespaced,
            Scope::Namespaced => namespaced,
        }) && has(&self.operations, a.operation.as_str())
            && has(&self.groups, &resource.group)
            && has(&self.versions, &resource.version)
            && (self.resources.iter())
                .any(|(own, subresource)| any(own, &resource.resource) && any(subresource, a.subresource))
            && (self.names.is_empty() || self.names.iter().any(|name| name == a.name))
    }
}

/// Rules and selectors together.
#[derive(Debug)]
pub struct Matching {
    /// Empty in a policy's binding: everything the policy takes.
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    /// Rules also take a resource by another version or group of it (`matchPolicy`).
    equivalent: bool,
    /// An error for selectors that cannot be read.
    namespaces: Result<Selector, String>,
    objects: Result<Selector, String>,
}

impl Matching {
    /// Of a webhook.
    pub fn of_webhook(webhook: &Value) -> Self {
        Self::new(webhook, &webhook["rules"])
    }

    /// Of a policy's `matchConstraints`, or a binding's `matchResources`.
    pub fn of_resources(resources: &Value) -> Self {
        Self::new(resources, &resources["resourceRules"])
    }

    fn new(of: &Value, rules: &Value) -> Self {
        let selector = |field: &str| match &of[field] {
            Value::Null => Ok(Selector::everything()),
            selector => Selector::from_label_selector(selector),
        };
        Self {
            rules: items(rules).map(Rule::new).collect(),
            excluded: items(&of["excludeResourceRules"]).map(Rule::new).collect(),
            equivalent: of["matchPolicy"] != "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// The index of the resource version that the rules match, if any.
    ///
    /// # Errors
    /// The write may be one, but a selector cannot be read, or its namespace is gone.
    pub fn matches(
        &self,
        seen: &Seen<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Option<usize>, Status> {
        let form = match self.rules.is_empty() {
            true => Some(0),
            false => self.taken_by(&self.rules, seen),
        };
        let Some(form) = form.filter(|_| self.taken_by(&self.excluded, seen).is_none()) else {
            return Ok(None);
        };
        let matches = self.in_namespaces(seen, object, reader)? && self.has_labels(seen, object)?;
        Ok(matches.then_some(form))
    }

    /// As [`matches`](Self::matches) for what must have rules to match at all.
    ///
    /// # Errors
    /// As there.
    pub fn matches_by_rule(
        &self,
        seen: &Seen<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Option<usize>, Status> {
        match self.rules.is_empty() {
            true => Ok(None),
            false => self.matches(seen, object, reader),
        }
    }

    /// Prefers the requested version, then the first equivalent one that a rule names.
    fn taken_by(&self, rules: &[Rule], seen: &Seen<'_>) -> Option<usize> {
        if rules
            .iter()
            .any(|rule| rule.takes(seen, &seen.attributes.resource))
        {
            return Some(0);
        }
        let others = seen.versions.forms().iter().enumerate().skip(1);
        let others = others.filter(|_| self.equivalent);
        let mut pairs = rules
            .iter()
            .flat_map(|rule| others.clone().map(move |other| (rule, other)));
        pairs
            .find(|(rule, (_, form))| rule.takes(seen, &form.resource))
            .map(|(_, (index, _))| index)
    }

    fn in_namespaces(
        &self,
        seen: &Seen<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<bool, Status> {
        let selector = self.namespaces.as_ref().map_err(Status::internal)?;
        let name = seen.namespace();
        if selector.is_everything() || name.is_empty() {
            return Ok(true);
        }
        let a = seen.attributes;
        if a.is("", "namespaces") && matches!(a.operation, Operation::Create | Operation::Update) {
            return Ok(selector.matches(meta::labels(object)));
        }
        let namespace = reader
            .get(&NAMESPACES, None, name)
            .ok_or_else(|| Status::not_found(&NAMESPACES, name))?;
        Ok(selector.matches(meta::labels(&namespace)))
    }

    /// The new object's labels or the old one's: taking a label away does not evade.
    fn has_labels(&self, seen: &Seen<'_>, object: &Value) -> Result<bool, Status> {
        let selector = self.objects.as_ref().map_err(Status::internal)?;
        let has = |object: &Value| object.is_object() && selector.matches(meta::labels(object));
        Ok(selector.is_everything() || has(object) || seen.attributes.old.is_some_and(has))
    }
}
