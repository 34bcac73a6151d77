//! PodTolerationRestriction and ExtendedResourceToleration (both off by default): tolerations from the namespace, and
//! for the extended resources a pod asks for.

use std::collections::HashMap;

use keelson_machinery::{GroupResource, ObjectReader, Status, meta};
use keelson_rules::resources::{PodResources, Qos, is_native};
use keelson_rules::taints::{self, TolerationRef};
use keelson_schema::{decode, types};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::section::{Error, require, versioned};
use crate::value::{items, push, str_of};
use crate::{Admission, AdmissionAttributes, Operation};

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const WHITELIST: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";

/// The tolerations in an annotation of the request's namespace. An unreadable one must not lift a restriction.
fn annotated(
    a: &AdmissionAttributes<'_>,
    reader: &dyn ObjectReader,
    key: &str,
) -> Result<Option<Vec<Value>>, Status> {
    let namespace = reader.get(&NAMESPACES, None, a.namespace).unwrap_or_default();
    let parsed = meta::annotation(&namespace, key)
        .map(|text| serde_json::from_str(if text.is_empty() { "[]" } else { text }));
    parsed
        .transpose()
        .map_err(|error| Status::internal(format!("invalid namespace annotation {key}: {error}")))
}

/// A list of tolerations, indexed to find those that cover another.
struct Index<'a>(HashMap<[&'a str; 4], (usize, &'a Value)>);

impl<'a> Index<'a> {
    /// Of tolerations that differ only in their seconds, the first of the longest covers the others.
    fn of(tolerations: impl Iterator<Item = &'a Value>) -> Self {
        let mut longest = HashMap::new();
        for (position, toleration) in tolerations.enumerate() {
            let known = longest
                .entry(Self::scope(toleration))
                .or_insert((position, toleration));
            if !covers(known.1, toleration) {
                *known = (position, toleration);
            }
        }
        Self(longest)
    }

    fn scope(toleration: &'a Value) -> [&'a str; 4] {
        let field = |name: &str| str_of(&toleration[name]);
        match field("operator") {
            "Exists" => ["Exists", field("key"), "", field("effect")],
            "" => ["Equal", field("key"), field("value"), field("effect")],
            operator => [operator, field("key"), field("value"), field("effect")],
        }
    }

    /// The positions and values of the longest tolerations that cover `other`.
    fn covering(&self, other: &'a Value) -> impl Iterator<Item = (usize, &'a Value)> {
        let [operator, key, value, effect] = Self::scope(other);
        let scopes = [effect, ""].map(|effect| {
            [
                [operator, key, value, effect],
                ["Exists", key, "", effect],
                ["Exists", "", "", effect],
            ]
        });
        let found = scopes
            .into_iter()
            .flatten()
            .filter_map(|scope| self.0.get(&scope).copied());
        found.filter(move |(_, own)| covers(own, other))
    }
}

/// Leaves out each toleration that a broader one, or an equal earlier one, makes redundant.
fn without_redundant(all: &[Value]) -> Vec<Value> {
    let index = Index::of(all.iter());
    let kept = all.iter().enumerate().filter(|(position, toleration)| {
        index
            .covering(toleration)
            .all(|(at, wide)| at >= *position && covers(toleration, wide))
    });
    kept.map(|(_, toleration)| toleration.clone()).collect()
}

/// Adds a toleration unless the pod has a broader one, and removes those that it makes redundant.
pub(super) fn merge(pod: &mut Value, toleration: &Value) {
    let tolerations = &mut pod["spec"]["tolerations"];
    if items(tolerations).any(|own| covers(own, toleration)) {
        return;
    }
    if let Some(own) = tolerations.as_array_mut() {
        own.retain(|own| !covers(toleration, own));
    }
    push(tolerations, toleration.clone());
}

fn no_schedule(key: &str) -> Value {
    json!({"key": key, "operator": "Exists", "effect": taints::NO_SCHEDULE})
}

/// Whether `own` tolerates everything that `other` does.
fn covers(own: &Value, other: &Value) -> bool {
    let (wide, narrow) = (TolerationRef::from(own), TolerationRef::from(other));
    let covers_taints = match (wide.operator, narrow.operator) {
        ("Exists", _) => wide.key.is_empty() || wide.key == narrow.key,
        ("" | "Equal", "" | "Equal") | ("Gt", "Gt") | ("Lt", "Lt") => {
            wide.key == narrow.key && wide.value == narrow.value
        }
        _ => false,
    };
    covers_taints
        && (wide.effect.is_empty() || wide.effect == narrow.effect)
        && match (
            own["tolerationSeconds"].as_i64(),
            other["tolerationSeconds"].as_i64(),
        ) {
            (None, _) => true,
            (Some(own), Some(other)) => other <= own,
            (Some(_), None) => false,
        }
}

/// Adds the namespace's default tolerations and refuses what its whitelist does not cover.
/// The fields apply to namespaces without the annotations.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PodTolerationRestriction {
    default: Vec<Value>,
    whitelist: Vec<Value>,
}

