//! Merges the discovery of aggregated API servers with the local one, in APIService priority order.

use std::cmp::Reverse;
use std::sync::Arc;

use keelson_machinery::Value;
use keelson_machinery::gvk::Name;
use keelson_openapi::Other;
use keelson_schema::resources::{ResourceInfo, SubresourceInfo};
use serde_json::json;

use super::register::{group_priority, version_priority};
use super::remote::{Remote, Remotes};
use super::{AllTold, Told};
use crate::handlers::discovery::{Group, versions};

/// The resources of an `APIResourceList`.
pub fn resources(remote: &Remote, list: &Value) -> Vec<ResourceInfo> {
    let mut resources: Vec<ResourceInfo> = Vec::new();
    for entry in list["resources"].as_array().into_iter().flatten() {
        let own = resource(remote, entry);
        let Some((parent, subresource)) = own.resource.split_once('/') else {
            resources.push(own);
            continue;
        };
        let subresource = SubresourceInfo {
            name: subresource.to_owned().into(),
            group: own.group.clone(),
            version: own.version.clone(),
            kind: own.kind.clone(),
            verbs: own.verbs.clone(),
        };
        match resources.iter_mut().find(|one| one.resource == parent) {
            Some(parent) => parent.subresources.push(subresource),
            // Custom metrics are of resources that others serve: of these nothing is told.
            None => resources.push(ResourceInfo {
                resource: parent.to_owned().into(),
                group: Name::default(),
                version: Name::default(),
                kind: Name::default(),
                singular: Name::default(),
                verbs: Vec::new(),
                subresources: vec![subresource],
                ..own
            }),
        }
    }
    resources
}

/// The resources of one group and version.
pub(super) struct Listed {
    pub resources: Vec<ResourceInfo>,
    /// The names of those that have no scope.
    pub unscoped: Vec<String>,
}

/// What an `APIGroupDiscoveryList` has for the server's group and version. `None` if it lacks them.
pub(super) fn aggregated_resources(remote: &Remote, document: &Value) -> Option<Listed> {
    let (mut resources, mut unscoped) = (Vec::new(), Vec::new());
    for entry in items(&aggregated_version(remote, document)?["resources"]) {
        let resource = aggregated_resource(entry);
        if entry["scope"].as_str().is_none_or(str::is_empty) {
            unscoped.push(resource.resource.to_string());
        }
        resources.push(resource);
    }
    Some(Listed { resources, unscoped })
}

fn aggregated_resource(entry: &Value) -> ResourceInfo {
    let subresource = |one: &Value| SubresourceInfo {
        name: name(&one["subresource"]),
        group: name(&one["responseKind"]["group"]),
        version: name(&one["responseKind"]["version"]),
        kind: name(&one["responseKind"]["kind"]),
        verbs: names(&one["verbs"]),
    };
    ResourceInfo {
        group: name(&entry["responseKind"]["group"]),
        version: name(&entry["responseKind"]["version"]),
        kind: name(&entry["responseKind"]["kind"]),
        resource: name(&entry["resource"]),
        singular: name(&entry["singularResource"]),
        namespaced: entry["scope"] == "Namespaced",
        short_names: names(&entry["shortNames"]),
        categories: names(&entry["categories"]),
        verbs: names(&entry["verbs"]),
        subresources: items(&entry["subresources"]).map(subresource).collect(),
        storage_prefix: Name::default(),
        storage_version: Name::default(),
        by_default: true,
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn name(text: &Value) -> Name {
    text.as_str().unwrap_or_default().to_owned().into()
}

fn names(list: &Value) -> Vec<Name> {
    items(list).filter(|one| one.is_string()).map(name).collect()
}

fn aggregated_version<'a>(remote: &Remote, document: &'a Value) -> Option<&'a Value> {
    let groups = document["items"].as_array()?;
    let group = groups
        .iter()
        .find(|group| group["metadata"]["name"] == *remote.group)?;
    group["versions"]
        .as_array()?
        .iter()
        .find(|one| one["version"] == *remote.version)
}

fn resource(remote: &Remote, entry: &Value) -> ResourceInfo {
    // Of another group or version where it says so.
    let or = |stated: Name, own: &str| match stated.is_empty() {
        true => own.to_owned().into(),
        false => stated,
    };
    ResourceInfo {
        group: or(name(&entry["group"]), &remote.group),
        version: or(name(&entry["version"]), &remote.version),
        kind: name(&entry["kind"]),
        resource: name(&entry["name"]),
        singular: name(&entry["singularName"]),
        namespaced: entry["namespaced"] == true,
        short_names: names(&entry["shortNames"]),
        categories: names(&entry["categories"]),
        verbs: names(&entry["verbs"]),
        subresources: Vec::new(),
        storage_prefix: Name::default(),
        storage_version: Name::default(),
        by_default: true,
    }
}

/// What others say in OpenAPI v2, those first whose groups come first.
pub fn documents<'a>(remotes: &Remotes, discovered: &'a AllTold) -> Vec<&'a Other> {
    let mut remotes: Vec<&Arc<Remote>> = remotes.iter().collect();
    remotes.sort_by_key(|remote| Reverse((remote.group_priority, remote.version_priority)));
    let discovered = remotes.iter().filter_map(|remote| discovered.get(&remote.name));
    let mut documents: Vec<&Other> = Vec::new();
    // A server of several versions has one document.
    for document in discovered.filter_map(|discovered| discovered.document.as_ref()) {
        if !documents.contains(&&*document.other) {
            documents.push(&document.other);
        }
    }
    documents
}

