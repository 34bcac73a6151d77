//! Follows the cluster's endpoint when the one in `admin.conf` is dead, as after the first control node has moved.

use std::time::Duration;

use anyhow::Context;

use super::duty::{Run, ShownElsewhere};
use crate::certificates::kubeconfig;
use crate::host::certs;
use crate::model::cluster::Cluster;
use crate::model::settings::Settings;
use crate::operations::api;

const ATTEMPT_LIMIT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let checks = &run.findings.checks;
    loop {
        // The cluster names its old endpoint while a new one is on trial.
        run.until_upgrade_ends().await;
        if checks.has_endpoint_failed() {
            let outcome = tokio::time::timeout(ATTEMPT_LIMIT, follow(run)).await;
            outcome.context(ShownElsewhere)?.context(ShownElsewhere)?;
            run.pause(PAUSE).await;
        }
        run.wait(checks.endpoint_failed.notified()).await;
    }
}

/// Does nothing unless the cluster now has another endpoint than this node's settings, and that one works.
async fn follow(run: &Run) -> anyhow::Result<()> {
    let settings = &*run.settings;
    let (layout, cluster) = (
        &settings.layout,
        Cluster::fetch(&api::admin(settings).await?).await?,
    );
    let moved = Settings {
        cluster,
        ..settings.clone()
    };
    if moved.cluster.config.control_plane_endpoint.is_none() || moved.endpoint() == settings.endpoint() {
        return Ok(());
    }
    api::probe(&api::connect(&layout.conf("admin"), Some(&moved.server())).await?).await?;
    let message = format!(
        "Pointed admin.conf at the cluster's new endpoint {}",
        moved.endpoint()
    );
    tokio::task::spawn_blocking(move || {
        let _lock = certs::lock(&moved.layout)?;
        let mut files = ["admin", "super-admin"]
            .into_iter()
            .filter(|file| moved.layout.conf(file).exists());
        files.try_for_each(|file| kubeconfig::retarget(&moved, file))
    })
    .await??;
    run.record("EndpointFollowed", &message).await;
    Ok(())
}
