//! Reads an object's metadata live, and makes the writes that rest on that reading.

use std::collections::HashSet;
use std::time::Duration;

use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Client;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::graph::Place;
use crate::requests;

/// Upstream's API server answers a list with a limit even while its cache of the resource cannot start.
const PAGE_SIZE: usize = 500;
/// Bounds how long a resource whose webhook hangs occupies a worker.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// An object's metadata from a live read.
#[derive(Debug, Default, Deserialize)]
struct Live {
    #[serde(default)]
    metadata: LiveMeta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct LiveMeta {
    pub name: String,
    pub uid: String,
    resource_version: String,
    pub deletion_timestamp: Option<String>,
    pub finalizers: Vec<String>,
    pub owner_references: Vec<LiveOwner>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct LiveOwner {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    controller: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    block_owner_deletion: Option<bool>,
}

impl LiveOwner {
    /// Where the reference points when `dependent` holds it.
    pub(super) fn place(&self, dependent: &Place) -> Place {
        Place {
            api_version: self.api_version.as_str().into(),
            kind: self.kind.as_str().into(),
            namespace: dependent.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

pub(super) async fn get(client: &Client, path: &str) -> kube::Result<LiveMeta> {
    let live: Live = requests::get(client, path, requests::METADATA).await?;
    Ok(live.metadata)
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    metadata: ListMeta,
    items: Option<Vec<Live>>,
}

/// The objects of a collection that name `owner`; `None` if it cannot be listed.
pub(super) async fn dependents(client: &Client, collection: &str, owner: &str) -> Option<Vec<LiveMeta>> {
    let (mut found, mut token) = (Vec::new(), String::new());
    loop {
        let path = format!("{collection}?limit={PAGE_SIZE}&continue={token}");
        let request = requests::get(client, &path, requests::METADATA_LIST);
        let page: Page = tokio::time::timeout(PAGE_TIMEOUT, request).await.ok()?.ok()?;
        let objects = page.items.into_iter().flatten().map(|object| object.metadata);
        found.extend(objects.filter(|object| object.owner_references.iter().any(|one| one.uid == owner)));
        token =
            form_urlencoded::byte_serialize(page.metadata.continue_.unwrap_or_default().as_bytes()).collect();
        if token.is_empty() {
            return Some(found);
        }
    }
}

impl LiveMeta {
    pub(super) async fn remove_owners(
        &self,
        client: &Client,
        path: &str,
        uids: &[String],
    ) -> kube::Result<()> {
        let uids: HashSet<&String> = uids.iter().collect();
        let kept = Vec::from_iter(
            self.owner_references
                .iter()
                .filter(|owner| !uids.contains(&owner.uid)),
        );
        if kept.len() == self.owner_references.len() {
            return Ok(());
        }
        self.patch(client, path, json!({ "ownerReferences": kept })).await
    }

    pub(super) async fn unblock(&self, client: &Client, path: &str) -> kube::Result<()> {
        let mut owners = self.owner_references.clone();
        owners
            .iter_mut()
            .for_each(|owner| owner.block_owner_deletion = Some(false));
        self.patch(client, path, json!({ "ownerReferences": owners }))
            .await
    }

    pub(super) async fn drop_finalizer(
        &self,
        client: &Client,
        path: &str,
        finalizer: &str,
    ) -> kube::Result<()> {
        let kept = Vec::from_iter(self.finalizers.iter().filter(|own| *own != finalizer));
        if kept.len() == self.finalizers.len() {
            return Ok(());
        }
        self.patch(client, path, json!({ "finalizers": kept })).await
    }

    /// A merge patch of metadata that fails if the object has changed since it was read.
    async fn patch(&self, client: &Client, path: &str, mut metadata: Value) -> kube::Result<()> {
        metadata["uid"] = json!(self.uid);
        metadata["resourceVersion"] = json!(self.resource_version);
        send(client, Method::PATCH, path, &json!({ "metadata": metadata })).await
    }

    /// Deletes the object unless its owners have changed since it was read.
    pub(super) async fn delete(&self, client: &Client, path: &str, policy: &str) -> kube::Result<()> {
        let mut options = json!({
            "kind": "DeleteOptions",
            "apiVersion": "v1",
            "propagationPolicy": policy,
            "preconditions": { "uid": self.uid, "resourceVersion": self.resource_version },
        });
        let outcome = send(client, Method::DELETE, path, &options).await;
        // An object that changes all the time would never pass the precondition on its version.
        if outcome.as_ref().err().and_then(requests::code) == Some(409)
            && get(client, path)
                .await
                .is_ok_and(|now| now.owner_references == self.owner_references)
        {
            options["preconditions"] = json!({ "uid": self.uid });
            return send(client, Method::DELETE, path, &options).await;
        }
        outcome
    }
}

/// An object that is gone needs no write.
async fn send(client: &Client, method: Method, path: &str, body: &Value) -> kube::Result<()> {
    match requests::send(client, method, path, body).await {
        Err(error) if requests::code(&error) == Some(404) => Ok(()),
        outcome => outcome,
    }
}
