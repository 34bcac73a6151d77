//! Follows the cluster's endpoint when the one in `admin.conf` is dead, as after the first control node has moved.

use crate::certificates::kubeconfig;
use crate::host::certs;
use crate::model::cluster::Cluster;
use crate::model::settings::Settings;
use crate::operations::api;

/// Does nothing unless the cluster now has another endpoint than this node's settings, and that one works.
pub(super) async fn follow(client: &kube::Client, settings: &Settings) -> anyhow::Result<()> {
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
    crate::operations::repairs::record_on_node(client, settings, "EndpointFollowed", &message).await;
    Ok(())
}
