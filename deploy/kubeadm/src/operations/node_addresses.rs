//! Reads the addresses of all nodes, for the firewall.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Informer;
use keelson_client::informer::informer_trimmed;
use keelson_rules::node_addresses::routing_ips;
use kube::Api;
use kube::runtime::watcher;

use super::api;
use crate::model::addons::{DNS, NETWORK, PROXY};
use crate::model::settings::Settings;

const LIST_LIMIT: Duration = Duration::from_secs(10);

/// The watch lasts as long as the process.
///
/// A kubelet may read only its own Node, so a worker asks as one of its add-ons.
pub(crate) async fn watch(settings: &Settings) -> anyhow::Result<Informer<Node>> {
    let mut confs = [NETWORK, PROXY, DNS]
        .into_iter()
        .map(|addon| settings.layout.conf(addon.conf));
    let client = if settings.node.control_plane {
        api::any_admin(settings).await?
    } else {
        let conf = confs
            .find(|conf| conf.exists())
            .context("no credentials on this node may list the nodes")?;
        api::connect(&conf, Some(&settings.node_server())).await?
    };
    Ok(informer_trimmed(
        Api::<Node>::all(keelson_client::relevant_changes_only(client)),
        watcher::Config::default(),
        trim,
    ))
}

/// For a command, which must not wait long for the API server.
pub(crate) async fn list(settings: &Settings) -> anyhow::Result<BTreeSet<IpAddr>> {
    let nodes = watch(settings).await?;
    let listed = tokio::time::timeout(LIST_LIMIT, nodes.synced()).await;
    listed.context("the API server does not list the nodes")?;
    Ok(of(&nodes))
}

/// A node writes its own addresses, so only one of each family counts.
pub(crate) fn of(nodes: &Informer<Node>) -> BTreeSet<IpAddr> {
    nodes.list().iter().flat_map(|node| routing_ips(node)).collect()
}

fn trim(node: &mut Node) {
    (node.metadata.annotations, node.metadata.labels, node.spec) = (None, None, None);
    let addresses = node.status.take().and_then(|status| status.addresses);
    node.status.get_or_insert_default().addresses = addresses;
}
