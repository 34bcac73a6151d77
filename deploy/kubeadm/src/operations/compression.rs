//! Turns the store's compression on once no control node can be rolled back to a release that cannot read it.

use super::{api, upgraded};
use crate::host::store_client::Store;
use crate::io::output::{say, warn};
use crate::io::text;
use crate::model::settings::Settings;

/// For a store that has just been created. A failure only costs disk space, so it is a warning.
pub(crate) fn enable(settings: &Settings) {
    if settings.has_store() {
        report(Store::of(settings).compress_unless_chosen());
    }
}

/// For a node whose own upgrade can no longer be rolled back.
pub(crate) async fn enable_after_upgrade(settings: &Settings) {
    if !settings.has_store() {
        return;
    }
    match others_are_upgraded(settings).await {
        Ok(true) => enable(settings),
        Ok(false) => {}
        Err(error) => report(Err(error)),
    }
}

async fn others_are_upgraded(settings: &Settings) -> anyhow::Result<bool> {
    let client = api::any_admin(settings).await?;
    Ok(upgraded::other_old_control_node(&client, settings)
        .await?
        .is_none())
}

fn report(changed: anyhow::Result<bool>) {
    match changed {
        Ok(true) => say("etcd", "Turned on the store's compression"),
        Ok(false) => {}
        Err(error) => warn(format!(
            "cannot turn on the store's compression; run 'kube-store compression on' later: {}",
            text::describe(&error)
        )),
    }
}
