//! Applies and deletes the objects of the manifests directory, and stores the record of them.
//!
//! The record is in the cluster, so that it is backed up, restored and reset with the objects that it describes. Its
//! checksum stays on the node, in no backup. A record that is forged, restored, or newer than the node's disk does not
//! match that, and permits no pruning.

pub(crate) mod host;
pub(crate) mod rejection;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, Preconditions};
use kube::core::{ApiResource, GroupVersionKind};
use kube::discovery::{Scope, pinned_kind};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use sha2::{Digest, Sha256};

use self::host::ManifestHost;
use crate::model::layout::Layout;
use crate::model::manifests::{Applied, Key, Object, Record};
use crate::operations::api;

const FIELD_MANAGER: &str = "keelson-manifests";
const RECORD_KEY: &str = "record.json.zst";
const RECORD_BYTES_MAX: usize = 64 << 20;
/// How long the API server may take to serve the kind of a new CustomResourceDefinition.
const DEFINITION_LIMIT: Duration = Duration::from_secs(30);
const REQUEST_LIMIT: Duration = Duration::from_secs(90);

fn record_name(node: &str) -> String {
    format!("keelson-manifests-{node}")
}

pub(crate) async fn load_record(
    host: &impl ManifestHost,
    node: &str,
    layout: &Layout,
) -> anyhow::Result<Record> {
    let name = record_name(node);
    let found = host
        .fetch_secret(&name)
        .await
        .context("read the record of applied manifests")?;
    let own = host.read_file(&layout.manifests_checksum()).unwrap_or_default();
    open_record(found.unwrap_or_default(), &own).with_context(|| {
        format!("the Secret kube-system/{name} is damaged: delete it to apply every file again")
    })
}

fn open_record(secret: Secret, own_checksum: &str) -> anyhow::Result<Record> {
    let Some(ByteString(bytes)) = secret.data.unwrap_or_default().remove(RECORD_KEY) else {
        return Ok(Record::default());
    };
    let text = std::io::Read::take(zstd::Decoder::new(&*bytes)?, RECORD_BYTES_MAX as u64);
    let mut record: Record = serde_json::from_reader(std::io::BufReader::new(text))?;
    if checksum(&bytes) != own_checksum {
        record.distrust();
    }
    Ok(record)
}

fn checksum(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// A Secret, because it has the hashes of files that may hold passwords.
pub(crate) async fn save_record(
    host: &mut impl ManifestHost,
    node: &str,
    layout: &Layout,
    record: &Record,
) -> anyhow::Result<()> {
    let bytes = ByteString(zstd::bulk::compress(&serde_json::to_vec(record)?, 1)?);
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": record_name(node), "namespace": "kube-system"},
        "data": {RECORD_KEY: bytes},
    });
    host.ensure_secret(&secret).await?;
    host.write_secret_file(&layout.manifests_checksum(), &checksum(&bytes.0))
}

