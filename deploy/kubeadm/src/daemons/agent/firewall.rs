//! Keeps kubeadm's firewall rules in line with the node's settings and add-ons.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::{Failures, RETRY_DELAY, repeat};
use crate::model::addons::optional::Optional;
use crate::model::settings::Settings;
use crate::operations::firewall;
use crate::render::firewall::Obsolete;

/// The add-ons that are enabled for this node, once the API has named them.
pub(super) type Enabled = watch::Sender<Option<Vec<Optional>>>;

pub(super) async fn run(settings: &Arc<Settings>, enabled: &Enabled, failures: &Failures) {
    repeat("update the firewall", RETRY_DELAY * 10, async || {
        let mut changes = enabled.subscribe();
        // The API usually answers at once. Without it, rules are only added.
        _ = tokio::time::timeout(RETRY_DELAY * 10, changes.wait_for(Option::is_some)).await;
        loop {
            let (settings, addons) = (settings.clone(), changes.borrow_and_update().clone());
            let updated = spawn_blocking(move || match addons {
                Some(addons) => firewall::follow(&settings, &addons, Obsolete::Remove),
                None => firewall::follow(
                    &settings,
                    &firewall::installed_addons(&settings.layout),
                    Obsolete::Keep,
                ),
            });
            failures.note("firewall", updated.await?)?;
            changes.changed().await?;
        }
    })
    .await;
}
