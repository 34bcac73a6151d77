//! Keeps kubeadm's firewall rules in line with the node's settings, its add-ons and the other nodes' addresses.

use std::sync::Arc;

use keelson_client::Event;
use kube::Client;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;

use super::config_maps::SLOW_PASS_INTERVAL;
use super::holds::unless_held;
use super::{Failures, RETRY_DELAY, repeat};
use crate::io::watch::Listing;
use crate::model::addons::optional::Optional;
use crate::model::firewall::peers;
use crate::model::holds;
use crate::model::settings::Settings;
use crate::operations::{firewall, node_addresses, repairs};
use crate::render::firewall::Obsolete;

/// The add-ons that are enabled for this node, once the API has named them.
pub(super) type Enabled = watch::Sender<Option<Vec<Optional>>>;

pub(super) async fn run(client: &Client, settings: &Arc<Settings>, enabled: &Enabled, failures: &Failures) {
    tokio::join!(
        repeat("update the firewall", RETRY_DELAY * 10, async || {
            unless_held(
                settings,
                holds::FIREWALL,
                update(client, settings, enabled, failures),
            )
            .await
        }),
        repeat("follow the nodes' addresses", RETRY_DELAY * 3, async || {
            follow_nodes(settings, enabled).await
        }),
    );
}

async fn update(
    client: &Client,
    settings: &Arc<Settings>,
    enabled: &Enabled,
    failures: &Failures,
) -> anyhow::Result<()> {
    let mut changes = enabled.subscribe();
    // The API usually answers at once. Without it, rules are only added.
    _ = tokio::time::timeout(RETRY_DELAY * 10, changes.wait_for(Option::is_some)).await;
    loop {
        let (own, addons) = (settings.clone(), changes.borrow_and_update().clone());
        let updated = spawn_blocking(move || match addons {
            Some(addons) => firewall::follow(&own, &addons, Obsolete::Remove),
            None => firewall::follow(&own, &firewall::installed_addons(&own.layout), Obsolete::Keep),
        });
        let commands = failures.note("firewall", updated.await?)?;
        if let Some(first) = commands.first() {
            let message = format!(
                "Ran {} firewall commands, the first being: {first}",
                commands.len()
            );
            repairs::record_on_node(client, settings, "FirewallUpdated", &message).await;
        }
        if let Ok(changed) = tokio::time::timeout(SLOW_PASS_INTERVAL, changes.changed()).await {
            changed?;
        }
    }
}

/// Only a node whose firewall kubeadm manages watches the Nodes.
async fn follow_nodes(settings: &Settings, enabled: &Enabled) -> anyhow::Result<()> {
    let layout = &settings.layout;
    let listing = Listing::of_permissions([layout.conf_dir().as_path()])?;
    while !firewall::is_managed(layout) {
        listing.next_event().await?;
    }
    drop(listing);
    let (nodes, changed) = (node_addresses::watch(settings).await?, Arc::new(Notify::new()));
    let wake = changed.clone();
    nodes.on(move |event| {
        if !matches!(event, Event::Modified { old, new } if old.status == new.status) {
            wake.notify_one();
        }
    });
    nodes.synced().await;
    // It never returns from here on, because the watch cannot be ended.
    repeat("record the nodes' addresses", RETRY_DELAY * 2, async || {
        if firewall::is_managed(layout) {
            peers::record(layout, node_addresses::of(&nodes))?;
            enabled.send_modify(|_| {});
        }
        changed.notified().await;
        Ok(())
    })
    .await;
    Ok(())
}
