//! Encryption of Secrets at rest: the API servers' key file, and key rotation across control nodes.
//!
//! The current file is published in a ConfigMap, sealed with a key derived from `sa.key`, which is never in the store.
//! Each control node's agent copies it to disk. A rotation publishes three versions and, after each, waits until
//! every API server reports that version's hash, so no server ever writes what another cannot read.
//!
//! Each version carries a growing generation in a comment, and a node refuses to go back to an earlier one. Files of
//! Keelson 0.2, which copies the comment but does not write it, have generation 0.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, ListParams, PostParams};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::host::{sealed, services};
use crate::io::output::say;
use crate::io::{files, yaml};
use crate::model::encryption::{FILE, is_managed};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::cluster::{self, config_maps};

pub const CONFIG_MAP: &str = "keelson-encryption";

const GENERATION: &str = "# Generation ";
const PAGE: u32 = 100;
const CONCURRENT_WRITES: usize = 8;

/// Creates the file if it is missing: with a key, or with the identity provider alone.
pub fn ensure_file(settings: &Settings, encrypt: bool) -> anyhow::Result<()> {
    let path = settings.layout.pki_file(FILE);
    if path.exists() || !is_managed(&settings.cluster) {
        return Ok(());
    }
    let providers: Vec<Value> = encrypt
        .then(new_provider)
        .into_iter()
        .chain([identity()])
        .collect();
    files::write_secret(&path, &render(&providers, 0))
}

fn identity() -> Value {
    json!({"identity": {}})
}

fn new_provider() -> Value {
    let (name, secret) = (
        format!("key-{:016x}", rand::random::<u64>()),
        rand::random::<[u8; 32]>(),
    );
    json!({"secretbox": {"keys": [{"name": name, "secret": STANDARD.encode(secret)}]}})
}

fn render(providers: &[Value], generation: i64) -> String {
    let mut body = yaml::render(&json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": providers}],
    }));
    if generation > 0 {
        body.insert_str(0, &format!("{GENERATION}{generation}\n"));
    }
    format!("{}\n{body}", header(&body))
}

fn generation(text: &str) -> i64 {
    text.lines()
        .find_map(|line| line.strip_prefix(GENERATION)?.parse().ok())
        .unwrap_or(0)
}

/// Whether a published file may replace the installed one. `in_use` is false on a node that is still joining.
fn is_successor(installed: &str, published: &str, in_use: bool) -> anyhow::Result<bool> {
    if generation(published) > 0 {
        return Ok(generation(published) > generation(installed));
    }
    // Without a generation, accept only the next of the stages that 0.2's rotation publishes.
    let (old, new) = (providers(installed)?, providers(published)?);
    let (Some((last, rest)), Some(first)) = (old.split_last(), old.first()) else {
        return Ok(true);
    };
    let adds = new.len() == old.len() + 1 && new.starts_with(&old);
    let activates = *last != identity() && new.split_first() == Some((last, rest));
    let drops = new == [first.clone(), identity()] && !old.starts_with(&new);
    Ok(!in_use || adds || activates || drops)
}

fn header(body: &str) -> String {
    format!(
        "# Managed by kubeadm; do not edit. {}",
        hex::encode(Sha256::digest(body))
    )
}

/// A file that someone edited may hold the only copy of a key, so it is never replaced.
fn require_unedited(text: &str) -> anyhow::Result<()> {
    ensure!(
        text.split_once('\n')
            .is_some_and(|(first, body)| first == header(body)),
        "{FILE} was edited; name your own file in apiServer.extraArgs instead"
    );
    Ok(())
}

/// The providers of a file that [`render`] wrote.
pub(super) fn providers(text: &str) -> anyhow::Result<Vec<Value>> {
    require_unedited(text)?;
    let file: Value = yaml::parse(text)?;
    Ok(file["resources"][0]["providers"]
        .as_array()
        .cloned()
        .unwrap_or_default())
}

/// The provider lists of a rotation: new key readable, new key used for writes, old keys dropped.
fn stages(old: &[Value], new: Value) -> [Vec<Value>; 3] {
    let new = [new];
    [
        [old, &new].concat(),
        [&new, old].concat(),
        [new, [identity()]].concat(),
    ]
}

