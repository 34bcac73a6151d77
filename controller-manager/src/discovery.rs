//! Lists the served resources, by aggregated discovery where available.
//!
//! Groups whose server is unavailable are reported separately, so that callers can tell "none" from "unknown".

use std::time::Instant;

use keelson_client::projection::{Projected, Projection};
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PartialObjectMeta};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::requests;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// One resource in the version its group prefers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    /// "v1".
    pub version: String,
    /// "pods".
    pub plural: String,
    /// "Pod".
    pub kind: String,
    /// Whether it lives in namespaces.
    pub namespaced: bool,
    /// "list", "watch", ...
    pub verbs: Vec<String>,
}

/// The identity, owners and finalizers of an object of any kind.
#[derive(Clone, Debug)]
pub struct Identity;

impl Projection for Identity {
    type Object = PartialObjectMeta<DynamicObject>;

    fn skipped(type_name: &str) -> &'static [&'static str] {
        match type_name {
            "ObjectMeta" => &["annotations", "labels", "managedFields"],
            _ => &[],
        }
    }
}

impl Resource {
    /// Whether it supports all these verbs.
    pub fn can(&self, verbs: &[&str]) -> bool {
        verbs.iter().all(|verb| self.verbs.iter().any(|v| v == verb))
    }

    /// Whether a reference to `kind` means this resource. Upstream also accepts a kind in lower case.
    pub fn has_kind(&self, kind: &str) -> bool {
        self.kind == kind || self.kind.to_lowercase() == kind
    }

    /// "apps/v1" or "v1".
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// A client for the metadata of these objects in all namespaces.
    pub fn metadata(&self, client: Client) -> Api<Projected<Identity>> {
        let dynamic = ApiResource {
            group: self.group.clone(),
            version: self.version.clone(),
            api_version: self.api_version(),
            kind: self.kind.clone(),
            plural: self.plural.clone(),
        };
        Api::all_with(client, &dynamic)
    }

    /// Path of the collection, in a namespace or over all.
    pub fn path(&self, namespace: Option<&str>) -> String {
        let root = if self.group.is_empty() { "/api" } else { "/apis" };
        match namespace {
            Some(namespace) if self.namespaced => {
                format!(
                    "{root}/{}/namespaces/{namespace}/{}",
                    self.api_version(),
                    self.plural
                )
            }
            _ => format!("{root}/{}/{}", self.api_version(), self.plural),
        }
    }
}

/// The group of "apps/v1", which is empty for "v1".
pub fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// The result of discovery.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// Each resource once, in the preferred version.
    pub resources: Vec<Resource>,
    /// Group versions whose server does not answer.
    pub failed: Vec<String>,
}

#[derive(Deserialize)]
struct GroupList {
    #[serde(default)]
    kind: String,
    #[serde(default)]
    items: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    #[serde(default)]
    metadata: GroupMeta,
    #[serde(default)]
    versions: Vec<Version>,
}