/// The plugin without configuration.
#[expect(
    non_upper_case_globals,
    reason = "used like the plugins that are unit structs"
)]
pub const PodTolerationRestriction: PodTolerationRestriction = PodTolerationRestriction {
    default: Vec::new(),
    whitelist: Vec::new(),
};

impl PodTolerationRestriction {
    pub(crate) fn from_section(section: Value) -> Result<Self, Error> {
        let plugin: Self = versioned(
            section,
            &[(
                "podtolerationrestriction.admission.k8s.io/v1alpha1",
                "Configuration",
            )],
        )?;
        for (field, tolerations) in [("default", &plugin.default), ("whitelist", &plugin.whitelist)] {
            let mut pod = json!({"spec": {"tolerations": tolerations}});
            let unknown =
                types::of("", "v1", "Pod").and_then(|def| decode::fit_noting_unknown(&mut pod, def).ok());
            require(
                unknown.is_some_and(|fields| fields.is_empty()),
                field,
                "must be a list of tolerations",
            )?;
        }
        Ok(plugin)
    }

    /// The configured lists, as an object with the fields of the file.
    #[doc(hidden)]
    pub fn lists(&self) -> Value {
        json!({"default": self.default, "whitelist": self.whitelist})
    }
}

impl Admission for PodTolerationRestriction {
    fn name(&self) -> &'static str {
        "PodTolerationRestriction"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update) && a.is("", "pods")
    }

    fn mutate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &mut Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        if a.operation != Operation::Create {
            return Ok(());
        }
        let mut added = annotated(a, reader, DEFAULTS)?.unwrap_or_else(|| self.default.clone());
        if PodResources::from_json_spec(&pod["spec"]).qos() != Qos::BestEffort {
            added.push(no_schedule(taints::MEMORY_PRESSURE));
        }
        if added.is_empty() {
            return Ok(());
        }
        let all: Vec<Value> = items(&pod["spec"]["tolerations"]).cloned().chain(added).collect();
        pod["spec"]["tolerations"] = without_redundant(&all).into();
        Ok(())
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let own = annotated(a, reader, WHITELIST)?;
        let (scope, whitelist) = own
            .as_ref()
            .map_or(("cluster", &self.whitelist), |own| ("namespace", own));
        // Earlier releases added this toleration whatever the whitelist said, and their pods must stay writable.
        let pressure = no_schedule(taints::MEMORY_PRESSURE);
        let had_pressure = a
            .old
            .is_some_and(|old| items(&old["spec"]["tolerations"]).any(|had| *had == pressure));
        let allowed = |toleration: &Value| {
            (had_pressure && *toleration == pressure)
                || whitelist.iter().any(|listed| covers(listed, toleration))
        };
        if whitelist.is_empty() || items(&pod["spec"]["tolerations"]).all(allowed) {
            return Ok(());
        }
        let subject = "pod tolerations (possibly merged with namespace default tolerations)";
        Err(a.forbidden(pod, &format!("{subject} conflict with its {scope} whitelist")))
    }
}

/// A pod that asks for an extended resource tolerates taints of its name.
pub struct ExtendedResourceToleration;

