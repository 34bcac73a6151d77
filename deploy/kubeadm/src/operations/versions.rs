//! Keeps `kubernetesVersion` in `kubeadm-config` at the version of the oldest node; see [`crate::model::versions`].

use std::collections::BTreeSet;

use anyhow::Context;
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use keelson_base::version::MINOR;
use kube::api::Patch;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::status::Published;
use super::{api, cluster};
use crate::io::yaml;
use crate::model::cluster::Cluster;
use crate::model::versions;

pub(crate) const CONFIG_MAP: &str = "kubeadm-config";

/// Writes the cluster's settings to `kubeadm-config`, in a form that the kubeadm of every node can read. Only [`raise`]
/// states a later version than before.
pub(crate) async fn upload(client: &Client, cluster: &Cluster, endpoint: &str) -> anyhow::Result<()> {
    let nodes = Api::<Node>::all(client.clone()).list(&Default::default()).await;
    let stated = fetch(client).await?;
    let oldest = nodes
        .context("list the nodes")?
        .iter()
        .map(minor_of)
        .fold(stated, u32::min);
    api::ensure(client, &cluster.config_map_at(endpoint, oldest)).await
}

/// The minor version that every node is known to have.
pub(crate) async fn fetch(client: &Client) -> anyhow::Result<u32> {
    let found = cluster::config_maps(client).get_opt(CONFIG_MAP).await;
    let found = found.context("read the cluster's version")?;
    Ok(found
        .as_ref()
        .and_then(outdated)
        .map_or(MINOR, |(minor, _)| minor))
}

pub(crate) fn is_outdated(config_map: &ConfigMap) -> bool {
    outdated(config_map).is_some()
}

/// States this build's version.
pub(crate) async fn raise(client: &Client) -> anyhow::Result<()> {
    let maps = cluster::config_maps(client);
    let Some(patch) = maps.get_opt(CONFIG_MAP).await?.as_ref().and_then(raising_patch) else {
        return Ok(());
    };
    match maps
        .patch(CONFIG_MAP, &Default::default(), &Patch::Merge(patch))
        .await
    {
        // Another control node was faster. The caller sees that version next.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        outcome => outcome.map(drop).context("write the new Kubernetes version"),
    }
}

/// Waits until no node runs an earlier minor version or can return to one.
pub(crate) async fn wait_for_all_nodes(client: &Client) -> anyhow::Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    let mut events = keelson_client::watch(nodes, watcher::Config::default());
    let (mut pending, mut is_listed) = (BTreeSet::new(), false);
    while !is_listed || !pending.is_empty() {
        match events.try_next().await?.context("the watch of nodes has ended")? {
            Event::Init => (pending, is_listed) = (BTreeSet::new(), false),
            Event::InitDone => is_listed = true,
            Event::InitApply(node) | Event::Apply(node) if !is_upgraded(&node) => {
                pending.insert(node.name_any());
            }
            Event::InitApply(node) | Event::Apply(node) | Event::Delete(node) => {
                pending.remove(&node.name_any());
            }
        }
    }
    Ok(())
}

/// The kubelet is upgraded before the point of no return, and the agent after it.
fn minor_of(node: &Node) -> u32 {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let agent = Published::of(node).unwrap_or_default().report.version;
    versions::oldest([info.map_or("", |info| &info.kubelet_version), &agent])
}

/// While an order runs, the previous release supervises the node and may still take it back.
fn is_upgraded(node: &Node) -> bool {
    let receipt = Published::of(node).and_then(|published| published.facts.orders);
    minor_of(node) == MINOR && !receipt.is_some_and(|receipt| receipt.history.running)
}

/// The stated minor version and its document. `None` if the version is current, or the ConfigMap is still upstream's
/// during an adoption.
fn outdated(config_map: &ConfigMap) -> Option<(u32, Value)> {
    let data = config_map.data.as_ref()?;
    data.get("KeelsonConfiguration")?;
    let config: Value = yaml::parse(data.get("ClusterConfiguration")?).ok()?;
    let minor = versions::requested(config["kubernetesVersion"].as_str()?).ok()?;
    (minor < MINOR).then_some((minor, config))
}

fn raising_patch(config_map: &ConfigMap) -> Option<Value> {
    let (_, mut config) = outdated(config_map)?;
    config["kubernetesVersion"] = versions::spelled(MINOR).into();
    Some(json!({
        "metadata": {"resourceVersion": config_map.metadata.resource_version},
        "data": {"ClusterConfiguration": yaml::render(&config)},
    }))
}

#[cfg(test)]
mod tests {
    use keelson_base::version::FULL;

    use super::*;

    const RELEASED: &str = "v1.36.0+keelson.0.3.0";

    fn node(kubelet: &str, agent: Option<&str>) -> Node {
        let report =
            agent.map(|version| json!({"keelson.io/status": json!({"version": version}).to_string()}));
        let status = json!({"nodeInfo": {"kubeletVersion": kubelet}});
        serde_json::from_value(json!({"metadata": {"annotations": report}, "status": status})).unwrap()
    }

    #[test]
    fn node_is_upgraded_once_kubelet_and_agent_are() {
        assert!(is_upgraded(&node(FULL, Some(FULL))));
        assert!(is_upgraded(&node("v1.34.3", None)));
        assert!(!is_upgraded(&node(FULL, Some(RELEASED))));
        assert!(!is_upgraded(&node(RELEASED, None)));
    }

    #[test]
    fn raises_only_the_version_of_our_own_config_map() {
        let mut cluster = Cluster::default();
        cluster.config.proxy.disabled = true;
        let at =
            |minor| -> ConfigMap { serde_json::from_value(cluster.config_map_at("a:1", minor)).unwrap() };
        let current = cluster.config_map("a:1")["data"]["ClusterConfiguration"].take();
        let patch = raising_patch(&at(36)).unwrap();
        assert_eq!(patch["data"], json!({"ClusterConfiguration": current}));
        assert_eq!(raising_patch(&at(MINOR)), None);
        assert_eq!(raising_patch(&at(MINOR + 1)), None);

        let mut upstreams = at(36);
        upstreams.data.as_mut().unwrap().remove("KeelsonConfiguration");
        assert_eq!(raising_patch(&upstreams), None);
    }

    #[test]
    fn reads_settings_whatever_version_they_state() {
        for minor in [36, MINOR, MINOR + 1] {
            let stored: ConfigMap =
                serde_json::from_value(Cluster::default().config_map_at("a:1", minor)).unwrap();
            let cluster =
                Cluster::from_uploaded(&Vec::from_iter(stored.data.unwrap().into_values())).unwrap();
            assert_eq!(cluster.config.control_plane_endpoint.as_deref(), Some("a:1"));
            assert_eq!(cluster.config.kubernetes_version, None);
        }
    }
}