#[derive(Default, Deserialize)]
struct GroupMeta {
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
struct Version {
    version: String,
    #[serde(default)]
    freshness: String,
    #[serde(default)]
    resources: Vec<Listed>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    resource: String,
    #[serde(default)]
    scope: String,
    #[serde(default)]
    verbs: Vec<String>,
    response_kind: Option<Kind>,
}

#[derive(Deserialize)]
struct Kind {
    #[serde(default)]
    kind: String,
}

/// Looks up single resources. Discovery is read again when it is old or lacks the resource.
#[derive(Default)]
pub struct Cached(Mutex<Option<(Instant, Found)>>);

impl Cached {
    /// The first resource of `group` that `is_wanted` accepts. If the group's server is unavailable, that is an error
    /// and not `None`.
    pub async fn find(
        &self,
        client: &Client,
        group: &str,
        is_wanted: impl Fn(&Resource) -> bool,
    ) -> Result<Option<Resource>, kube::Error> {
        let search = |found: &Found| {
            let mut all = found.resources.iter();
            all.find(|resource| resource.group == group && is_wanted(resource))
                .cloned()
        };
        if let Some((read_at, found)) = &*self.0.lock()
            && read_at.elapsed() < crate::limits::DISCOVERY_PERIOD
            && let Some(resource) = search(found)
        {
            return Ok(Some(resource));
        }
        let found = fetch(client).await?;
        let resource = search(&found);
        let failed = found
            .failed
            .iter()
            .find(|version| group_of(version) == group)
            .cloned();
        *self.0.lock() = Some((Instant::now(), found));
        if let (None, Some(version)) = (&resource, failed) {
            let message = format!("unable to retrieve the complete list of server APIs: {version}");
            let status = kube::core::Status::failure(&message, "ServiceUnavailable").with_code(503);
            return Err(kube::Error::Api(status.boxed()));
        }
        Ok(resource)
    }
}

/// Reads discovery.
pub async fn fetch(client: &Client) -> Result<Found, kube::Error> {
    let mut found = Found::default();
    for root in ["/api", "/apis"] {
        let groups: GroupList = requests::get(client, root, AGGREGATED).await?;
        if groups.items.is_empty() && groups.kind != "APIGroupDiscoveryList" {
            return unaggregated(client).await;
        }
        groups.items.into_iter().for_each(|group| found.add(group));
    }
    Ok(found)
}

impl Found {
    fn add(&mut self, mut group: Group) {
        // A version whose server is down provides only the resources that no other version has.
        group.versions.sort_by_key(|version| version.freshness == "Stale");
        let name = group.metadata.name;
        let mut seen: Vec<String> = Vec::new();
        for version in group.versions {
            if version.freshness == "Stale" {
                self.failed.push(format!("{name}/{}", version.version));
            }
            for listed in version.resources {
                if seen.contains(&listed.resource) {
                    continue;
                }
                seen.push(listed.resource.clone());
                self.resources.push(Resource {
                    group: name.clone(),
                    version: version.version.clone(),
                    plural: listed.resource,
                    kind: listed.response_kind.map(|k| k.kind).unwrap_or_default(),
                    namespaced: listed.scope == "Namespaced",
                    verbs: listed.verbs,
                });
            }
        }
    }
}

/// Group by group, for servers without aggregated discovery.
async fn unaggregated(client: &Client) -> Result<Found, kube::Error> {
    let mut found = Found::default();
    let core = client.list_core_api_versions().await?;
    for version in core.versions {
        let listed = client.list_core_api_resources(&version).await?;
        found.add_listed("", &version, listed.resources);
    }
    for group in client.list_api_groups().await?.groups {
        let preferred = group.preferred_version.iter();
        let mut versions: Vec<_> = preferred.chain(&group.versions).collect();
        versions.dedup_by(|a, b| a.version == b.version);
        for version in versions {
            match client.list_api_group_resources(&version.group_version).await {
                Ok(listed) => found.add_listed(&group.name, &version.version, listed.resources),
                Err(_) => found.failed.push(version.group_version.clone()),
            }
        }
    }
    Ok(found)
}

impl Found {
    fn add_listed(
        &mut self,
        group: &str,
        version: &str,
        listed: Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource>,
    ) {
        for resource in listed {
            let known = |r: &Resource| r.group == group && r.plural == resource.name;
            if resource.name.contains('/') || self.resources.iter().any(known) {
                continue;
            }
            self.resources.push(Resource {
                group: group.to_owned(),
                version: version.to_owned(),
                plural: resource.name,
                kind: resource.kind,
                namespaced: resource.namespaced,
                verbs: resource.verbs,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_version_wins() {
        let text = r#"{"kind":"APIGroupDiscoveryList","items":[{"metadata":{"name":"apps"},"versions":[
            {"version":"v1","freshness":"Current","resources":[
                {"resource":"deployments","scope":"Namespaced","verbs":["list","delete"],"responseKind":{"group":"apps","version":"v1","kind":"Deployment"}}]},
            {"version":"v1beta1","freshness":"Stale","resources":[
                {"resource":"deployments","scope":"Namespaced","verbs":["list"],"responseKind":{"kind":"Deployment"}}]}]}]}"#;
        let groups: GroupList = serde_json::from_str(text).unwrap();
        let mut found = Found::default();
        groups.items.into_iter().for_each(|group| found.add(group));
        assert_eq!(found.resources.len(), 1);
        let deployments = &found.resources[0];
        assert_eq!(
            deployments.path(Some("ns")),
            "/apis/apps/v1/namespaces/ns/deployments"
        );
        assert!(deployments.can(&["list", "delete"]) && !deployments.can(&["watch"]));
        assert_eq!(found.failed, ["apps/v1beta1"]);
    }

    #[test]
    fn current_version_wins_over_a_stale_preferred_one() {
        let resources = serde_json::json!([{"resource": "widgets"}]);
        let version =
            |name, state| serde_json::json!({"version": name, "freshness": state, "resources": resources});
        let versions = [version("v2", "Stale"), version("v1", "Current")];
        let mut found = Found::default();
        found.add(crate::testing::object(
            serde_json::json!({"metadata": {"name": "g"}, "versions": versions}),
        ));
        assert_eq!(found.resources[0].version, "v1");
    }
}
