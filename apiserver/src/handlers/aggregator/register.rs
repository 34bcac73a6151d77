//! APIServices of what is served here: our own groups, once at start, and those of custom resources as long as they are defined.
//!
//! Labeled as upstream labels them, so that each server changes and removes only what servers made. One that somebody else
//! made for a group and version stays as it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use keelson_kinds::extensions::lifecycle;
use keelson_machinery::{ObjectReader, Status, Value, meta};
use keelson_schema::resources;
use serde_json::json;

use super::API_SERVICES;
use super::availability::Verdict;
use crate::registry::{Backend, additions};

/// Who keeps an APIService: `onstart` or `true`.
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
const ON_START: &str = "onstart";
const ALWAYS: &str = "true";

/// What upstream gives to every custom resource.
pub const CUSTOM_GROUP_PRIORITY: i64 = 1_000;
pub const CUSTOM_VERSION_PRIORITY: i64 = 100;

/// Objects written at once.
const WRITES_MAX: usize = 32;

/// Group, version, and the priorities of both, as upstream's.
const PRIORITIES: &[(&str, &str, i64, i64)] = &[
    ("", "v1", 18_000, 1),
    ("apps", "v1", 17_800, 15),
    ("events.k8s.io", "v1", 17_750, 15),
    ("authentication.k8s.io", "v1", 17_700, 15),
    ("authorization.k8s.io", "v1", 17_600, 15),
    ("autoscaling", "v2", 17_500, 30),
    ("autoscaling", "v1", 17_500, 15),
    ("batch", "v1", 17_400, 15),
    ("certificates.k8s.io", "v1", 17_300, 15),
    ("networking.k8s.io", "v1", 17_200, 15),
    ("policy", "v1", 17_100, 15),
    ("rbac.authorization.k8s.io", "v1", 17_000, 15),
    ("storage.k8s.io", "v1", 16_800, 15),
    ("admissionregistration.k8s.io", "v1", 16_700, 15),
    ("apiextensions.k8s.io", "v1", 16_700, 15),
    ("scheduling.k8s.io", "v1", 16_600, 15),
    ("coordination.k8s.io", "v1", 16_500, 15),
    ("node.k8s.io", "v1", 16_300, 15),
    ("discovery.k8s.io", "v1", 16_200, 15),
    ("resource.k8s.io", "v1", 16_200, 21),
    ("flowcontrol.apiserver.k8s.io", "v1", 16_100, 21),
    ("storagemigration.k8s.io", "v1", 15_800, 15),
];

/// The priority of a group that is served here.
pub fn group_priority(group: &str) -> i64 {
    let mut known = PRIORITIES.iter();
    match known.find(|(name, ..)| *name == group) {
        Some((_, _, priority, _)) => *priority,
        // Before all others: it is what they are known by.
        None if group == API_SERVICES.group => i64::MAX,
        None => CUSTOM_GROUP_PRIORITY,
    }
}

/// The priority of one of its versions.
pub fn version_priority(group: &str, version: &str) -> i64 {
    let mut known = PRIORITIES.iter();
    let known = known.find(|(name, of, ..)| (*name, *of) == (group, version));
    known.map_or(CUSTOM_VERSION_PRIORITY, |(.., priority)| *priority)
}

/// What is to be done for one APIService.
#[derive(Debug, PartialEq)]
enum Step {
    Create(Value),
    /// Gives it this `spec`.
    Update(String, Value),
    /// Removes the one with this uid.
    Delete(String, String),
}

/// From what is there to what shall be, by names.
fn plan(wanted: &BTreeMap<String, Value>, there: &[Arc<Value>], managed: &str) -> Vec<Step> {
    let known = |name: &str| there.iter().find(|one| meta::name(one) == name);
    let changed = wanted.iter().filter_map(|(name, wanted)| match known(name) {
        None => Some(Step::Create(wanted.clone())),
        Some(there) if meta::label(there, MANAGED).is_none() || there["spec"] == wanted["spec"] => None,
        Some(_) => Some(Step::Update(name.clone(), wanted["spec"].clone())),
    });
    let gone = there
        .iter()
        .filter(|one| meta::label(one, MANAGED) == Some(managed) && !wanted.contains_key(meta::name(one)));
    let gone = gone.map(|one| Step::Delete(meta::name(one).to_owned(), meta::uid(one).to_owned()));
    changed.chain(gone).collect()
}

fn api_service(group: &str, version: &str, managed: &str, priorities: (i64, i64)) -> (String, Value) {
    let name = format!("{version}.{group}");
    let mut object = json!({
        "metadata": {"name": name, "labels": {MANAGED: managed}},
        "spec": {"version": version, "groupPriorityMinimum": priorities.0, "versionPriority": priorities.1},
    });
    if !group.is_empty() {
        object["spec"]["group"] = group.into();
    }
    // What the server writes for itself keeps the status it comes with, also an empty one.
    let updated = Verdict::local().told(&object, Timestamp::now());
    (name, updated.unwrap_or(object))
}

