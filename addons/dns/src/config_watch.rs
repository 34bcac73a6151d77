//! Follows the `kube-dns` ConfigMap. An invalid version is logged and the previous one stays in effect.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::changes::{Change, changes, namespaced_key};
use kube::runtime::watcher;
use kube::{Api, Client};

use crate::config::Config;
use crate::publish::{NAMESPACE, SERVICE};
use crate::server::Server;

const PERMISSION_RETRY: Duration = Duration::from_secs(30);

/// Applies the current version, then follows changes in the background. Missing permission is not an error, because the
/// role that 0.1.0 created lacks it.
pub async fn start(client: &Client, server: Arc<Server>) {
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    match api.get_opt(SERVICE).await {
        Ok(map) => apply(&server, map.unwrap_or_default()),
        Err(kube::Error::Api(status)) => {
            tracing::warn!("using the default configuration: {}", status.message)
        }
        Err(error) => {
            tracing::warn!(%error, "cannot read ConfigMap {NAMESPACE}/{SERVICE}; using the defaults")
        }
    }
    tokio::spawn(async move {
        while matches!(api.get_opt(SERVICE).await, Err(kube::Error::Api(status)) if status.code == 403) {
            tokio::time::sleep(PERMISSION_RETRY).await;
        }
        let only = watcher::Config::default().fields(&format!("metadata.name={SERVICE}"));
        let mut changes = changes(api, only, namespaced_key);
        while let Some(change) = changes.next().await {
            match change {
                Change::Applied(map) => apply(&server, map),
                Change::Gone(_) => apply(&server, ConfigMap::default()),
                Change::Synced => {}
            }
        }
    });
}

fn apply(server: &Server, map: ConfigMap) {
    match Config::parse(&map.data.unwrap_or_default()) {
        Ok(config) => server.forwarder.configure(config),
        Err(error) => tracing::error!("ignoring invalid ConfigMap {NAMESPACE}/{SERVICE}: {error}"),
    }
}
