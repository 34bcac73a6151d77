//! Reads the cluster's settings and writes rendered objects through the API.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::io::output::say;
use crate::model::addons::{Addon, DNS, NETWORK};
use crate::model::cluster::Cluster;
use crate::model::owned;
use crate::model::settings::Settings;
use crate::model::view::View;
use crate::render::withdrawals::{self, Write};
use crate::render::{objects, rbac};

/// How often a role or binding is read again, if someone else writes it at the same time.
const CONFLICTS_MAX: u32 = 5;

#[derive(Debug, thiserror::Error)]
#[error(
    "ConfigMap {0} is missing or empty: start keelson-agent on a control node, which restores it, or run \
     'kubeadm init phase upload-config all' there"
)]
pub struct Missing(pub &'static str);

/// The ConfigMaps of `kube-system`.
pub fn config_maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), "kube-system")
}

impl Cluster {
    /// Reads the model from the `kubeadm-config` and `kubelet-config` ConfigMaps.
    pub async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let mut documents = Vec::new();
        for name in ["kubeadm-config", "kubelet-config"] {
            documents.extend(read_data(client, name).await?.ok_or(Missing(name))?.into_values());
        }
        Self::from_uploaded(&documents)
    }
}

/// The `data` of a ConfigMap in `kube-system`. The untyped API spares this crate a decoder of its own for that kind.
async fn read_data(client: &Client, name: &str) -> anyhow::Result<Option<BTreeMap<String, String>>> {
    let maps = api_of(client, &objects::config_map(name, &Value::Null))?;
    let found = maps
        .get_opt(name)
        .await
        .with_context(|| format!("read ConfigMap {name}"))?;
    let data = found.map(|found| Option::deserialize(&found.data["data"]).map(Option::unwrap_or_default));
    Ok(data.transpose()?)
}

/// An API handle for the kind and namespace an object names.
pub fn api_of(client: &Client, object: &Value) -> anyhow::Result<Api<DynamicObject>> {
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = object["kind"].as_str().context("an object without kind")?;
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
    Ok(match object["metadata"]["namespace"].as_str() {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    })
}

/// Creates an object, or merges it into the one that is there.
pub async fn ensure(client: &Client, object: &Value) -> anyhow::Result<()> {
    let name = object["metadata"]["name"]
        .as_str()
        .context("an object without name")?;
    let what = || format!("write {} {name}", object["kind"].as_str().unwrap_or_default());
    let api = api_of(client, object)?;
    let typed: DynamicObject = serde_json::from_value(object.clone()).with_context(what)?;
    let refused = match api.create(&PostParams::default(), &typed).await {
        Ok(_) => return Ok(()),
        Err(kube::Error::Api(status)) if may_exist(status.code) => kube::Error::Api(status),
        Err(error) => return Err(error).with_context(what),
    };
    match api
        .patch(name, &PatchParams::default(), &Patch::Merge(object))
        .await
    {
        Ok(_) => Ok(()),
        // The object does not exist, so report why the create failed.
        Err(kube::Error::Api(status)) if status.code == 404 => Err(refused).with_context(what),
        Err(error) => Err(error).with_context(what),
    }
}

/// Calls [`ensure`] for each object in order.
pub async fn ensure_all(client: &Client, objects: &[Value]) -> anyhow::Result<()> {
    for object in objects {
        ensure(client, object).await?;
    }
    Ok(())
}

/// Creates or updates objects that kubeadm owns. Unlike [`ensure_all`], it undoes no operator's withdrawal.
pub async fn maintain(client: &Client, wanted: &[Value]) -> anyhow::Result<()> {
    let never_restored = never_restored(client).await?;
    for object in wanted {
        let skipped = maintain_one(client, object, &never_restored)
            .await
            .with_context(|| {
                let kind = object["kind"].as_str().unwrap_or_default();
                format!("update {kind} {}", owned::name(object))
            })?;
        if let Some(why) = skipped {
            say(
                "withdrawn",
                format!("Not writing {}: {why}", withdrawals::key(object)),
            );
        }
        if withdrawals::is_switch(object) {
            set_never_restored(client, object, true).await?;
        }
    }
    Ok(())
}

/// As [`maintain`] for one object, which it does not create.
pub async fn maintain_if_present(client: &Client, wanted: &Value) -> anyhow::Result<()> {
    let own_key = BTreeSet::from([withdrawals::key(wanted)]);
    maintain_one(client, wanted, &own_key).await.map(drop)
}

/// Why kubeadm leaves one of its objects as the operator has left it.
#[derive(Debug, thiserror::Error)]
enum Skipped {
    #[error("it is bound to another role")]
    Rebound,
    #[error("ConfigMap {} lists it", withdrawals::CONFIG_MAP)]
    NeverRestored,
}

