//! The keys that all control nodes share, and their transfer through the `kubeadm-certs` Secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use kube::Client;
use serde_json::json;

use crate::io::files;
use crate::model::sealing::Key;
use crate::model::settings::Settings;
use crate::model::token::{Terms, Token};
use crate::operations::{api, tokens};
use crate::render::rbac;

const SECRET: &str = "kubeadm-certs";
/// Shared files that a cluster need not have.
const OPTIONAL: &[&str] = &[
    crate::model::encryption::FILE,
    crate::model::backup_target::FILE,
    crate::model::rotation::FILE,
];

/// File contents by their key in the Secret.
pub type SharedKeys = BTreeMap<String, String>;

/// Each shared file's key in the Secret, and its path on this node.
pub fn paths(settings: &Settings) -> Vec<(String, PathBuf)> {
    let mut names = vec![
        "ca.crt",
        "ca.key",
        "front-proxy-ca.crt",
        "front-proxy-ca.key",
        "sa.pub",
        "sa.key",
    ];
    names.extend(OPTIONAL);
    let mut paths = Vec::new();
    match &settings.cluster.config.etcd.external {
        None => names.extend(["etcd/ca.crt", "etcd/ca.key"]),
        Some(etcd) => {
            let external = [
                ("-ca.crt", &etcd.ca_file),
                (".crt", &etcd.cert_file),
                (".key", &etcd.key_file),
            ];
            paths.extend(external.map(|(suffix, path)| (format!("external-etcd{suffix}"), path.clone())));
            paths.retain(|(_, path)| path.is_absolute());
        }
    }
    paths.extend(
        names
            .iter()
            .map(|name| (name.replace('/', "-"), settings.layout.pki_file(name))),
    );
    paths
}

/// Reads the shared files that exist; an external CA has no key here.
pub fn read(settings: &Settings) -> anyhow::Result<SharedKeys> {
    let present = paths(settings).into_iter().filter(|(_, path)| path.exists());
    present
        .map(|(name, path)| Ok((name, files::read(&path)?)))
        .collect()
}

/// Installs the shared files.
pub fn write(settings: &Settings, keys: &SharedKeys) -> anyhow::Result<()> {
    for (name, path) in paths(settings) {
        match keys.get(&name) {
            Some(text) if name.ends_with(".crt") || name.ends_with(".pub") => {
                files::write_public(&path, text)?
            }
            Some(text) => files::write_secret(&path, text)?,
            None => {}
        }
    }
    Ok(())
}

/// Checks files that the operator copied by hand.
pub fn require_present(settings: &Settings) -> anyhow::Result<()> {
    for (name, path) in paths(settings) {
        ensure!(
            path.exists() || name.ends_with("ca.key") || OPTIONAL.contains(&name.as_str()),
            "{} is missing: copy it from a control node, or pass --certificate-key",
            path.display()
        );
    }
    Ok(())
}

/// Stores the encrypted files. A token that expires in two hours owns the Secret.
pub async fn upload(client: &Client, settings: &Settings, key: &Key) -> anyhow::Result<()> {
    let owner = Token::generate();
    let terms = Terms {
        ttl: Some(jiff::SignedDuration::from_hours(2)),
        usages: Vec::new(),
        groups: Vec::new(),
        description: "Proxy for managing TTL for the kubeadm-certs secret".to_owned(),
    };
    tokens::create(client, &owner, &terms).await?;
    let owner = api::secrets(client).get(&owner.secret_name()).await?.metadata;
    let mut data = BTreeMap::new();
    for (name, text) in read(settings)? {
        data.insert(name, ByteString(key.seal(&text)?));
    }
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "data": data,
        "metadata": {
            "name": SECRET, "namespace": "kube-system",
            "ownerReferences": [{"apiVersion": "v1", "kind": "Secret", "name": owner.name, "uid": owner.uid}],
        },
    });
    api::ensure(client, &secret).await?;
    api::maintain(client, &rbac::uploaded_keys_rules(SECRET)).await
}

/// Fetches and decrypts the files without writing them.
pub async fn download(client: &Client, key: &Key) -> anyhow::Result<SharedKeys> {
    let secret = api::secrets(client).get(SECRET).await.context(
        "cannot read the kubeadm-certs Secret, which expires after two hours: \
         run 'kubeadm init phase upload-certs --upload-certs' on a control node",
    )?;
    let open = |(name, sealed): (String, ByteString)| {
        Ok((
            name,
            key.open(&sealed.0)
                .context("the certificate key does not decrypt the kubeadm-certs Secret")?,
        ))
    };
    secret.data.unwrap_or_default().into_iter().map(open).collect()
}

/// Deletes the uploaded files, so that no node joins with outdated keys.
pub(crate) async fn withdraw(client: &Client) -> anyhow::Result<()> {
    let deleted = api::secrets(client).delete(SECRET, &Default::default()).await;
    api::is_found(deleted)
        .map(drop)
        .context("delete the kubeadm-certs Secret")
}
