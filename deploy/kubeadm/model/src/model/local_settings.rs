//! The settings that an operator has changed on one node alone.
//!
//! The node's record holds what the node runs with. This list tells its own values from the cluster's, so that an
//! upgrade keeps them and an upload leaves them out. Each ends when the cluster has the same value.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::layout::Layout;
use super::merge::MERGED_LISTS;
use super::settings::Settings;
use crate::io::files;

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct LocalSettings {
    differences: Vec<Difference>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Difference {
    place: Place,
    shared: Value,
    own: Value,
}

/// A field, whose value is null if it is unset, or the entries of one name in a list.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Place {
    path: Vec<String>,
    entry: Option<String>,
}

pub fn path(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("keelson-local-settings.json")
}

/// The cluster's settings as this node last saw them.
pub fn shared(settings: &Settings) -> anyhow::Result<Cluster> {
    LocalSettings::load(settings)?.remove_from(&settings.cluster)
}

/// Notes as local what a command has changed in the node's record, which held `before`.
pub fn note_change(before: &Settings, local: &LocalSettings) -> anyhow::Result<()> {
    let Some(now) = Settings::load(&before.layout)? else {
        return Ok(());
    };
    let local = LocalSettings::between(&local.remove_from(&before.cluster)?, &now.cluster);
    if local.is_empty() {
        return files::remove_file(&path(&now.layout));
    }
    files::write_secret(&path(&now.layout), &serde_json::to_string_pretty(&local)?)
}

impl LocalSettings {
    pub fn load(settings: &Settings) -> anyhow::Result<Self> {
        let path = path(&settings.layout);
        if !path.exists() {
            return Ok(Self::default());
        }
        Self::parse(&files::read(&path)?, settings)
    }

    /// Drops the values that the record no longer has. Other commands and earlier releases rewrite only the record.
    pub fn parse(text: &str, settings: &Settings) -> anyhow::Result<Self> {
        let mut local: Self = serde_json::from_str(text).with_context(|| {
            format!(
                "{} is damaged: run 'kubeadm upgrade node --discard-local-settings', or delete it if the API is \
                 down, and repeat the change",
                path(&settings.layout).display()
            )
        })?;
        let own = json!(settings.cluster);
        local.differences.retain(|one| one.place.get(&own) == one.own);
        Ok(local)
    }

    pub fn between(shared: &Cluster, own: &Cluster) -> Self {
        let mut differences = Vec::new();
        compare(&[], &json!(shared), &json!(own), &mut differences);
        Self { differences }
    }

    /// Those that the node still has, and the cluster still lacks, after both have changed.
    #[must_use]
    pub fn remaining(mut self, shared: &Cluster, own: &Cluster) -> Self {
        let (shared, own) = (json!(shared), json!(own));
        self.differences.retain_mut(|one| {
            one.shared = one.place.get(&shared);
            one.shared != one.own && one.place.get(&own) == one.own
        });
        self
    }

    pub fn apply_to(&self, shared: &Cluster) -> anyhow::Result<Cluster> {
        self.set_all(shared, |one| &one.own)
    }

    pub fn remove_from(&self, own: &Cluster) -> anyhow::Result<Cluster> {
        self.set_all(own, |one| &one.shared)
    }

    fn set_all(&self, cluster: &Cluster, side: fn(&Difference) -> &Value) -> anyhow::Result<Cluster> {
        if self.is_empty() {
            return Ok(cluster.clone());
        }
        let mut document = json!(cluster);
        for one in &self.differences {
            one.place.set(&mut document, side(one));
        }
        serde_json::from_value(document).context("this node's local settings do not fit the cluster's")
    }

    pub fn is_empty(&self) -> bool {
        self.differences.is_empty()
    }

    /// Such as `apiServer.extraArgs[v]`. The values may be secret.
    pub fn names(&self) -> Vec<String> {
        let places = self.differences.iter().map(|one| &one.place);
        places.filter_map(Place::name).collect()
    }
}

impl Place {
    fn name(&self) -> Option<String> {
        let dotted = self.path.join(".");
        let field = dotted
            .trim_start_matches("config.")
            .trim_start_matches("keelson.")
            .trim_start_matches("laterSettings.");
        match (self.path.last()?.as_str(), &self.entry) {
            ("apiVersion" | "kind", _) => None,
            (_, Some(entry)) => Some(format!("{field}[{entry}]")),
            (_, None) => Some(field.to_owned()),
        }
    }