/// Adds the schemas of others to the index of OpenAPI v3.
pub fn add_schemas(index: Vec<u8>, remotes: &Remotes, discovered: &AllTold) -> Vec<u8> {
    let schemas = remotes.iter().filter_map(|remote| {
        let url = discovered.get(&remote.name)?.schemas.as_ref()?;
        Some((remote.schemas(), url))
    });
    let mut schemas = schemas.peekable();
    if schemas.peek().is_none() {
        return index;
    }
    let mut whole: Value = serde_json::from_slice(&index).unwrap_or_default();
    for (name, url) in schemas {
        whole["paths"][name] = json!({"serverRelativeURL": url});
    }
    whole.to_string().into_bytes()
}

/// Adds what others serve, and orders all by the priorities of their APIServices.
pub fn add(groups: &mut Vec<Group>, remotes: &Remotes, discovered: &AllTold) {
    for remote in remotes.iter() {
        let discovered = discovered
            .get(&remote.name)
            .map(|discovered| Told::clone(discovered));
        let discovered = discovered.unwrap_or_default();
        let place = groups.iter().position(|group| group.name == remote.group);
        let place = place.unwrap_or_else(|| {
            groups.push(Group::new(&remote.group));
            groups.len() - 1
        });
        let group = &mut groups[place];
        group.versions.retain(|(version, _)| *version != remote.version);
        group
            .versions
            .push((remote.version.clone(), discovered.resources));
        if !discovered.is_current {
            group.stale.push(remote.version.clone());
        }
        let priority = |version: &str| match remotes.find(&remote.group, version) {
            Some(remote) => remote.version_priority,
            None => version_priority(&remote.group, version),
        };
        group.versions.sort_by(|(a, _), (b, _)| {
            let by_priority = priority(b).cmp(&priority(a));
            by_priority.then_with(|| versions::best_first(a, b))
        });
    }
    if remotes.iter().next().is_some() {
        groups.sort_by_cached_key(|group| place(group, remotes));
    }
}

/// By the highest priority among its versions; those of built-in groups are in order already.
fn place(group: &Group, remotes: &Remotes) -> (Reverse<i64>, String) {
    let versions = group
        .versions
        .iter()
        .map(|(version, _)| match remotes.find(&group.name, version) {
            Some(remote) => (remote.group_priority, true),
            None => (group_priority(&group.name), false),
        });
    let (priority, is_remote) = versions.max().unwrap_or_default();
    let name = match is_remote || priority <= super::register::CUSTOM_GROUP_PRIORITY {
        true => group.name.clone(),
        false => String::new(),
    };
    (Reverse(priority), name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_become_resources_with_their_subresources() {
        let remote = Remote {
            group: "m.example".to_owned(),
            version: "v1".to_owned(),
            ..Remote::default()
        };
        let list = json!({"resources": [
            {"name": "as", "singularName": "a", "namespaced": true, "kind": "A", "verbs": ["get"], "shortNames": ["x"]},
            {"name": "as/scale", "namespaced": true, "kind": "Scale", "group": "autoscaling", "version": "v1",
                "verbs": ["get"]},
            {"name": "pods/rate", "namespaced": true, "kind": "Rate", "verbs": ["get"]},
        ]});
        let found = resources(&remote, &list);
        let [a, pods] = &found[..] else {
            panic!("{found:?}");
        };
        assert_eq!((&*a.group, &*a.version, &*a.kind), ("m.example", "v1", "A"));
        assert_eq!(&*a.subresource("scale").unwrap().group, "autoscaling");
        assert_eq!((&*pods.resource, &*pods.kind, pods.verbs.len()), ("pods", "", 0));
        assert_eq!(&*pods.subresource("rate").unwrap().kind, "Rate");
    }

    #[test]
    fn groups_and_versions_stand_by_their_priorities() {
        let remote = |group: &str, version: &str, of_group: i64, of_version: i64| {
            Arc::new(json!({
                "metadata": {"name": format!("{version}.{group}")},
                "spec": {"group": group, "version": version, "service": {"namespace": "ns", "name": "s"},
                    "groupPriorityMinimum": of_group, "versionPriority": of_version},
            }))
        };
        let remotes = Remotes::of(&[
            remote("low.example", "v1", 100, 1),
            remote("high.example", "v1", 17_790, 1),
            remote("high.example", "v2alpha1", 100, 2),
            remote("mine.example", "v2", 1_000, 200),
        ]);
        let mut groups: Vec<Group> = ["apps", "batch", "mine.example", "z.example"]
            .map(|name| {
                let mut group = Group::new(name);
                group.versions.push(("v1".to_owned(), Vec::new()));
                group
            })
            .into();
        let discovered = Told {
            is_current: true,
            ..Told::default()
        };
        let discovered = AllTold::from([("v2.mine.example".to_owned(), Arc::new(discovered))]);
        add(&mut groups, &remotes, &discovered);
        let shown = groups.iter().map(|group| {
            let versions: Vec<&str> = group.versions.iter().map(|(version, _)| &**version).collect();
            format!("{} {}; {}", group.name, versions.join(" "), group.stale.join(" "))
        });
        let shown: Vec<String> = shown.collect();
        assert_eq!(
            shown,
            [
                "apps v1; ",
                "high.example v2alpha1 v1; v1 v2alpha1",
                "batch v1; ",
                "mine.example v2 v1; ",
                "z.example v1; ",
                "low.example v1; v1",
            ]
        );
    }
}
