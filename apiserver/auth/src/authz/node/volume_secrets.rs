//! Finds the PersistentVolumes that refer to a Secret without reading every volume on every request.
//!
//! The index only suggests candidates, and each is checked against the current object. It is updated when it
//! yields nothing and the volumes have changed.

use std::collections::{BTreeSet, HashMap};

use keelson_machinery::reader::IndexFeed;
use keelson_machinery::{ObjectReader, meta};
use parking_lot::RwLock;
use serde_json::Value;

use super::path::{VOLUMES, claimed_on, contains, references};
use crate::pod_references::Referenced;

/// The references that a kubelet needs; the controller's CSI secrets are not among them.
const REFERENCES: [(&str, &str); 10] = [
    ("cephfs", "secretRef"),
    ("cinder", "secretRef"),
    ("flexVolume", "secretRef"),
    ("rbd", "secretRef"),
    ("scaleIO", "secretRef"),
    ("iscsi", "secretRef"),
    ("storageos", "secretRef"),
    ("csi", "nodePublishSecretRef"),
    ("csi", "nodeStageSecretRef"),
    ("csi", "nodeExpandSecretRef"),
];

/// Claim and volume names, by the claim's namespace.
type Claims = HashMap<String, BTreeSet<(String, String)>>;

#[derive(Default)]
struct Index {
    feed: IndexFeed,
    by_secret: HashMap<(String, String), Claims>,
}

#[derive(Default)]
pub struct VolumeSecrets(RwLock<Index>);

impl VolumeSecrets {
    /// Whether a pod on the node uses a volume that refers to the Secret.
    pub fn is_used_on(&self, reader: &dyn ObjectReader, node: &str, namespace: &str, name: &str) -> bool {
        let index = self.0.read();
        if index.finds(reader, node, (namespace, name)) {
            return true;
        }
        if index.feed.is_current(reader, &VOLUMES) {
            return false;
        }
        drop(index);
        self.0.write().update(reader);
        self.0.read().finds(reader, node, (namespace, name))
    }
}

impl Index {
    fn update(&mut self, reader: &dyn ObjectReader) {
        let update = self.feed.advance(reader, &VOLUMES);
        if update.rebuild {
            self.by_secret.clear();
        }
        for volume in update.objects {
            let claim = |field: &str| {
                volume["spec"]["claimRef"][field]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned()
            };
            for (namespace, name) in secrets(&volume) {
                let claims = self
                    .by_secret
                    .entry((namespace.to_owned(), name.to_owned()))
                    .or_default();
                claims
                    .entry(claim("namespace"))
                    .or_default()
                    .insert((claim("name"), meta::name(&volume).to_owned()));
            }
        }
    }

    fn finds(&self, reader: &dyn ObjectReader, node: &str, secret: (&str, &str)) -> bool {
        let is_current = |name: &str| {
            let volume = reader.get(&VOLUMES, None, name);
            volume.is_some_and(|volume| {
                secrets(&volume).any(|one| one == secret) && claimed_on(reader, node, &volume)
            })
        };
        let candidates = self.by_secret.get(&(secret.0.to_owned(), secret.1.to_owned()));
        candidates.into_iter().flatten().any(|(namespace, claims)| {
            reader.has_indexed_pod_on_node(namespace, node, "", references, &|all| {
                claims.iter().any(|(claim, volume)| {
                    contains(all, Referenced::PersistentVolumeClaim, claim) && is_current(volume)
                })
            })
        })
    }
}

/// Namespace and name of each Secret. The namespace defaults to the claim's.
fn secrets(volume: &Value) -> impl Iterator<Item = (&str, &str)> {
    let spec = &volume["spec"];
    let references = REFERENCES.into_iter().map(|(source, field)| &spec[source][field]);
    let azure = (
        &spec["azureFile"]["secretNamespace"],
        &spec["azureFile"]["secretName"],
    );
    references
        .map(|reference| (&reference["namespace"], &reference["name"]))
        .chain([azure])
        .filter_map(|(namespace, name)| {
            let namespace = namespace.as_str().filter(|own| !own.is_empty());
            namespace
                .or(spec["claimRef"]["namespace"].as_str())
                .zip(name.as_str())
        })
}