impl Admission for ExtendedResourceToleration {
    fn name(&self) -> &'static str {
        "ExtendedResourceToleration"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update) && a.is("", "pods")
    }

    fn mutate(
        &self,
        _: &AdmissionAttributes<'_>,
        pod: &mut Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let spec = &pod["spec"];
        let containers = items(&spec["containers"]).chain(items(&spec["initContainers"]));
        let requests = containers.flat_map(|container| {
            container["resources"]["requests"]
                .as_object()
                .into_iter()
                .flatten()
        });
        let mut names: Vec<String> = requests
            .map(|(name, _)| name.clone())
            .filter(|name| !is_native(name))
            .collect();
        names.sort_unstable();
        names.dedup();
        let own = Index::of(items(&spec["tolerations"]));
        let wanted: Vec<Value> = names.iter().map(|name| no_schedule(name)).collect();
        let missing: Vec<Value> = wanted
            .iter()
            .filter(|one| own.covering(one).next().is_none())
            .cloned()
            .collect();
        for toleration in missing {
            push(&mut pod["spec"]["tolerations"], toleration);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;

    #[test]
    fn the_namespace_adds_and_restricts() {
        let namespace = json!({"kind": "namespaces", "metadata": {"name": "dev", "annotations": {
            DEFAULTS: r#"[{"key": "a", "operator": "Exists"}]"#,
            WHITELIST: r#"[{"key": "a", "operator": "Exists"}]"#,
        }}});
        let run = |tolerations: Value| {
            let pod = json!({"metadata": {"name": "web"}, "spec": {"tolerations": tolerations}});
            Case::pod(Operation::Create, pod).run(&PodTolerationRestriction, std::slice::from_ref(&namespace))
        };
        let pod = run(json!([])).object().unwrap();
        assert_eq!(
            pod["spec"]["tolerations"],
            json!([{"key": "a", "operator": "Exists"}])
        );
        assert!(
            run(json!([{"key": "b"}]))
                .message()
                .ends_with("conflict with its namespace whitelist")
        );
    }

    #[test]
    fn extended_resources_are_tolerated() {
        let resources =
            json!({"requests": {"example.com/gpu": "1", "cpu": "1", "node.kubernetes.io/x": "1"}});
        let pod = json!({"spec": {"containers": [{"resources": resources}]}});
        let done = Case::pod(Operation::Create, pod)
            .run(&ExtendedResourceToleration, &[])
            .object()
            .unwrap();
        assert_eq!(
            done["spec"]["tolerations"],
            json!([{"key": "example.com/gpu", "operator": "Exists", "effect": "NoSchedule"}])
        );
    }

    #[test]
    fn only_exists_covers_other_keys_and_operators() {
        let equal = json!({"key": "a", "operator": "Equal", "effect": "NoSchedule"});
        assert!(!covers(&json!({"effect": "NoSchedule"}), &equal));
        assert!(covers(&json!({"operator": "Exists"}), &equal));
        let five = |operator: &str| json!({"key": "a", "operator": operator, "value": "5"});
        assert!(!covers(&five("Equal"), &five("Gt")));
        assert!(covers(&five("Gt"), &five("Gt")));
    }

    #[test]
    fn defaults_replace_the_tolerations_that_they_cover() {
        let any = json!({"key": "a", "operator": "Exists"});
        let plugin = PodTolerationRestriction {
            default: vec![any.clone()],
            whitelist: Vec::new(),
        };
        let own = json!([{"key": "a", "value": "1"}, {"key": "b"}, {"key": "b"}]);
        let case = Case::pod(Operation::Create, json!({"spec": {"tolerations": own}}));
        let pod = case.run(&plugin, &[]).object().unwrap();
        assert_eq!(pod["spec"]["tolerations"], json!([{"key": "b"}, any]));
    }

    #[test]
    fn a_new_pod_needs_memory_pressure_on_the_whitelist() {
        let plugin = PodTolerationRestriction {
            default: Vec::new(),
            whitelist: vec![no_schedule("a")],
        };
        let pod = json!({"spec": {"tolerations": [no_schedule(taints::MEMORY_PRESSURE)]}});
        let created = Case::pod(Operation::Create, pod.clone()).run(&plugin, &[]);
        assert!(created.message().ends_with("conflict with its cluster whitelist"));
        let mut update = Case::pod(Operation::Update, pod.clone());
        update.old = Some(pod);
        assert_eq!(update.run(&plugin, &[]).message(), "");
    }

    #[test]
    fn indexed_merge_equals_merging_one_by_one() {
        let mut kinds = Vec::new();
        for (operator, key, value) in [
            ("Exists", "", ""),
            ("Exists", "a", ""),
            ("Equal", "a", "1"),
            ("", "a", "1"),
            ("Equal", "a", "2"),
        ] {
            for (effect, seconds) in [
                ("", None),
                ("NoExecute", None),
                ("NoExecute", Some(1)),
                ("NoExecute", Some(2)),
            ] {
                kinds.push(
                    json!({"operator": operator, "key": key, "value": value, "effect": effect,
    "tolerationSeconds": seconds}),
                );
            }
        }
        let count = kinds.len();
        for choice in 0..count.pow(3) {
            let all = [1, count, count * count].map(|step| kinds[choice / step % count].clone());
            let mut pod = json!({});
            for toleration in &all {
                merge(&mut pod, toleration);
            }
            assert_eq!(
                pod["spec"]["tolerations"],
                json!(without_redundant(&all)),
                "{all:?}"
            );
        }
    }
}
