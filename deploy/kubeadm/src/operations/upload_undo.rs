//! Undoes what an upgrade has written for the whole cluster: the stored settings, and the objects of add-ons.
//!
//! The record is a file of its own, because a node can roll back while the API is down. The agent or the next upgrade
//! then finishes the undo. A document that someone else has written meanwhile is left alone.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::machine::Machine;
use super::{addons, api};
use crate::engine::Host;
use crate::model::layout::Layout;
use crate::model::local_settings::{self, LocalSettings};
use crate::model::settings::Settings;
use crate::render::objects;

const API_LIMIT: Duration = Duration::from_secs(15);
/// The only document that a cluster may do without.
pub(crate) const PROXY_KEY: &str = "KubeProxyConfiguration";
pub(crate) const CLUSTER_INFO_KEY: &str = "kubeconfig";
/// The namespace, the name and the keys of each ConfigMap that an upgrade writes. No key occurs twice.
const CONFIG_MAPS: [(&str, &str, &[&str]); 3] = [
    (
        "kube-system",
        "kubeadm-config",
        &["ClusterConfiguration", "KeelsonConfiguration", PROXY_KEY],
    ),
    ("kube-system", "kubelet-config", &["kubelet"]),
    ("kube-public", "cluster-info", &[CLUSTER_INFO_KEY]),
];
/// The fields whose values do not come from the settings.
const DERIVED_FIELDS: [&str; 2] = ["kubernetesVersion:", "certificate-authority-data:"];

/// The texts in the ConfigMaps, by key.
pub(crate) type Documents = BTreeMap<String, String>;

pub(crate) trait DocumentHost: Host {
    async fn read_documents(&self, settings: &Settings) -> Result<Documents>;
    /// `None` removes the document.
    async fn write_document(&self, settings: &Settings, key: &str, text: Option<&str>) -> Result<()>;
    async fn update_addon_objects(&self, settings: &Settings) -> Result<()>;
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UploadUndo {
    before: Documents,
    uploaded: Documents,
    /// Whether the objects of add-ons may have been written with other settings.
    has_other_settings: bool,
}

impl UploadUndo {
    /// `stored` is what the ConfigMaps held before the upgrade. `new` has no local settings.
    pub(crate) fn new(stored: Documents, old: &Settings, new: &Settings) -> Result<Self> {
        let (mut before, uploaded) = (documents_of(old)?, documents_of(new)?);
        let has_other_settings = !old.cluster.agentless && before != uploaded;
        // A lost document returns with the old settings. Otherwise an agent would restore the rejected one.
        before.retain(|key, _| key != PROXY_KEY && key != CLUSTER_INFO_KEY);
        before.extend(stored);
        Ok(Self {
            before,
            uploaded,
            has_other_settings,
        })
    }

    pub(crate) fn save(&self, host: &impl Host, layout: &Layout) -> Result<()> {
        host.write_secret(&path(layout), &serde_json::to_string(self)?)
    }

    fn load(host: &impl Host, layout: &Layout) -> Result<Option<Self>> {
        let path = path(layout);
        if !host.exists(&path) {
            return Ok(None);
        }
        let parsed = serde_json::from_str(&host.read(&path)?);
        parsed.with_context(|| format!("{} is damaged: delete it", path.display()))
    }

    /// The keys that hold what the upgrade has uploaded, with their earlier texts.
    fn plan(&self, stored: &Documents) -> Vec<(&str, Option<&str>)> {
        let is_ours = |(key, uploaded): &(&String, &String)| {
            let current = stored.get(key.as_str());
            current != self.before.get(key.as_str()) && current.is_some_and(|text| is_same(text, uploaded))
        };
        let ours = self.uploaded.iter().filter(is_ours);
        ours.map(|(key, _)| (key.as_str(), self.before.get(key).map(String::as_str)))
            .collect()
    }

