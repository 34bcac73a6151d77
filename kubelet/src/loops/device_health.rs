//! Passes changes of devices' health on to the pods.

use crate::resources::devices::claims::Claims;
use crate::resources::devices::plugins::DevicePlugins;
use std::sync::Arc;
use std::time::Duration;

/// Keeps a flapping device from flooding the API server with statuses.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(crate) async fn run(plugins: Arc<DevicePlugins>, claims: Claims, notify_pods: impl Fn()) {
    let (mut of_plugins, mut of_drivers) = (plugins.subscribe(), claims.health_changes());
    loop {
        notify_pods();
        tokio::time::sleep(INTERVAL_MIN).await;
        tokio::select! {
            // The senders live in the arguments.
            _ = of_plugins.changed() => {}
            _ = of_drivers.changed() => {}
        }
    }
}
