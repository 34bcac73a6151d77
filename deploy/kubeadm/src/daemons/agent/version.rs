//! Completes a minor upgrade after its last node: adds the objects that older nodes could not serve, and records the version.

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_base::version::MINOR;
use kube::Client;

use crate::model::settings::Settings;
use crate::operations::addons::{manifest, selection};
use crate::operations::versions;

/// Does nothing unless this version of `kubeadm-config` states an earlier minor version.
pub(super) async fn complete_upgrade(
    client: &Client,
    settings: &Settings,
    found: Option<ConfigMap>,
) -> anyhow::Result<()> {
    if !found.as_ref().is_some_and(versions::is_outdated) {
        return Ok(());
    }
    versions::wait_for_all_nodes(client).await?;
    // The version comes last, so that an interruption repeats this.
    for addon in selection::fetch(client).await?.unwrap_or_default() {
        manifest::update_at(client, settings, &addon, MINOR).await?;
    }
    versions::raise(client).await
}
