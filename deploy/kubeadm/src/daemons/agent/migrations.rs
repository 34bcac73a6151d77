//! The steps from earlier releases. They run at each start of a control node's agent, so after an upgrade and after a
//! restore alike, and are retried until they are done.

use keelson_base::version::MINOR;

use super::duty::Run;
use crate::operations::addons::{manifest, selection};
use crate::operations::{legacy, policies, rights, seals, versions};

pub(super) async fn reduce_rights(run: &Run) -> anyhow::Result<()> {
    rights::reduce(&run.client, &run.settings).await
}

pub(super) async fn replace_policies(run: &Run) -> anyhow::Result<()> {
    run.lasting(policies::replace(&run.client, &run.settings)).await
}

pub(super) async fn replace_seals(run: &Run) -> anyhow::Result<()> {
    seals::replace_exposed(&run.client, &run.settings.layout).await
}

pub(super) async fn revoke_shared_rights(run: &Run) -> anyhow::Result<()> {
    run.lasting(legacy::revoke_when_unused(&run.client, &run.settings))
        .await
}

/// After the last node of a minor upgrade, adds the objects that older nodes could not serve, and records the version.
pub(super) async fn complete_minor_upgrade(run: &Run) -> anyhow::Result<()> {
    let client = &run.client;
    run.follow_config_map(versions::CONFIG_MAP, async |found, _| {
        if !found.as_ref().is_some_and(versions::is_outdated) {
            return Ok(());
        }
        run.lasting(versions::wait_for_all_nodes(client)).await?;
        // The version comes last, so that an interruption repeats this.
        for addon in selection::fetch(client).await?.unwrap_or_default() {
            manifest::update_at(client, &run.settings, &addon, MINOR).await?;
        }
        versions::raise(client).await
    })
    .await
}
