//! Generates lives by combining the features of `features.yaml`.

use anyhow::{Context, Result, ensure};
use rand::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::directed::{Directed, first_choices};
use crate::life::{self, Action, CONTAINERS, HANDLERS, Life, Runtime, items, text};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Feature {
    name: String,
    /// In percent, for the pod or for each container in `each`.
    chance: u32,
    /// The containers that `container`, `behaviour` and `$C` apply to.
    #[serde(default)]
    each: Vec<String>,
    /// Earlier features, of the pod or of the same container, that must be present or absent.
    #[serde(default)]
    with: Vec<String>,
    #[serde(default)]
    without: Vec<String>,
    runtime: Option<Runtime>,
    /// Merged into the life after `$any` and `$some` are resolved.
    add: Value,
}

impl Feature {
    /// Each container that may have the feature, with the label of the two. The pod's container is empty.
    fn targets(&self) -> impl Iterator<Item = (&str, String)> {
        let containers = self
            .each
            .iter()
            .map(String::as_str)
            .chain(self.each.is_empty().then_some(""));
        containers.map(|container| {
            (
                container,
                format!("{} {container}", self.name).trim_end().to_owned(),
            )
        })
    }
}

pub struct Generator {
    features: Vec<Feature>,
    runtime: Runtime,
    steps: usize,
}

impl Generator {
    pub fn new(runtime: Runtime, steps: usize) -> Result<Self> {
        let features = serde_yaml::from_str(include_str!("../features.yaml")).context("features.yaml")?;
        Ok(Self {
            features,
            runtime,
            steps,
        })
    }

    pub fn life(&self, seed: u64, number: u16) -> Result<Life> {
        let mut draft = json!({"number": number});
        let mut present: Vec<String> = Vec::new();
        // One generator per feature, so that a new feature leaves the other choices of a seed alone.
        let rng = |purpose: &str| {
            use sha2::Digest;
            StdRng::from_seed(sha2::Sha256::digest(format!("{seed} {number} {purpose}")).into())
        };
        for feature in &self.features {
            for (container, label) in feature.targets() {
                let has = |name: &str| {
                    present.iter().any(|one| one == name) || present.contains(&format!("{name} {container}"))
                };
                let mut rng = rng(&label);
                if rng.random_ratio(feature.chance, 100)
                    && feature.runtime.is_none_or(|runtime| runtime == self.runtime)
                    && (container.is_empty() || has(container))
                    && feature.with.iter().all(|name| has(name))
                    && !feature.without.iter().any(|name| has(name))
                {
                    let addition = resolve(&feature.add, &self.variables(number, container), &mut rng);
                    add(&mut draft, addition, container);
                    present.push(label);
                }
            }
        }
        let mut life: Life =
            serde_json::from_value(draft).with_context(|| format!("features {present:?}"))?;
        let mut rng = rng("steps");
        let mut steps: Vec<_> = (0..self.steps)
            .map(|_| life.steps.choose(&mut rng).cloned().unwrap_or(Action::Nothing))
            .collect();
        if let Some(first) = steps.first_mut().filter(|_| !life.late.is_empty()) {
            *first = Action::CreateLate;
        }
        (life.steps, life.features) = (steps, present);
        Ok(life)
    }

    /// A life with the listed features, and with those that every pod and container has.
    pub fn directed(&self, directed: &Directed, number: u16) -> Result<Life> {
        let (mut draft, mut present) = (json!({"number": number}), Vec::<String>::new());
        let mut apply = |template: &Value, container: &str| {
            let (variables, mut unused) = (self.variables(number, container), StdRng::seed_from_u64(0));
            add(
                &mut draft,
                resolve(&first_choices(template), &variables, &mut unused),
                container,
            );
        };
        for feature in &self.features {
            let is_universal = feature.chance == 100 && feature.with.is_empty();
            for (container, label) in feature.targets() {
                let exists = container.is_empty() || present.iter().any(|one| one == container);
                if directed.features.contains(&label) || is_universal && exists {
                    apply(&feature.add, container);
                    present.push(label);
                }
            }
        }
        for (target, addition) in &directed.add {
            apply(addition, if target == "pod" { "" } else { target });
        }
        let unknown = directed.features.iter().find(|label| !present.contains(label));
        ensure!(unknown.is_none(), "unknown feature {unknown:?}");
        let mut life: Life = serde_json::from_value(draft)?;
        (life.steps, life.features) = (directed.steps.clone(), present);
        life.steps.resize(self.steps, Action::Nothing);
        Ok(life)
    }

    fn variables(&self, number: u16, container: &str) -> Vec<(String, Value)> {
        let [high, low] = (number + 10).to_be_bytes();
        // Only the scripted runtime gives pods addresses at which this program listens.
        let host = (self.runtime == Runtime::Containerd).then(|| life::address(number, 0));
        let position = CONTAINERS.iter().position(|name| *name == container).unwrap_or(0);
        let ports =
            HANDLERS.map(|handler| (format!("${handler:?}Port"), json!(life::port(position, handler))));
        let named = [
            ("$NS", json!(format!("life-{number}"))),
            ("$DIR", json!(format!("{}/life-{number}", crate::host::FILES))),
            ("$HOSTPORT", json!(20000 + number % 10000)),
            ("$HOST", json!(host)),
            ("$SERVICE", json!(format!("10.96.{high}.{low}"))),
            ("$C", json!(container)),
        ];
        ports
            .into_iter()
            .chain(named.map(|(name, value)| (name.to_owned(), value)))
            .collect()
    }
}