pub(super) fn unseal(settings: &Settings, published: &ConfigMap) -> anyhow::Result<String> {
    let sealed = published.binary_data.as_ref().and_then(|data| data.get(FILE));
    sealed::open(&settings.layout, CONFIG_MAP, sealed.map_or(&[], |bytes| &bytes.0))
        .with_context(|| format!("decrypt ConfigMap {CONFIG_MAP} with this node's sa.key"))
}

fn seal(settings: &Settings, mut published: ConfigMap, text: &str) -> anyhow::Result<ConfigMap> {
    published.metadata.name = Some(CONFIG_MAP.to_owned());
    let bytes = sealed::seal(&settings.layout, CONFIG_MAP, text)?;
    published.binary_data = Some([(FILE.to_owned(), ByteString(bytes))].into());
    Ok(published)
}

/// Reads the ConfigMap, creating it from this node's file if it is missing.
pub async fn published(client: &Client, settings: &Settings) -> anyhow::Result<ConfigMap> {
    if let Some(published) = config_maps(client).get_opt(CONFIG_MAP).await? {
        return Ok(published);
    }
    let first = seal(
        settings,
        ConfigMap::default(),
        &files::read(&settings.layout.pki_file(FILE))?,
    )?;
    Ok(config_maps(client).create(&PostParams::default(), &first).await?)
}

/// Whether this node's file has the keys of this version of the ConfigMap.
pub(crate) fn is_installed(settings: &Settings, published: &ConfigMap) -> bool {
    let own = files::read(&settings.layout.pki_file(FILE));
    own.is_ok_and(|own| unseal(settings, published).is_ok_and(|text| text == own))
}

/// Brings this node's file up to date with a consistent read.
pub async fn fetch(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    if !is_managed(&settings.cluster) {
        return Ok(());
    }
    let (text, path) = (
        unseal(settings, &published(client, settings).await?)?,
        settings.layout.pki_file(FILE),
    );
    match files::read(&path) {
        Ok(old) if old == text => return Ok(()),
        Ok(old) => {
            require_unedited(&old)?;
            let in_use = !services::present(&settings.layout, &["kube-apiserver"]).is_empty();
            ensure!(
                is_successor(&old, &text, in_use)?,
                "ConfigMap {CONFIG_MAP} holds older keys than {}, which is kept: delete the ConfigMap to publish \
                 this file again or, if the whole store was set back, move the file away",
                path.display()
            );
        }
        Err(_) => {}
    }
    files::write_secret(&path, &text)
}

/// Replaces the key on all control nodes and re-encrypts every Secret. Safe to run again after an interruption.
pub async fn rotate(settings: &Settings) -> anyhow::Result<()> {
    crate::model::adoption::require_finished(&settings.layout)?;
    ensure!(
        is_managed(&settings.cluster),
        "kubeadm does not manage this cluster's encryption configuration"
    );
    let client = api::admin(settings).await?;
    fetch(&client, settings).await?;
    let mut current = published(&client, settings).await?;
    let text = unseal(settings, &current)?;
    wait_until_loaded(&client, settings, &text).await?;
    let [readable, active, only] = stages(&providers(&text)?, new_provider());
    // The clock keeps the numbers growing even after a rotation by 0.2 has dropped them.
    let mut number = generation(&text).max(jiff::Timestamp::now().as_second());
    let mut publish = async |what: &str, providers: &[Value]| {
        say("encryption", what);
        number += 1;
        let text = render(providers, number);
        // The resource version makes one of two concurrent rotations stop here.
        let next = seal(settings, current.clone(), &text)?;
        current = config_maps(&client)
            .replace(CONFIG_MAP, &PostParams::default(), &next)
            .await
            .context("publish the keys")?;
        wait_until_loaded(&client, settings, &text).await
    };
    publish("Distributing a new key", &readable).await?;
    publish("Switching writes to the new key", &active).await?;
    // A create that was encrypted before the switch can commit after the first pass has listed. The server's
    // deadline for writes bounds that delay.
    let switched = tokio::time::Instant::now();
    say(
        "encryption",
        format!("Re-encrypted {} Secrets", rewrite_secrets(&client).await?),
    );
    say("encryption", "Waiting for writes that began under the old key");
    tokio::time::sleep_until(switched + WRITE_DEADLINE).await;
    rewrite_secrets(&client).await?;
    publish("Removing the old keys", &only).await
}