/// Writes objects of any kind. It remembers discovery, so each pass over the directory uses a new one.
pub(crate) struct Writer<'a> {
    client: &'a Client,
    /// By API version and kind; `None` if it is not served.
    kinds: BTreeMap<(String, String), Option<(ApiResource, Scope)>>,
    /// The kinds whose definitions this writer has applied.
    defined: Vec<String>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self {
            client,
            kinds: BTreeMap::new(),
            defined: Vec::new(),
        }
    }

    async fn discover(&self, key: &Key) -> anyhow::Result<Option<(ApiResource, Scope)>> {
        let (group, version) = key.group_version();
        match pinned_kind(self.client, &GroupVersionKind::gvk(group, version, &key.kind)).await {
            Ok((resource, capabilities)) => Ok(Some((resource, capabilities.scope))),
            Err(kube::Error::Discovery(_)) => Ok(None),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(error).with_context(|| format!("discover {}", key.api_version)),
        }
    }

    /// The API of an object, and its key with the namespace that applies; `None` if its kind is not served.
    async fn locate(&mut self, key: &Key) -> anyhow::Result<Option<(Api<DynamicObject>, Key)>> {
        let id = (key.api_version.clone(), key.kind.clone());
        if !self.kinds.contains_key(&id) {
            let found = match self.defined.contains(&key.kind) {
                true => api::retry(DEFINITION_LIMIT, async || {
                    self.discover(key).await?.context("not served")
                })
                .await
                .ok(),
                false => self.discover(key).await?,
            };
            self.kinds.insert(id.clone(), found);
        }
        let (client, mut key) = (self.client.clone(), key.clone());
        Ok(self.kinds[&id].as_ref().map(|(resource, scope)| {
            if *scope == Scope::Cluster {
                key.namespace.clear();
                return (Api::all_with(client, resource), key);
            }
            if key.namespace.is_empty() {
                "default".clone_into(&mut key.namespace);
            }
            (Api::namespaced_with(client, &key.namespace, resource), key)
        }))
    }

    /// Server-side apply. The file wins over other owners of its fields, and an unknown field is an error.
    pub(crate) async fn apply(&mut self, object: &Object) -> anyhow::Result<Applied> {
        let Key {
            api_version, kind, ..
        } = &object.key;
        let (api, key) = self.locate(&object.key).await?.ok_or_else(|| {
            anyhow!(
                "the cluster has no kind {kind} in {api_version}: check the spelling, or add its \
                 CustomResourceDefinition"
            )
        })?;
        let (params, patch) = (
            PatchParams::apply(FIELD_MANAGER).force().validation_strict(),
            Patch::Apply(&object.body),
        );
        let stored = tokio::time::timeout(REQUEST_LIMIT, api.patch(&key.name, &params, &patch))
            .await
            .context("no response")??;
        ensure!(
            stored.metadata.deletion_timestamp.is_none(),
            "it is being deleted, and will be created again afterwards"
        );
        if key.is_definition() {
            self.defined
                .extend(object.body["spec"]["names"]["kind"].as_str().map(str::to_owned));
        }
        let uid = stored.uid().context("the API server has given it no UID")?;
        Ok(Applied {
            key,
            uid,
            seen_in: None,
        })
    }

    /// Deletes an object, unless it is gone or another one has taken its name. Returns whether it did.
    pub(crate) async fn delete(&mut self, object: &Applied) -> anyhow::Result<bool> {
        let Some((api, key)) = self.locate(&object.key).await? else {
            return Ok(false);
        };
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: Some(object.uid.clone()),
            resource_version: None,
        });
        let deleted = tokio::time::timeout(REQUEST_LIMIT, api.delete(&key.name, &params)).await;
        Ok(api::unless_superseded(deleted.context("no response")?)?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many objects are pruned once all files are gone from the directory `here`.
    fn pruned(mut record: Record) -> usize {
        record.settle(&Default::default(), &["here"].into());
        record.removed.len()
    }

    #[test]
    fn opens_the_records_of_later_releases() {
        for release in crate::testing::releases_since("0.4.0") {
            let text = std::fs::read(crate::testing::recorded(release, "manifests-record.json")).unwrap();
            let record = open_record(serde_json::from_slice(&text).unwrap(), "").unwrap();
            assert!(record.files.contains_key("shop.prune.yaml"), "{release}");
            assert_eq!(pruned(record), 0);
        }
    }

    #[test]
    fn record_of_0_3_prunes_only_after_its_file_was_seen_and_with_its_checksum() {
        let mut secret: Secret =
            serde_json::from_str(include_str!("../../released/0.3.0/manifests-record.json")).unwrap();
        let mut record = open_record(secret.clone(), "").unwrap();
        assert_eq!(pruned(record.clone()), 0);

        let file = crate::model::manifests::parse::objects(
            b"{apiVersion: v1, kind: Namespace, metadata: {name: shop}}",
        );
        record
            .files
            .get_mut("shop.prune.yaml")
            .unwrap()
            .confirm(Some("here"), &file.unwrap());
        let bytes = zstd::bulk::compress(&serde_json::to_vec(&record).unwrap(), 1).unwrap();
        let own = checksum(&bytes);
        secret.data = Some([(RECORD_KEY.to_owned(), ByteString(bytes))].into());
        assert_eq!(
            [own.as_str(), "another"].map(|sum| pruned(open_record(secret.clone(), sum).unwrap())),
            [1, 0]
        );
    }
}