/// Returns `None` if the object was written, and otherwise the reason why it was skipped.
async fn maintain_one(
    client: &Client,
    wanted: &Value,
    never_restored: &BTreeSet<String>,
) -> anyhow::Result<Option<Skipped>> {
    let (api, name) = (api_of(client, wanted)?, owned::name(wanted));
    let params = PatchParams {
        field_manager: Some(withdrawals::MANAGER.to_owned()),
        ..PatchParams::default()
    };
    for _ in 0..CONFLICTS_MAX {
        let found = api.get_opt(name).await?.map(|found| json!(found));
        let outcome = match withdrawals::plan(wanted, found.as_ref(), never_restored) {
            Write::Nothing => {
                return Ok(Some(found.map_or(Skipped::NeverRestored, |_| Skipped::Rebound)));
            }
            Write::Create(object) => return ensure(client, &object).await.map(|()| None),
            Write::Patch(patch) => api.patch(name, &params, &Patch::Merge(patch)).await,
        };
        match outcome {
            Ok(_) => return Ok(None),
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(error) => return Err(error.into()),
        }
    }
    anyhow::bail!("another client keeps changing it")
}

/// Whether the cluster's record says that a deleted object stays deleted.
pub async fn is_never_restored(client: &Client, object: &Value) -> anyhow::Result<bool> {
    let keys = recorded_keys(client).await?;
    Ok(keys.is_some_and(|keys| keys.contains(&withdrawals::key(object))))
}

/// Adds an object to that record, or removes it.
pub async fn set_never_restored(client: &Client, object: &Value, is_listed: bool) -> anyhow::Result<()> {
    let (key, recorded) = (withdrawals::key(object), recorded_keys(client).await?);
    if recorded.as_ref().is_some_and(|keys| keys.contains(&key)) == is_listed {
        return Ok(());
    }
    // Other agents change other keys of an existing record.
    let first = match recorded {
        Some(_) => BTreeSet::new(),
        None => never_restored(client).await?,
    };
    let mut data: Value = first.into_iter().map(|key| (key, "true")).collect();
    data[key] = json!(is_listed.then_some("true"));
    let record = objects::config_map(withdrawals::CONFIG_MAP, &data);
    if is_listed {
        return ensure(client, &record).await;
    }
    let patch = Patch::Merge(json!({"data": data}));
    api_of(client, &record)?
        .patch(withdrawals::CONFIG_MAP, &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

async fn recorded_keys(client: &Client) -> anyhow::Result<Option<BTreeSet<String>>> {
    let data = read_data(client, withdrawals::CONFIG_MAP).await?;
    Ok(data.map(|data| data.into_keys().collect()))
}

/// A cluster that an earlier release or upstream's kubeadm has set up has no record. What it lacks was deleted.
async fn never_restored(client: &Client) -> anyhow::Result<BTreeSet<String>> {
    if let Some(keys) = recorded_keys(client).await? {
        return Ok(keys);
    }
    let mut keys = BTreeSet::new();
    let configuration = objects::config_map("kubeadm-config", &Value::Null);
    if exists(client, &configuration).await? || exists(client, &rbac::kubelet_client()).await? {
        for rule in withdrawals::entry_rules() {
            if withdrawals::is_switch(&rule) || !exists(client, &rule).await? {
                keys.insert(withdrawals::key(&rule));
            }
        }
    }
    Ok(keys)
}

async fn exists(client: &Client, object: &Value) -> anyhow::Result<bool> {
    let api = api_of(client, object)?;
    Ok(api.get_opt(owned::name(object)).await?.is_some())
}

/// An existing Service with a fixed cluster IP is reported as invalid (422), not as a conflict.
fn may_exist(code: u16) -> bool {
    matches!(code, 409 | 422)
}

impl Addon {
    /// Creates the add-on's API objects. See [`rbac::addon_rules`] for `shared`.
    pub async fn install(
        self,
        client: &Client,
        settings: &impl View<Settings>,
        shared: bool,
    ) -> anyhow::Result<()> {
        let settings = &*settings.view();
        if self == DNS {
            maintain(client, &[objects::dns_service(settings)?]).await?;
        }
        if self == NETWORK {
            let enforced = !settings.cluster.keelson.network_policy.disabled;
            maintain(client, &rbac::network_policy_rules(enforced)).await?;
            maintain(client, &rbac::network_policy_dns_rules(enforced)).await?;
        }
        maintain(client, &rbac::addon_rules(self, shared)).await
    }
}
