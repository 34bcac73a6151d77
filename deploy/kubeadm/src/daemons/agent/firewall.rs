//! Keeps kubeadm's firewall rules in line with the node's settings, its add-ons and the other nodes' addresses.

use std::time::Duration;

use keelson_rules::node_addresses::routing_ips;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

use super::duty::Run;
use super::state::Cache;
use crate::io::watch::Listing;
use crate::model::firewall::peers;
use crate::model::holds;
use crate::operations::{firewall, node_addresses};
use crate::render::firewall::Obsolete;

/// How long the first pass waits for the list of add-ons. Without it, rules are only added.
const ADDONS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Batches the events of many nodes.
const BATCH_PERIOD: Duration = Duration::from_secs(2);

pub(super) async fn update(run: &Run) -> anyhow::Result<()> {
    let mut changes = run.enabled_addons.subscribe();
    _ = tokio::time::timeout(ADDONS_WAIT_MAX, changes.wait_for(Option::is_some)).await;
    loop {
        let (own, addons) = (run.settings.clone(), changes.borrow_and_update().clone());
        // While the add-ons are held, the installed ones can differ from the list.
        let updated =
            spawn_blocking(
                move || match addons.filter(|_| !holds::is_held(&own.layout, holds::ADDONS)) {
                    Some(addons) => firewall::follow(&own, &addons, Obsolete::Remove),
                    None => firewall::follow(&own, &firewall::installed_addons(&own.layout), Obsolete::Keep),
                },
            );
        let commands = updated.await??;
        if let Some(first) = commands.first() {
            let message = format!(
                "Ran {} firewall commands, the first being: {first}",
                commands.len()
            );
            run.record("FirewallUpdated", &message).await;
        }
        run.wait(changes.changed()).await.transpose()?;
    }
}

/// A worker watches the Nodes only if kubeadm manages its firewall.
pub(super) async fn follow_nodes(run: &Run) -> anyhow::Result<()> {
    let layout = &run.settings.layout;
    let listing = Listing::of_permissions([layout.conf_dir().as_path()])?;
    while !firewall::is_managed(layout) {
        run.wait(listing.next_event()).await.transpose()?;
    }
    drop(listing);
    let start = async || {
        let nodes = match run.settings.node.control_plane {
            true => run.nodes().objects.clone(),
            false => node_addresses::watch(&run.settings).await?,
        };
        anyhow::Ok(Cache::new(nodes, |old, new| routing_ips(old) == routing_ips(new)))
    };
    let nodes = run.kept(OnceCell::new).get_or_try_init(start).await?;
    let mut changes = nodes.synced().await;
    loop {
        if firewall::is_managed(layout) {
            peers::record(layout, node_addresses::of(&nodes.objects))?;
            run.enabled_addons.send_modify(|_| {});
        }
        run.wait(changes.changed()).await.transpose()?;
        run.pause(BATCH_PERIOD).await;
        changes.mark_unchanged();
    }
}