    fn field<'a>(&self, document: &'a Value) -> &'a Value {
        self.path.iter().fold(document, |value, key| &value[key])
    }

    fn get(&self, document: &Value) -> Value {
        match &self.entry {
            Some(name) => entries_named(self.field(document), name),
            None => self.field(document).clone(),
        }
    }

    fn set(&self, document: &mut Value, value: &Value) {
        if self.get(document) == *value {
            return;
        }
        let mut value = value.clone();
        if let Some(name) = &self.entry {
            let others = entries(self.field(document)).filter(|entry| name_of(entry) != name.as_str());
            let all: Vec<Value> = others.chain(entries(&value)).cloned().collect();
            value = if all.is_empty() { Value::Null } else { all.into() };
        }
        put(document, &self.path, value);
    }
}

/// Null removes the field, and the sections that this leaves empty.
fn put(document: &mut Value, path: &[String], value: Value) {
    let Some((key, rest)) = path.split_first() else {
        *document = value;
        return;
    };
    let mut fields = document.as_object_mut().map(std::mem::take).unwrap_or_default();
    let mut field = fields.remove(key).unwrap_or_default();
    put(&mut field, rest, value);
    if !field.is_null() {
        fields.insert(key.clone(), field);
    }
    *document = if fields.is_empty() {
        Value::Null
    } else {
        fields.into()
    };
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn name_of(entry: &Value) -> &str {
    entry["name"].as_str().or(entry.as_str()).unwrap_or_default()
}

fn entries_named(list: &Value, name: &str) -> Value {
    entries(list)
        .filter(|entry| name_of(entry) == name)
        .cloned()
        .collect()
}

fn compare(path: &[String], shared: &Value, own: &Value, found: &mut Vec<Difference>) {
    let sides = [shared, own];
    let mut note = |entry: Option<&str>, shared: Value, own: Value| {
        let place = Place {
            path: path.to_vec(),
            entry: entry.map(str::to_owned),
        };
        found.extend((shared != own).then_some(Difference { place, shared, own }));
    };
    if path
        .last()
        .is_some_and(|key| MERGED_LISTS.contains(&key.as_str()))
    {
        let names: BTreeSet<&str> = sides.into_iter().flat_map(entries).map(name_of).collect();
        for name in names {
            note(Some(name), entries_named(shared, name), entries_named(own, name));
        }
        return;
    }
    let sections = sides.into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<&String> = sections.flat_map(|fields| fields.keys()).collect();
    if keys.is_empty() || sides.iter().any(|side| !side.is_object() && !side.is_null()) {
        note(None, shared.clone(), own.clone());
        return;
    }
    for key in keys {
        let inner = [path, std::slice::from_ref(key)].concat();
        compare(&inner, &shared[key], &own[key], found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(flags: &[(&str, &str)], kubelet: &Value) -> Cluster {
        let flags = flags
            .iter()
            .map(|(name, value)| json!({"name": name, "value": value}));
        let config = json!({"apiServer": {"extraArgs": Vec::from_iter(flags)}});
        serde_json::from_value(json!({"config": config, "kubelet": kubelet})).unwrap()
    }

    #[test]
    fn survive_other_changes_and_end_when_the_cluster_agrees() {
        let shared = cluster(&[("audit-policy-file", "/a")], &Value::Null);
        let own = cluster(&[], &json!({"maxPods": 7}));
        let local = LocalSettings::between(&shared, &own);
        let mut names = local.names();
        names.sort();
        assert_eq!(
            names,
            ["apiServer.extraArgs[audit-policy-file]", "kubelet.maxPods"]
        );
        assert_eq!(json!(local.remove_from(&own).unwrap()), json!(shared));

        let later = cluster(&[("audit-policy-file", "/a"), ("v", "2")], &json!({"maxPods": 7}));
        let kept = local.apply_to(&later).unwrap();
        assert_eq!(json!(kept), json!(cluster(&[("v", "2")], &json!({"maxPods": 7}))));
        let local = local.remaining(&later, &kept);
        assert_eq!(local.names(), ["apiServer.extraArgs[audit-policy-file]"]);
        assert!(local.remaining(&kept, &kept).is_empty());
    }

    #[test]
    fn notes_a_change_of_the_record() {
        let (_dir, before) = crate::testing::control_node();
        let mut after = before.clone();
        after.cluster.kubelet = Some(json!({"maxPods": 7}));
        after.save().unwrap();
        note_change(&before, &LocalSettings::default()).unwrap();
        assert_eq!(LocalSettings::load(&after).unwrap().names(), ["kubelet.maxPods"]);
        assert!(shared(&after).unwrap().kubelet.is_none());
    }

    #[test]
    fn ignores_values_that_the_record_has_lost() {
        let mut settings = crate::testing::sample();
        let own = cluster(&[("v", "2")], &Value::Null);
        let text = json!(LocalSettings::between(&settings.cluster, &own)).to_string();
        assert!(LocalSettings::parse(&text, &settings).unwrap().is_empty());
        settings.cluster = own;
        assert!(!LocalSettings::parse(&text, &settings).unwrap().is_empty());
        assert!(LocalSettings::parse("{", &settings).is_err());
    }
}
