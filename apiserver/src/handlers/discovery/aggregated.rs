//! Aggregated discovery (KEP-3352): everything in one document, `apidiscovery.k8s.io/v2`.

use keelson_machinery::Value;
use keelson_schema::resources::ResourceInfo;
use serde_json::json;

use super::{Group, kind_group};
use crate::handlers::aggregator::AllTold;

/// The document of the core group, or of all others.
pub fn document(groups: &[Group], discovered: &AllTold, core: bool) -> Value {
    let items: Vec<Value> = groups
        .iter()
        .filter(|group| group.name.is_empty() == core)
        .map(|group| item(group, discovered))
        .collect();
    json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items,
    })
}

fn item(group: &Group, discovered: &AllTold) -> Value {
    let versions: Vec<Value> = group
        .versions
        .iter()
        .map(|(version, resources)| {
            let told = discovered.get(&format!("{version}.{}", group.name));
            let unscoped = told.map(|told| told.unscoped.as_slice()).unwrap_or_default();
            let freshness = match group.stale.contains(version) {
                true => "Stale",
                false => "Current",
            };
            let mut entry = json!({"version": version, "freshness": freshness});
            if !resources.is_empty() {
                entry["resources"] = resources.iter().map(|info| resource(info, unscoped)).collect();
            }
            entry
        })
        .collect();
    let metadata = match group.name.as_str() {
        "" => json!({"creationTimestamp": null}),
        name => json!({"name": name, "creationTimestamp": null}),
    };
    json!({"metadata": metadata, "versions": versions})
}

fn resource(info: &ResourceInfo, unscoped: &[String]) -> Value {
    let mut value = json!({
        "resource": info.resource,
        "responseKind": {"group": info.group, "version": info.version, "kind": info.kind},
        "scope": if info.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": info.singular,
        "verbs": info.verbs,
    });
    if unscoped.iter().any(|name| name.as_str() == &*info.resource) {
        value["scope"] = "".into();
    }
    if !info.short_names.is_empty() {
        value["shortNames"] = json!(info.short_names);
    }
    if !info.categories.is_empty() {
        value["categories"] = json!(info.categories);
    }
    if !info.subresources.is_empty() {
        let subresources: Vec<Value> = info
            .subresources
            .iter()
            .map(|one| {
                json!({
                    "subresource": one.name,
                    "responseKind": {"group": kind_group(info, one), "version": one.version, "kind": one.kind},
                    "verbs": one.verbs,
                })
            })
            .collect();
        value["subresources"] = subresources.into();
    }
    value
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::handlers::aggregator::Told;

    #[test]
    fn adds_nothing_that_a_server_left_out() {
        let jobs = keelson_schema::resources::find("batch", "v1", "jobs").unwrap();
        let mut group = Group::new("a.example");
        group.versions.push(("v1".to_owned(), vec![jobs.clone()]));
        group.versions.push(("v2".to_owned(), Vec::new()));
        let told = Told {
            unscoped: vec!["jobs".to_owned()],
            ..Told::default()
        };
        let entry = item(
            &group,
            &AllTold::from([("v1.a.example".to_owned(), Arc::new(told))]),
        );
        assert_eq!(entry["versions"][0]["resources"][0]["scope"], "");
        assert_eq!(entry["versions"][1].get("resources"), None);
    }
}
