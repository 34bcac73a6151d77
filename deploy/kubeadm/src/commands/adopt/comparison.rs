//! Compares upstream's answer for every stored object with that of Keelson's API server, which runs on a copy.

use std::collections::BTreeSet;

use anyhow::Context;
use keelson_client::path_segment;
use kube::Client;
use kube::api::ListParams;
use serde_json::Value;

use super::PHASE;
use super::findings::Findings;
use super::inventory::{self, Objects};
use crate::commands::replica::Replica;
use crate::io::output::say;
use crate::model::settings::Settings;

const CHECK: &str = "StoredObjects";
const REWRITE: &str = "have upstream store it again, with 'kubectl get -o json' and 'kubectl replace'";
const GAINED_FIELDS_MAX: usize = 20;
/// Their objects expire, or the server deletes those of them that another server has made.
const TRANSIENT: [&str; 5] = [
    "apiservices",
    "events",
    "flowschemas",
    "leases",
    "prioritylevelconfigurations",
];

pub(super) async fn check(upstream: &Client, settings: &Settings, findings: &mut Findings) {
    say(PHASE, "Reading every object through both API servers");
    if let Err(error) = Box::pin(compare_all(upstream, settings, findings)).await {
        findings.block(CHECK, format!("{error:#}"));
    }
}

async fn compare_all(upstream: &Client, settings: &Settings, findings: &mut Findings) -> anyhow::Result<()> {
    let collections = inventory::stored_collections(upstream).await?;
    let copied = revision(
        &get(upstream, "/api/v1/namespaces?limit=1")
            .await?
            .unwrap_or_default(),
    );
    let (_replica, own) = Replica::start(settings)
        .await
        .context("start Keelson's API server on a copy of the data")?;
    let (mut compared, mut gained) = (0, BTreeSet::new());
    for collection in &collections {
        let (prefix, resource) = collection.rsplit_once('/').context("not a collection")?;
        let mut objects = Objects::new(upstream, collection, ListParams::default());
        while let Some((name, theirs)) = &objects.next().await? {
            // A later version is not in the copy. Upstream has just written it, in its current form.
            if revision(theirs) <= copied {
                match get(&own, &path_of(prefix, resource, theirs)).await {
                    Ok(Some(ours)) if revision(&ours) == revision(theirs) => {
                        let found = Differences::between(theirs, &ours);
                        let fields = found.gained.iter().map(|path| format!("{resource} gain {path}"));
                        gained.extend(fields.take(GAINED_FIELDS_MAX.saturating_sub(gained.len())));
                        if !found.changed.is_empty() {
                            let paths = Vec::from_iter(found.changed).join(", ");
                            findings.block(CHECK, format!("{name} would differ in {paths}: {REWRITE}"));
                        }
                        compared += 1;
                    }
                    // One of the server's own objects, which it has updated.
                    Ok(Some(_)) => {}
                    Ok(None) if TRANSIENT.contains(&resource) => {}
                    Ok(None) => findings.block(CHECK, format!("{name} would be missing")),
                    Err(error) => findings.block(CHECK, format!("{name} would be unreadable: {error:#}")),
                }
            }
        }
    }
    say(PHASE, format!("Compared {compared} objects"));
    gained.iter().for_each(|text| findings.change(text));
    Ok(())
}

async fn get(client: &Client, path: &str) -> anyhow::Result<Option<Value>> {
    match client.request(http::Request::get(path).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        outcome => Ok(Some(outcome?)),
    }
}

fn revision(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn path_of(prefix: &str, resource: &str, object: &Value) -> String {
    let name = path_segment(object["metadata"]["name"].as_str().unwrap_or_default());
    match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{prefix}/namespaces/{namespace}/{resource}/{name}"),
        None => format!("{prefix}/{resource}/{name}"),
    }
}

/// Paths only, because values may be secret.
#[derive(Default)]
struct Differences {
    /// Keelson's answer lacks these, or has other values.
    changed: BTreeSet<String>,
    /// Only Keelson's answer has these, as with the defaults of a newer version.
    gained: BTreeSet<String>,
}

impl Differences {
    fn between(theirs: &Value, ours: &Value) -> Self {
        let mut found = Self::default();
        found.visit("", theirs, ours);
        // The items of a list omit them.
        found
            .gained
            .retain(|path| path != ".apiVersion" && path != ".kind");
        found
    }

    fn visit(&mut self, path: &str, theirs: &Value, ours: &Value) {
        match (theirs, ours) {
            _ if theirs == ours => {}
            (Value::Object(a), Value::Object(b)) => {
                for key in BTreeSet::from_iter(a.keys().chain(b.keys())) {
                    self.visit(&format!("{path}.{key}"), &theirs[key], &ours[key]);
                }
            }
            (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
                a.iter()
                    .zip(b)
                    .for_each(|(a, b)| self.visit(&format!("{path}[]"), a, b));
            }
            (Value::Null, _) => _ = self.gained.insert(path.to_owned()),
            _ => _ = self.changed.insert(path.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tells_lost_and_changed_fields_from_new_defaults() {
        let theirs =
            json!({"rules": [{"backend": {"service": "a"}}], "list": [1], "value": 1, "unset": null});
        let ours = json!({"kind": "A", "rules": [{"backend": {}}], "list": [1, 2], "value": 2, "new": 1});
        let found = Differences::between(&theirs, &ours);
        assert_eq!(
            Vec::from_iter(found.changed),
            [".list", ".rules[].backend.service", ".value"]
        );
        assert_eq!(Vec::from_iter(found.gained), [".new"]);
    }
}
