//! What a worker may write: its add-ons' rights from the manual, and the kubelet's from the cluster's authorizers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::api::{Api, Role, items, text};
use crate::objects::{NAME, namespace_of};

/// The scenario `rights` compares this page with a running cluster.
const MANUAL: &str = include_str!("../../docs/security.md");
const WRITES: [&str; 3] = ["create", "update", "patch"];
/// These answer a question or delete a pod, and store nothing.
const UNSTORED: [&str; 3] = ["reviews", "serviceaccounts/token", "pods/eviction"];

/// A resource that one of the worker's identities may write.
#[derive(Clone, Debug)]
pub struct Right {
    pub role: Role,
    /// With its subresource, as in `pods/status`.
    pub resource: String,
    pub verbs: BTreeSet<String>,
    /// `api/v1` or `apis/GROUP/VERSION`.
    pub api: String,
    pub kind: String,
    pub namespace: Option<String>,
}

impl Right {
    pub fn collection(&self) -> String {
        let namespace = self.namespace.iter().map(|name| format!("/namespaces/{name}"));
        let resource = self.resource.split('/').next().unwrap_or_default();
        format!("/{}{}/{resource}", self.api, String::from_iter(namespace))
    }

    pub fn path(&self, name: &str) -> String {
        let subresource = self.resource.find('/').map_or("", |at| &self.resource[at..]);
        format!("{}/{name}{subresource}", self.collection())
    }

    /// The method that changes an existing object.
    pub fn change_method(&self) -> Option<&'static str> {
        let mut methods = [("update", "PUT"), ("patch", "PATCH")].into_iter();
        methods.find_map(|(verb, method)| self.verbs.contains(verb).then_some(method))
    }
}

pub async fn derive(admin: &Api) -> anyhow::Result<Vec<Right>> {
    let (served, mut rights) = (served(admin).await?, Vec::new());
    for ((role, resource, namespace), verbs) in listed()? {
        let known = served.iter().find(|right| right.resource == resource);
        let known = known
            .with_context(|| format!("the cluster has no resource {resource}"))?
            .clone();
        let namespace = namespace.or(known.namespace.clone());
        rights.push(Right {
            role,
            verbs,
            namespace,
            ..known
        });
    }
    for mut right in served {
        for verb in std::mem::take(&mut right.verbs) {
            if kubelet_may(admin, &right, &verb).await? {
                right.verbs.insert(verb);
            }
        }
        rights.extend((!right.verbs.is_empty()).then_some(right));
    }
    Ok(rights)
}

type Listed = BTreeMap<(Role, String, Option<String>), BTreeSet<String>>;

/// The write verbs of each add-on on workers, by resource and namespace.
fn listed() -> anyhow::Result<Listed> {
    let (_, table) = MANUAL
        .split_once("```text rights\n")
        .context("the manual has no table of rights")?;
    let (mut role, mut listed) = (None, Listed::new());
    for line in table.lines().take_while(|line| *line != "```") {
        let Some((head, resources)) = line.strip_prefix("  ").and_then(|rule| rule.split_once(": ")) else {
            role = line.strip_suffix(" on workers").map(|name| Role(name.to_owned()));
            continue;
        };
        let (verbs, namespace) = head
            .split_once(" in ")
            .map_or((head, None), |(verbs, at)| (verbs, Some(at)));
        for verb in WRITES
            .into_iter()
            .filter(|write| verbs.split(' ').any(|verb| verb == *write || verb == "*"))
        {
            for (role, resource) in role
                .iter()
                .flat_map(|role| resources.split(' ').map(move |one| (role, one)))
            {
                let key = (role.clone(), resource.to_owned(), namespace.map(str::to_owned));
                listed.entry(key).or_default().insert(verb.to_owned());
            }
        }
    }
    ensure!(
        !listed.is_empty(),
        "the manual lists no write of a worker's add-on"
    );
    Ok(listed)
}

/// Every stored resource with all its write verbs, the core group first.
async fn served(admin: &Api) -> anyhow::Result<Vec<Right>> {
    let mut served = Vec::new();
    let lists = [admin.get("/api").await?, admin.get("/apis").await?];
    for group in lists.iter().flat_map(|list| items(&list["items"])) {
        let version = &group["versions"][0];
        let api = match text(&group["metadata"]["name"]) {
            "" => "api/v1".to_owned(),
            name => format!("apis/{name}/{}", text(&version["version"])),
        };
        for resource in items(&version["resources"]) {
            let name = text(&resource["resource"]);
            let parts = items(&resource["subresources"])
                .map(|part| (format!("{name}/{}", text(&part["subresource"])), part));
            served.extend(
                [(name.to_owned(), resource)]
                    .into_iter()
                    .chain(parts)
                    .map(|(path, part)| Right {
                        role: Role::kubelet(),
                        verbs: items(&part["verbs"])
                            .map(text)
                            .filter(|verb| WRITES.contains(verb))
                            .map(str::to_owned)
                            .collect(),
                        resource: path,
                        api: api.clone(),
                        kind: text(&resource["responseKind"]["kind"]).to_owned(),
                        namespace: (resource["scope"] == "Namespaced").then(|| namespace_of(name).to_owned()),
                    }),
            );
        }
    }
    served.retain(|right| !UNSTORED.iter().any(|end| right.resource.ends_with(end)));
    Ok(served)
}

async fn kubelet_may(admin: &Api, right: &Right, verb: &str) -> anyhow::Result<bool> {
    let (user, group) = Role::kubelet().user_and_group(NAME);
    let (resource, subresource) = right.resource.split_once('/').unwrap_or((&right.resource, ""));
    let attributes = json!({
        "group": right.api.strip_prefix("apis/").and_then(|rest| rest.split('/').next()),
        "resource": resource, "subresource": subresource, "verb": verb, "namespace": right.namespace, "name": NAME,
    });
    let spec =
        json!({"user": user, "groups": [group, "system:authenticated"], "resourceAttributes": attributes});
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    Ok(admin.send("POST", path, &json!({"spec": spec})).await?["status"]["allowed"] == true)
}
