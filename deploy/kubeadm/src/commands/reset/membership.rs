//! Taking a control node out of the store and out of the list of control nodes.

use std::time::Duration;

use anyhow::{Context, ensure};

use crate::host::store_client::Store;
use crate::io::output::{say, warn};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::QUORUM_ADVICE;
use crate::operations::rollout::turn;
use crate::operations::{api, cluster};

const LIMIT: Duration = Duration::from_secs(30);

/// Removes this node, through the other control nodes. The last control node has nothing to leave.
pub async fn leave(settings: &Settings) -> anyhow::Result<()> {
    // The agent's list may be stale, so prefer the cluster's.
    let listed = async { cluster::all_control_nodes(&api::admin(settings).await?, settings).await };
    if let Ok(Ok(nodes)) = tokio::time::timeout(Duration::from_secs(5), listed).await {
        Servers::new(settings, &nodes).write(&settings.layout)?;
    }
    let mut nodes = Servers::other_control_nodes(settings);
    if nodes.is_empty() {
        return Ok(());
    }
    if settings.has_store() {
        let _turn = turn::take(settings).await?;
        say("reset", "Removing this node's store member");
        nodes.push(settings.api_address());
        let store = Store::on(settings, &nodes);
        api::retry(LIMIT, async || store.remove(settings.node.address)).await?;
    }
    let name = &settings.node.name;
    if let Err(error) = api::retry(LIMIT, async || {
        cluster::unregister(&api::admin_of_other_node(settings).await?, name).await
    })
    .await
    {
        warn(format!(
            "{error:#}; run 'kubeadm remove-control-node {name}' on another control node"
        ));
    }
    // A repeated reset may no longer have the keys to ask anyone.
    crate::io::files::remove_file(&settings.layout.api_servers())
}

/// Removes another control node, which can no longer do so itself.
pub async fn remove(settings: &Settings, name: &str) -> anyhow::Result<()> {
    ensure!(
        name != settings.node.name,
        "use 'kubeadm reset' to remove this node"
    );
    let client = api::admin(settings).await?;
    let nodes = api::retry(LIMIT, async || {
        cluster::all_control_nodes(&client, settings).await
    })
    .await
    .with_context(|| format!("cannot list the control nodes; without quorum, {QUORUM_ADVICE}"))?;
    let address = *nodes
        .get(name)
        .with_context(|| format!("{name} is not a control node"))?;
    ensure!(
        crate::operations::api::probe(&api::admin_at(settings, address).await?)
            .await
            .is_err(),
        "{name} is running: use 'kubeadm reset' there"
    );
    if settings.has_store() {
        api::retry(LIMIT, async || Store::of(settings).remove(address.ip())).await?;
    }
    cluster::unregister(&client, name).await?;
    println!("{name} is no longer a control node. Remove its Node with 'kubectl delete node {name}'.");
    Ok(())
}
