//! The phases that only a joining control node runs.

use anyhow::Context;

use super::found;
use crate::certificates::{kubeconfig, pki};
use crate::host::store_client::Store;
use crate::io::files;
use crate::io::output::say;
use crate::model::servers::Servers;
use crate::model::store;
use crate::operations::{api, cluster, encryption};
use crate::phase::{Run, certs};
use crate::render::units;

pub async fn shared_keys(run: &mut Run, _: &str) -> anyhow::Result<()> {
    crate::operations::shared_keys::write(&run.settings, &found(run)?.keys)
}

pub async fn certificates(run: &mut Run, _: &str) -> anyhow::Result<()> {
    pki::leaves(&run.settings)?
        .iter()
        .try_for_each(|leaf| certs::ensure_leaf(&run.settings, leaf))
}

pub async fn kubeconfigs(run: &mut Run, _: &str) -> anyhow::Result<()> {
    kubeconfig::identities(&run.settings)
        .iter()
        // `register` issues the agent's, once it has its rights.
        .filter(|identity| !["super-admin", kubeconfig::AGENT_CONF].contains(&identity.file))
        .try_for_each(|identity| certs::ensure_kubeconfig(&run.settings, identity))
}

/// Lists this node before it takes part in anything, so that `reset` and a key rotation know about it.
async fn register(run: &mut Run) -> anyhow::Result<kube::Client> {
    let settings = &run.settings;
    let found = run
        .found
        .as_mut()
        .context("the cluster has not been discovered")?;
    Servers::new(settings, &found.control_nodes).write(&settings.layout)?;
    let client = api::retry(settings.node.timeouts.store(), async || {
        crate::operations::identity::establish(settings).await?;
        api::admin_of_other_node(settings).await
    })
    .await?;
    found.registered = true;
    api::retry(settings.node.timeouts.store(), async || {
        cluster::register(&client, &settings.node.name, settings.api_address()).await
    })
    .await?;
    Ok(client)
}

/// A learner does not count towards the quorum, so a member that fails to start cannot stop the cluster.
pub async fn join_store(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    if !run.settings.has_store() {
        return Ok(());
    }
    if run.settings.node.initial_cluster.is_some() {
        // An interrupted join may have promoted this member already, and the quorum may depend on it.
        run.install(&["kube-store"])?;
        run.start_queued()?;
    } else {
        // It may have been copied from another node along with the keys.
        files::remove_file(&store::id_file(&run.settings.layout))?;
    }
    register(run).await?;
    add_member(run, phase).await
}

/// Adds this node's member as a learner, starts it and promotes it.
pub(crate) async fn add_member(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    let (node, limit) = (run.settings.node.clone(), run.settings.node.timeouts.store());
    let store = Store::on(&run.settings, &Servers::other_control_nodes(&run.settings));
    say(phase, "Adding a store member as a learner");
    let added = api::retry(limit, async || store.add_learner(&node.name, node.address)).await?;
    if run.settings.node.initial_cluster.as_ref() != Some(&added.initial_cluster) {
        run.settings.node.initial_cluster = Some(added.initial_cluster);
        run.install(&["kube-store"])?;
        run.start_queued()?;
    }
    api::retry(limit, async || store.promote(&added.member.id))
        .await
        .with_context(|| {
            format!(
                "the new member did not catch up: check port 2380 and {}",
                run.settings.log_of("kube-store")
            )
        })?;
    say(phase, "Promoted the learner to a voting member");
    Ok(())
}

pub async fn start(run: &mut Run, _: &str) -> anyhow::Result<()> {
    let client = register(run).await?;
    encryption::fetch(&client, &run.settings).await?;
    run.install(&units::CONTROL_PLANE[1..])
}
