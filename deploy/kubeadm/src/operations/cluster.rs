//! Reading and writing the ConfigMaps that hold the cluster's settings and its list of control nodes.

use std::net::SocketAddr;

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kubeadm_model::api::Missing;
pub use kubeadm_model::api::config_maps;
use serde_json::json;

use crate::host::store_client::{Member, Store};
use crate::model::cluster::{CONTROL_NODES, ControlNodes};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::{api, repairs};
use crate::render::objects;

/// Parses the [`CONTROL_NODES`] ConfigMap.
pub fn parse_control_nodes(config_map: ConfigMap) -> anyhow::Result<ControlNodes> {
    let parse = |(name, address): (String, String)| {
        Ok((
            name,
            address
                .parse()
                .with_context(|| format!("ConfigMap {CONTROL_NODES}: {address:?}"))?,
        ))
    };
    config_map
        .data
        .unwrap_or_default()
        .into_iter()
        .map(parse)
        .collect()
}

/// Reads the list of control nodes. A missing or empty list is an error.
pub async fn control_nodes(client: &Client) -> anyhow::Result<ControlNodes> {
    Ok(listed(client).await?.ok_or(Missing(CONTROL_NODES))?)
}

/// The control nodes, for a decision that protects them: every store member, and the listed nodes, which may be
/// about to become members.
pub(crate) async fn all_control_nodes(client: &Client, settings: &Settings) -> anyhow::Result<ControlNodes> {
    if !settings.has_store() {
        return control_nodes(client).await;
    }
    let mut nodes = listed(client).await?.unwrap_or_default();
    nodes.extend(unlisted_members(settings, &nodes, Store::on(settings, &known_addresses(settings))).await?);
    Ok(nodes)
}

fn known_addresses(settings: &Settings) -> Vec<SocketAddr> {
    [
        vec![settings.api_address()],
        Servers::other_control_nodes(settings),
    ]
    .concat()
}

/// Adds the store members that a version of the list lacks.
pub(crate) async fn list_store_members(
    client: &Client,
    settings: &Settings,
    list: ConfigMap,
) -> anyhow::Result<()> {
    if !settings.has_store() {
        return Ok(());
    }
    // A node leaves the store before it leaves the list, so the version keeps it from being listed again.
    let version = list.metadata.resource_version.clone();
    let added = unlisted_members(settings, &parse_control_nodes(list)?, Store::of(settings)).await?;
    if !added.is_empty() {
        let patch = kube::api::Patch::Merge(json!({"metadata": {"resourceVersion": version}, "data": added}));
        config_maps(client)
            .patch(CONTROL_NODES, &Default::default(), &patch)
            .await?;
        let names = Vec::from_iter(added.into_keys()).join(", ");
        let message = format!("Added missing store members to the list of control nodes: {names}");
        let list = objects::config_map(CONTROL_NODES, &json!({}));
        repairs::record(client, settings, &list, "Restored", &message).await;
    }
    Ok(())
}

async fn unlisted_members(
    settings: &Settings,
    listed: &ControlNodes,
    store: Store,
) -> anyhow::Result<ControlNodes> {
    let known = known_addresses(settings);
    let members = tokio::task::spawn_blocking(move || store.members()).await?;
    Ok(unlisted(
        listed,
        &members.context("list the store's members")?,
        &known,
    ))
}

/// The store does not know the API servers' ports. One that is not in `known` is taken from its first address.
fn unlisted(listed: &ControlNodes, members: &[Member], known: &[SocketAddr]) -> ControlNodes {
    let entry = |member: &Member| {
        let peer = member.peer_urls.first()?.strip_prefix("https://")?;
        let ip = peer.parse::<SocketAddr>().ok()?.ip();
        let port = known
            .iter()
            .find(|server| server.ip() == ip)
            .or(known.first())?
            .port();
        let is_listed = listed
            .iter()
            .any(|(name, server)| *name == member.name || server.ip() == ip);
        (!is_listed && !member.name.is_empty()).then(|| (member.name.clone(), SocketAddr::new(ip, port)))
    };
    members.iter().filter_map(entry).collect()
}

/// The list of control nodes; `None` if it is missing or empty.
pub(crate) async fn listed(client: &Client) -> anyhow::Result<Option<ControlNodes>> {
    let found = config_maps(client)
        .get_opt(CONTROL_NODES)
        .await
        .context("read the list of control nodes")?;
    Ok(Some(parse_control_nodes(found.unwrap_or_default())?).filter(|nodes| !nodes.is_empty()))
}

/// Updates this node's record of the API servers. Without a list, as in a cluster of 0.1, it keeps those it knows.
pub(crate) async fn record_control_nodes(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let nodes = listed(client)
        .await?
        .unwrap_or_else(|| Servers::recorded_control_nodes(settings));
    Servers::record(settings, &nodes)
}

/// Adds a control node to the list.
pub async fn register(client: &Client, name: &str, address: SocketAddr) -> anyhow::Result<()> {
    api::ensure(
        client,
        &objects::config_map(CONTROL_NODES, &json!({name: address})),
    )
    .await
}

/// Removes a control node from the list.
pub async fn unregister(client: &Client, name: &str) -> anyhow::Result<()> {
    let patch = kube::api::Patch::Merge(json!({"data": {name: null}}));
    let patched = config_maps(client)
        .patch(CONTROL_NODES, &kube::api::PatchParams::default(), &patch)
        .await;
    patched.map(drop).context("update the list of control nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_started_store_member_is_a_control_node() {
        let member = |(name, host): (&str, u8)| Member {
            id: String::new(),
            name: name.into(),
            peer_urls: vec![format!("https://192.0.2.{host}:2380")],
            client_urls: Vec::new(),
            is_learner: false,
        };
        let members = [("a", 1), ("b", 2), ("c", 3), ("", 4)].map(member);
        let known = ["192.0.2.1:6443", "192.0.2.2:443"].map(|server| server.parse().unwrap());
        assert_eq!(unlisted(&ControlNodes::new(), &members, &known).len(), 3);
        let added = unlisted(&[("a.example".to_owned(), known[0])].into(), &members, &known);
        assert_eq!(json!(added), json!({"b": "192.0.2.2:443", "c": "192.0.2.3:6443"}));
    }
}