/// Makes the choices of a template and fills in its variables. A null value removes its key.
fn resolve(template: &Value, variables: &[(String, Value)], rng: &mut StdRng) -> Value {
    match template {
        Value::Object(fields) => {
            if let Some(chosen) = fields.get("$any").and_then(|list| items(list).choose(rng)) {
                return resolve(chosen, variables, rng);
            }
            if let Some(list) = fields.get("$some").map(items) {
                let count = rng.random_range(1..=list.len().min(4));
                let chosen = list.choose_multiple(rng, count).cloned().collect();
                return resolve(&Value::Array(chosen), variables, rng);
            }
            let fields = fields
                .iter()
                .map(|(key, value)| (key.clone(), resolve(value, variables, rng)));
            Value::Object(fields.filter(|(_, value)| !value.is_null()).collect())
        }
        Value::Array(list) => list.iter().map(|item| resolve(item, variables, rng)).collect(),
        Value::String(string) if string.contains('$') => {
            if let Some((_, value)) = variables.iter().find(|(name, _)| name == string) {
                return value.clone();
            }
            let replace = |string: String, (name, value): &(String, Value)| string.replace(name, text(value));
            variables.iter().fold(string.clone(), replace).into()
        }
        other => other.clone(),
    }
}

fn add(draft: &mut Value, addition: Value, container: &str) {
    let Value::Object(fields) = addition else { return };
    for (key, value) in fields {
        match key.as_str() {
            "spec" | "metadata" => merge(&mut draft["pod"][key], value),
            "behaviour" => merge(&mut draft["behaviours"][container], value),
            "container" => {
                let lists = draft["pod"]["spec"].as_object_mut().into_iter().flatten();
                let found = lists
                    .filter(|(key, _)| matches!(key.as_str(), "containers" | "initContainers"))
                    .filter_map(|(_, list)| list.as_array_mut())
                    .flatten()
                    .find(|candidate| candidate["name"] == container);
                merge(found.expect("the feature of a container adds it"), value);
            }
            _ => merge(&mut draft[key], value),
        }
    }
}

/// Merges objects and appends to lists, except for items that are already there.
fn merge(into: &mut Value, addition: Value) {
    match (into, addition) {
        (Value::Object(into), Value::Object(fields)) => {
            for (key, value) in fields {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(into), Value::Array(mut list)) => {
            list.retain(|item| !into.contains(item));
            into.append(&mut list);
        }
        (into, addition) => *into = addition,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_testkit::specification;
    use std::collections::{BTreeMap, BTreeSet};

    const PREFIX: &str = "io.k8s.api.core.v1.";

    /// For each type, its fields and the type of their values, if that is another core type.
    type Schema = BTreeMap<String, BTreeMap<String, Option<String>>>;

    fn schema() -> Schema {
        let mut schema = Schema::new();
        for row in specification::rows(&specification::tables().join("fields.tsv")) {
            if let Some(name) = row["definition"].strip_prefix(PREFIX) {
                let inner = row["type"].split_once(PREFIX).map(|(_, inner)| inner.to_owned());
                schema
                    .entry(name.into())
                    .or_default()
                    .insert(row["field"].clone(), inner);
            }
        }
        schema
    }

    fn visit(schema: &Schema, name: &str, value: &Value, used: &mut BTreeMap<String, BTreeSet<String>>) {
        for item in items(value) {
            visit(schema, name, item, used);
        }
        for (field, value) in value.as_object().into_iter().flatten() {
            let inner = schema[name].get(field);
            used.entry(name.into()).or_default().insert(field.clone());
            if let Some(inner) = inner.unwrap_or_else(|| panic!("{name}.{field} is not in the schema")) {
                visit(schema, inner, value, used);
            }
        }
    }

    #[test]
    fn every_pod_field_is_generated_or_listed() {
        let (schema, mut used) = (schema(), BTreeMap::new());
        let lives = [(Runtime::Scripted, 1000), (Runtime::Containerd, 100)]
            .into_iter()
            .flat_map(|(runtime, count)| {
                let generator = Generator::new(runtime, 4).unwrap();
                (0..count).map(move |number| generator.life(1, number).unwrap())
            });
        for life in lives {
            visit(&schema, "PodSpec", &life.pod["spec"], &mut used);
            for step in &life.steps {
                if let Action::Patch { body, .. } = step {
                    visit(&schema, "PodSpec", &body["spec"], &mut used);
                }
            }
        }
        let missing: BTreeSet<String> = used
            .iter()
            .flat_map(|(name, fields)| {
                let unused = schema[name].keys().filter(|field| !fields.contains(*field));
                unused.map(move |field| format!("{name}.{field}"))
            })
            .collect();
        let listed: BTreeMap<String, Vec<String>> =
            serde_yaml::from_str(include_str!("../not-generated.yaml")).unwrap();
        let listed: BTreeSet<String> = listed.into_values().flatten().collect();
        let wrong: Vec<_> = missing.symmetric_difference(&listed).collect();
        assert!(
            wrong.is_empty(),
            "add to or remove from not-generated.yaml: {wrong:?}"
        );
    }

    #[test]
    fn a_seed_determines_its_lives() {
        let generator = Generator::new(Runtime::Containerd, 3).unwrap();
        let life = |seed| serde_json::to_string(&generator.life(seed, 5).unwrap()).unwrap();
        assert_eq!(life(1), life(1));
        assert_ne!(life(1), life(2));
    }
}
