//! Waits for a kind that older API servers lack. They start to serve it during an upgrade.

use std::time::Duration;

use keelson_client::Object;
use kube::Client;

/// Discovery cannot be watched, so it is read at this interval while the kind is missing.
const MISSING_PERIOD: Duration = Duration::from_secs(10);
const FAILURE_PERIOD: Duration = Duration::from_secs(1);

/// Returns once the API server serves `K`. Calls `on_missing` after the first answer that it does not.
pub async fn until_served<K: Object>(client: &Client, on_missing: impl Future<Output = ()>) {
    let (mut on_missing, plural) = (Some(on_missing), K::plural(&()));
    loop {
        let is_served = match client.list_api_group_resources(&K::api_version(&())).await {
            Ok(list) => list.resources.iter().any(|resource| resource.name == plural),
            Err(kube::Error::Api(status)) if status.code == 404 => false,
            // The program's watches report outages.
            Err(_) => {
                tokio::time::sleep(FAILURE_PERIOD).await;
                continue;
            }
        };
        if is_served {
            return;
        }
        if let Some(on_missing) = on_missing.take() {
            tracing::info!(
                resource = &*plural,
                "the API server does not serve this resource yet"
            );
            on_missing.await;
        }
        tokio::time::sleep(MISSING_PERIOD).await;
    }
}
