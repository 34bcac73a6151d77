//! The steps from earlier releases. Each is retried until it is done, and runs again if the store returns to an
//! earlier state.

use keelson_base::version::MINOR;
use keelson_client::Cache;

use super::duty::Run;
use crate::operations::addons::{manifest, selection};
use crate::operations::{legacy, policies, rights, seals, versions};

/// Runs a step when the agent starts, as it does after an upgrade and after `kubeadm restore`. A snapshot can also be
/// restored under a running agent. That forces its watches to list again, so each later list repeats the step.
async fn migrate(run: &Run, step: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut progress = run.nodes().objects.follow();
    loop {
        run.until_upgrade_ends().await;
        let lists = progress.borrow().lists_done.max(1);
        step().await?;
        run.wait_for(progress.wait_for(|now| now.lists_done > lists))
            .await?;
    }
}

pub(super) async fn reduce_rights(run: &Run) -> anyhow::Result<()> {
    migrate(run, async || rights::reduce(&run.client, &run.settings).await).await
}

pub(super) async fn replace_policies(run: &Run) -> anyhow::Result<()> {
    migrate(run, async || {
        run.lasting(policies::replace(&run.client, &run.settings)).await
    })
    .await
}

pub(super) async fn replace_seals(run: &Run) -> anyhow::Result<()> {
    migrate(run, async || {
        seals::replace_exposed(&run.client, &run.settings.layout).await
    })
    .await
}

pub(super) async fn revoke_shared_rights(run: &Run) -> anyhow::Result<()> {
    migrate(run, async || {
        run.lasting(legacy::revoke_shared(&run.client, &run.settings))
            .await
    })
    .await
}

/// After the last node of a minor upgrade, adds the objects that older nodes could not serve, and records the version.
pub(super) async fn complete_minor_upgrade(run: &Run) -> anyhow::Result<()> {
    let client = &run.client;
    run.follow_config_map(versions::CONFIG_MAP, async |found, _| {
        if !found.as_ref().is_some_and(versions::is_outdated) {
            return Ok(());
        }
        run.until_upgrade_ends().await;
        run.lasting(versions::wait_for_all_nodes(client)).await?;
        // The version comes last, so that an interruption repeats this.
        for addon in selection::fetch(client).await?.unwrap_or_default() {
            manifest::update_at(client, &run.settings, &addon, MINOR).await?;
        }
        versions::raise(client).await
    })
    .await
}
