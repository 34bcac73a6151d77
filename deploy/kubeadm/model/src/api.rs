//! Reads the cluster's settings and writes rendered objects through the API.

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client};
use serde_json::Value;

use crate::model::addons::{Addon, DNS, NETWORK};
use crate::model::cluster::Cluster;
use crate::model::settings::Settings;
use crate::render::{objects, rbac};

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
            let found = config_maps(client)
                .get_opt(name)
                .await
                .with_context(|| format!("read ConfigMap {name}"))?
                .ok_or(Missing(name))?;
            documents.extend(found.data.unwrap_or_default().into_values());
        }
        Self::from_uploaded(&documents)
    }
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

/// An existing Service with a fixed cluster IP is reported as invalid (422), not as a conflict.
fn may_exist(code: u16) -> bool {
    matches!(code, 409 | 422)
}

impl Addon {
    /// Creates the add-on's API objects. See [`rbac::addon_rules`] for `shared`.
    pub async fn install(self, client: &Client, settings: &Settings, shared: bool) -> anyhow::Result<()> {
        if self == DNS {
            ensure(client, &objects::dns_service(settings)?).await?;
        }
        if self == NETWORK {
            let enforced = !settings.cluster.keelson.network_policy.disabled;
            ensure_all(client, &rbac::network_policy_rules(enforced)).await?;
            ensure_all(client, &rbac::network_policy_dns_rules(enforced)).await?;
        }
        ensure_all(client, &rbac::addon_rules(self, shared)).await
    }
}
