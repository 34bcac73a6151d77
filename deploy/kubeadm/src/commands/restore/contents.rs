//! What a rehearsed backup holds, read through its API server, which has to decrypt and decode every object.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use jiff::Timestamp;
use kube::Client;
use kube::api::ListParams;
use serde_json::Value;

use crate::commands::adopt::inventory::{self, Objects};
use crate::io::output::{say, table, warn};
use crate::io::text;

const NAME_BYTES_MAX: usize = 320;

#[derive(Default)]
pub(super) struct Contents {
    /// By resource, as kubectl names it.
    counts: BTreeMap<String, usize>,
    custom: BTreeSet<String>,
    /// A backup does not record its time, but kubelets renew their Leases every few seconds.
    heartbeat: Option<Timestamp>,
    /// Why a resource could not be listed.
    failures: BTreeMap<String, String>,
}

impl Contents {
    pub(super) async fn read(client: &Client) -> anyhow::Result<Self> {
        let mut contents = Self::default();
        for path in inventory::stored_collections(client).await? {
            if let Err(error) = contents.read_collection(client, &path).await {
                contents
                    .failures
                    .insert(resource_of(&path), text::describe(&error));
            }
        }
        Ok(contents)
    }

    async fn read_collection(&mut self, client: &Client, path: &str) -> anyhow::Result<()> {
        let (resource, mut objects) = (
            resource_of(path),
            Objects::new(client, path, ListParams::default()),
        );
        while let Some((_, object)) = objects.next().await? {
            self.add(&resource, &object);
        }
        Ok(())
    }

    fn add(&mut self, resource: &str, object: &Value) {
        let metadata = &object["metadata"];
        match resource {
            // These are the same objects as `events`.
            "events.events.k8s.io" => return,
            "customresourcedefinitions.apiextensions.k8s.io" => {
                self.custom.extend(metadata["name"].as_str().map(str::to_owned));
            }
            "leases.coordination.k8s.io" if metadata["namespace"] == "kube-node-lease" => {
                let renewed = object["spec"]["renewTime"].as_str();
                self.heartbeat = self.heartbeat.max(renewed.and_then(|time| time.parse().ok()));
            }
            _ => {}
        }
        *self.counts.entry(resource.to_owned()).or_default() += 1;
    }

    pub(super) fn print(&self, phase: &str) {
        let mut rows = vec![["RESOURCE".to_owned(), "OBJECTS".to_owned()]];
        for (resource, count) in &self.counts {
            rows.push([text::printable(resource, NAME_BYTES_MAX), count.to_string()]);
        }
        print!("{}", table(&rows));
        if let Some(time) = self.heartbeat {
            let time = time.strftime("%Y-%m-%dT%H:%M:%SZ");
            say(
                phase,
                format!("The last heartbeat of a node in this backup is from {time}"),
            );
        }
        for (resource, why) in &self.failures {
            warn(format!("{resource} were not read: {why}"));
        }
    }

    /// A custom resource may need its conversion webhook, which is out of reach, so only built-in ones count.
    pub(super) fn require_readable(&self) -> anyhow::Result<()> {
        let failed = self
            .failures
            .keys()
            .filter(|resource| !self.custom.contains(*resource));
        let failed = Vec::from_iter(failed.map(String::as_str));
        ensure!(
            failed.is_empty(),
            "the API server cannot read {}",
            failed.join(", ")
        );
        Ok(())
    }
}

/// `/apis/apps/v1/deployments` gives `deployments.apps`.
fn resource_of(path: &str) -> String {
    match Vec::from_iter(path.split('/'))[..] {
        [_, "apis", group, _, resource] => format!("{resource}.{group}"),
        [_, "api", _, resource] => resource.to_owned(),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dates_the_backup_by_the_newest_lease_of_a_node() {
        let (mut contents, leases) = (
            Contents::default(),
            resource_of("/apis/coordination.k8s.io/v1/leases"),
        );
        for (namespace, time) in [
            ("kube-node-lease", "2027-01-02T00:00:00.000000Z"),
            ("kube-node-lease", "2027-01-01T00:00:00.000000Z"),
            ("kube-system", "2027-06-01T00:00:00.000000Z"),
        ] {
            let lease = json!({"metadata": {"namespace": namespace}, "spec": {"renewTime": time}});
            contents.add(&leases, &lease);
        }
        assert_eq!(contents.heartbeat.unwrap().to_string(), "2027-01-02T00:00:00Z");
        assert_eq!(contents.counts[&leases], 3);
    }

    #[test]
    fn fails_for_unreadable_secrets_but_not_for_a_custom_resource() {
        let mut contents = Contents::default();
        let definitions = resource_of("/apis/apiextensions.k8s.io/v1/customresourcedefinitions");
        contents.add(
            &definitions,
            &json!({"metadata": {"name": "widgets.example.test"}}),
        );
        contents
            .failures
            .insert(resource_of("/apis/example.test/v2/widgets"), String::new());
        contents.require_readable().unwrap();
        contents
            .failures
            .insert(resource_of("/api/v1/secrets"), String::new());
        let error = contents.require_readable().unwrap_err();
        assert_eq!(error.to_string(), "the API server cannot read secrets");
    }
}
