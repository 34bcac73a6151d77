//! Taking a control node out of the store and out of the list of control nodes.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::host::ResetHost;
use crate::host::store_client::Store;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::QUORUM_ADVICE;
use crate::operations::machine::Machine;
use crate::operations::{api, cluster};

const LIMIT: Duration = Duration::from_secs(30);

/// Removes this node, through the other control nodes. The last control node has nothing to leave.
pub async fn leave(settings: &Settings) -> anyhow::Result<()> {
    leave_on(&Machine, settings).await
}

pub(crate) async fn leave_on(host: &impl ResetHost, settings: &Settings) -> anyhow::Result<()> {
    // The agent's list may be stale, so prefer the cluster's.
    if let Some(nodes) = host.current_control_nodes(settings).await {
        host.save_servers(&settings.layout, &Servers::new(settings, &nodes))?;
    }
    let mut nodes = host.other_control_nodes(settings);
    if nodes.is_empty() {
        return Ok(());
    }
    if settings.has_store() {
        let _turn = host.take_turn(settings).await?;
        host.say("reset", "Removing this node's store member".to_owned());
        nodes.push(settings.api_address());
        let store = Store::on(settings, &nodes);
        host.retry(LIMIT, async || host.remove_own_member(&store, settings))
            .await?;
    }
    let name = &settings.node.name;
    if let Err(error) = host
        .retry(LIMIT, async || host.unregister_self(settings).await)
        .await
    {
        host.warn(format!(
            "{error:#}; run 'kubeadm remove-control-node {name}' on another control node"
        ));
    }
    // A repeated reset may no longer have the keys to ask anyone.
    host.remove(&settings.layout.api_servers())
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