/// Longer than an API server works on one write.
const WRITE_DEADLINE: Duration = Duration::from_secs(35);

/// Whether an API server's metrics say that it uses the file with this text.
pub(crate) fn is_loaded(metrics: &str, text: &str) -> bool {
    let hash = format!("hash=\"sha256:{}\"", hex::encode(Sha256::digest(text)));
    metrics.lines().any(|line| {
        line.starts_with("apiserver_encryption_config_controller_last_config_info")
            && line.contains(&hash)
            && !line.ends_with(" 0")
    })
}

async fn wait_until_loaded(client: &Client, settings: &Settings, text: &str) -> anyhow::Result<()> {
    let mut nodes = cluster::all_control_nodes(client, settings).await?;
    nodes.insert(settings.node.name.clone(), settings.api_address());
    for (name, address) in nodes {
        let server = api::admin_at(settings, address).await?;
        let loaded = async || {
            let metrics = api::get(&server, "/metrics").await?;
            ensure!(
                is_loaded(&metrics, text),
                "it uses other keys; check keelson-agent there"
            );
            Ok(())
        };
        api::retry(settings.node.timeouts.control_plane(), loaded)
            .await
            .with_context(|| format!("the API server on {name} has not loaded the current keys"))?;
    }
    Ok(())
}

/// The API server rewrites an unchanged object if it is stored under an older key.
async fn rewrite_secrets(client: &Client) -> anyhow::Result<usize> {
    let rewrite = async |secret: Secret| {
        let (namespace, name) = (secret.namespace().unwrap_or_default(), secret.name_any());
        let secrets = Api::namespaced(client.clone(), &namespace);
        api::unless_superseded(secrets.replace(&name, &PostParams::default(), &secret).await)
            .map(drop)
            .with_context(|| format!("re-encrypt Secret {namespace}/{name}"))
    };
    let (mut params, mut count) = (ListParams::default().limit(PAGE), 0);
    loop {
        let page = Api::<Secret>::all(client.clone())
            .list(&params)
            .await
            .context("list Secrets")?;
        count += page.items.len();
        futures::stream::iter(page.items)
            .map(&rewrite)
            .buffer_unordered(CONCURRENT_WRITES)
            .try_collect::<()>()
            .await?;
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_one_stage_apart_read_each_others_writes() {
        for old in [vec![identity()], vec![new_provider(), identity()]] {
            let new = new_provider();
            let mut all = vec![providers(&render(&old, 1)).unwrap()];
            all.extend(stages(&old, new.clone()));
            assert!(
                all.windows(2)
                    .all(|pair| pair[0].contains(&pair[1][0]) && pair[1].contains(&pair[0][0]))
            );
            assert_eq!(all[3], [new, identity()]);
        }
    }

    #[test]
    fn detects_an_edited_file() {
        assert!(providers(&render(&[identity()], 0).replace("secrets", "configmaps")).is_err());
    }

    /// The files of two rotations, numbered from `first` on; 0 leaves them without generations.
    fn history(start: Vec<Value>, first: i64) -> Vec<String> {
        let mut lists = vec![start];
        for _ in 0..2 {
            lists.extend(stages(lists.last().unwrap(), new_provider()));
        }
        lists.dedup();
        let number = |index: i64| {
            if first == 0 || index == 0 {
                0
            } else {
                first + index
            }
        };
        lists
            .iter()
            .zip(0..)
            .map(|(list, index)| render(list, number(index)))
            .collect()
    }

    #[test]
    fn accepts_each_next_stage_and_no_earlier_file() {
        for start in [vec![identity()], vec![new_provider(), identity()]] {
            for first in [0, 100] {
                let files = history(start.clone(), first);
                for (index, installed) in files.iter().enumerate().skip(1) {
                    assert!(is_successor(&files[index - 1], installed, true).unwrap());
                    for earlier in &files[..index] {
                        assert!(
                            !is_successor(installed, earlier, true).unwrap(),
                            "{first} {index}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn rotation_without_generations_can_follow_one_with_them() {
        let keys = [new_provider(), identity()];
        let [readable, _, only] = stages(&keys, new_provider());
        assert!(is_successor(&render(&keys, 7), &render(&readable, 0), true).unwrap());
        // A joining node may have received its file before a whole rotation.
        assert!(is_successor(&render(&keys, 0), &render(&only, 0), false).unwrap());
    }
}