/// Those of our own groups.
fn own() -> BTreeMap<String, Value> {
    let is_served = |group: &str, version: &str| {
        let mut served = resources::all().iter().filter(|info| info.by_default);
        served.any(|info| info.group == group && info.version == version)
    };
    let served = PRIORITIES
        .iter()
        .filter(|(group, version, ..)| is_served(group, version));
    served
        .map(|&(group, version, of_group, of_version)| {
            api_service(group, version, ON_START, (of_group, of_version))
        })
        .collect()
}

/// Those of custom resources.
fn of_customs(definitions: &[Arc<Value>]) -> BTreeMap<String, Value> {
    let served = definitions
        .iter()
        .filter(|definition| lifecycle::is_served(definition));
    let versions = served.flat_map(|definition| {
        let spec = &definition["spec"];
        let versions = spec["versions"].as_array().into_iter().flatten();
        let versions = versions.filter(|version| version["served"] == true);
        versions.map(|version| {
            let text = |value: &'_ Value| value.as_str().unwrap_or_default().to_owned();
            (text(&spec["group"]), text(&version["name"]))
        })
    });
    let versions = versions.filter(|(group, version)| {
        let mut own = PRIORITIES.iter();
        group != &*API_SERVICES.group && !own.any(|(name, of, ..)| (name, of) == (&&**group, &&**version))
    });
    versions
        .map(|(group, version)| {
            let priorities = (CUSTOM_GROUP_PRIORITY, CUSTOM_VERSION_PRIORITY);
            api_service(&group, &version, ALWAYS, priorities)
        })
        .collect()
}

/// Registers our own groups: at start, and when a newer minor version is served.
pub async fn own_groups(backend: &Backend) -> Result<(), Status> {
    let there = backend.reader.list(&API_SERVICES, None);
    let (mut wanted, minor) = (own(), backend.current_minor().await);
    wanted.retain(|name, _| {
        let (version, group) = name.split_once('.').unwrap_or_default();
        !backend.registry.runtime_config.disables_version(group, version)
            && additions::first_minor_of_version(group, version).is_some_and(|first| first <= minor)
    });
    apply(backend, plan(&wanted, &there, ON_START)).await
}

/// Registers what is defined now.
pub async fn custom_resources(backend: &Backend) -> Result<(), Status> {
    let steps = || {
        let there = backend.reader.list(&API_SERVICES, None);
        let definitions = backend.reader.crd_outlines();
        plan(&of_customs(&definitions), &there, ALWAYS)
    };
    let mut planned = steps();
    if planned.iter().any(|step| matches!(step, Step::Delete(..))) {
        // Another server may know of a definition that this one is about to hear of.
        backend.progress.wait_current().await?;
        planned = steps();
    }
    apply(backend, planned).await
}

async fn apply(backend: &Backend, steps: Vec<Step>) -> Result<(), Status> {
    // None needs another; side by side they share the store's syncs.
    futures::stream::iter(steps)
        .map(|step| take(backend, step))
        .buffer_unordered(WRITES_MAX)
        .try_collect()
        .await
}

async fn take(backend: &Backend, step: Step) -> Result<(), Status> {
    match step {
        Step::Create(object) => backend.create_own(&API_SERVICES, object).await.map(drop),
        Step::Update(name, spec) => {
            let change = |stored: Option<&Value>| {
                let mut new = stored.filter(|stored| stored["spec"] != spec)?.clone();
                new["spec"] = spec.clone();
                Some(new)
            };
            backend.update_own(&API_SERVICES, "", &name, change).await
        }
        Step::Delete(name, uid) => {
            let is_same = |stored: &Value| meta::uid(stored) == uid;
            backend
                .delete_own(&API_SERVICES, "", &name, is_same)
                .await
                .map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_served_here_is_registered() {
        let own = own();
        for info in resources::all().iter().filter(|info| info.by_default) {
            let name = format!("{}.{}", info.version, info.group);
            assert!(
                info.group == API_SERVICES.group || own.contains_key(&name),
                "{name} has no priority"
            );
        }
    }

    #[test]
    fn only_what_servers_made_is_changed_and_removed() {
        let made = |name: &str, managed: &str| {
            let (_, mut made) = api_service("a.example", name, managed, (1, 1));
            made["metadata"]["uid"] = name.into();
            made
        };
        let mut by_hand = made("v2", "");
        by_hand["metadata"]["labels"] = json!({});
        let there: Vec<Arc<Value>> = [
            by_hand,
            made("v3", ALWAYS),
            made("v4", ALWAYS),
            made("v5", ON_START),
        ]
        .map(Arc::new)
        .into();
        let wanted: BTreeMap<String, Value> = ["v1", "v2", "v3"]
            .map(|version| api_service("a.example", version, ALWAYS, (2, 2)))
            .into();
        let name = |version: &str| format!("{version}.a.example");
        assert_eq!(
            plan(&wanted, &there, ALWAYS),
            [
                Step::Create(wanted[&name("v1")].clone()),
                Step::Update(name("v3"), wanted[&name("v3")]["spec"].clone()),
                Step::Delete(name("v4"), "v4".to_owned()),
            ]
        );
    }
}