    async fn apply(&self, host: &impl DocumentHost, settings: &Settings) -> Result<()> {
        let attempt = async || {
            for (key, text) in self.plan(&host.read_documents(settings).await?) {
                host.write_document(settings, key, text).await?;
            }
            if self.has_other_settings {
                host.update_addon_objects(settings).await?;
            }
            anyhow::Ok(())
        };
        let undone = host.retry(API_LIMIT, attempt).await;
        undone.context("put the cluster's previous settings back into its ConfigMaps")?;
        host.remove(&path(&settings.layout))
    }
}

/// Every release's `reset` empties the kubelet's directory, so the record reaches no other cluster.
pub(crate) fn path(layout: &Layout) -> PathBuf {
    layout.kubelet().join("keelson-upload-undo.json")
}

/// Undoes the upload of an upgrade that has just been rolled back to `settings`.
pub(crate) async fn undo(host: &impl DocumentHost, settings: &Settings) -> Result<()> {
    match UploadUndo::load(host, &settings.layout)? {
        Some(undo) => undo.apply(host, settings).await,
        None => Ok(()),
    }
}

/// Handles a record that has outlasted its upgrade. If the node runs with the uploaded settings, it has committed.
pub(crate) async fn finish(host: &impl DocumentHost, layout: &Layout) -> Result<()> {
    if host.exists(&layout.rollback()) {
        return Ok(());
    }
    let Some(undo) = UploadUndo::load(host, layout)? else {
        return Ok(());
    };
    let mut shared: Settings = serde_json::from_str(&host.read(&layout.record())?)?;
    let local = local_settings::path(layout);
    if host.exists(&local) {
        shared.cluster = LocalSettings::parse(&host.read(&local)?, &shared)?.remove_from(&shared.cluster)?;
    }
    if documents_of(&shared)? == undo.uploaded {
        return host.remove(&path(layout));
    }
    undo.apply(host, &shared).await
}

/// What an upload of these settings writes, apart from [`DERIVED_FIELDS`].
fn documents_of(settings: &Settings) -> Result<Documents> {
    let standard = Settings {
        layout: Layout::default(),
        ..settings.clone()
    };
    let maps = [
        settings.cluster.config_map(&settings.endpoint()),
        objects::kubelet_config_map(&objects::kubelet_configuration(&standard)?),
        objects::cluster_info(settings, ""),
    ];
    let mut all = Documents::new();
    for map in &maps {
        all.extend(Documents::deserialize(&map["data"])?);
    }
    Ok(all)
}

fn is_same(one: &str, other: &str) -> bool {
    let is_setting = |line: &&str| !DERIVED_FIELDS.iter().any(|field| line.contains(field));
    one.lines()
        .filter(is_setting)
        .eq(other.lines().filter(is_setting))
}

impl DocumentHost for Machine {
    async fn read_documents(&self, settings: &Settings) -> Result<Documents> {
        let (client, mut all) = (api::any_admin(settings).await?, Documents::new());
        for (namespace, name, keys) in CONFIG_MAPS {
            let maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
            let found = maps.get_opt(name).await;
            let found = found.with_context(|| format!("read ConfigMap {name}"))?;
            let mut data = found.and_then(|map| map.data).unwrap_or_default();
            data.retain(|key, _| keys.contains(&key.as_str()));
            all.extend(data);
        }
        Ok(all)
    }

    async fn write_document(&self, settings: &Settings, key: &str, text: Option<&str>) -> Result<()> {
        let home = CONFIG_MAPS.into_iter().find(|(_, _, keys)| keys.contains(&key));
        let (namespace, name, _) = home.with_context(|| format!("no ConfigMap has the key {key}"))?;
        let maps = Api::<ConfigMap>::namespaced(api::any_admin(settings).await?, namespace);
        let patch = Patch::Merge(json!({"data": {key: text}}));
        let written = maps.patch(name, &PatchParams::default(), &patch).await;
        written
            .map(drop)
            .with_context(|| format!("write ConfigMap {name}"))
    }

    async fn update_addon_objects(&self, settings: &Settings) -> Result<()> {
        Box::pin(addons::objects::update(
            &api::any_admin(settings).await?,
            settings,
        ))
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undoes_only_the_documents_that_still_hold_the_upload() {
        let old = crate::testing::sample();
        let mut new = old.clone();
        new.cluster.config.control_plane_endpoint = Some("api.example.test:6443".to_owned());
        new.cluster.proxy = Some(json!({"mode": "nftables"}));
        new.cluster.kubelet = Some(json!({"maxPods": 7}));
        let before = documents_of(&old).unwrap();
        let undo = UploadUndo::new(before.clone(), &old, &new).unwrap();
        assert!(undo.plan(&before).is_empty());

        let mut stored = documents_of(&new).unwrap();
        stored.insert("kubelet".to_owned(), "maxPods: 9\n".to_owned());
        let info = objects::cluster_info(&new, &"a certificate ".repeat(80));
        stored.extend(Documents::deserialize(&info["data"]).unwrap());
        let expected = ["ClusterConfiguration", PROXY_KEY, CLUSTER_INFO_KEY]
            .map(|key| (key, before.get(key).map(String::as_str)));
        assert_eq!(undo.plan(&stored), expected);
    }

    #[test]
    fn lost_document_returns_with_the_old_settings() {
        let old = crate::testing::sample();
        let mut new = old.clone();
        new.cluster.kubelet = Some(json!({"maxPods": 7}));
        let undo = UploadUndo::new(Documents::new(), &old, &new).unwrap();
        let stored = documents_of(&new).unwrap();
        let earlier = documents_of(&old).unwrap();
        let expected = ("kubelet", Some(earlier["kubelet"].as_str()));
        assert!(undo.plan(&stored).contains(&expected));
    }
}
