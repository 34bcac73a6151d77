//! The minor version that is served, and the older servers that keep it from rising.

use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use prometheus_client::metrics::gauge::Gauge;

#[derive(Default)]
pub(crate) struct Versions {
    served: Gauge,
    awaited: Family<[(&'static str, String); 1], Gauge>,
}

impl Versions {
    pub(super) fn new(registry: &Registry) -> Self {
        let versions = Self::default();
        registry.register(
            "keelson_apiserver_served_minor_version",
            "Minor version of Kubernetes whose API is served; lower than the server's own during an upgrade",
            versions.served.clone(),
        );
        registry.register(
            "keelson_apiserver_awaited_server",
            "1 for each older API server that keeps this one from serving the API of its own minor version",
            versions.awaited.clone(),
        );
        versions
    }

    pub(crate) fn set(&self, minor: u32, awaited: &[String]) {
        self.served.set(minor.into());
        self.awaited.retain(|[(_, server)]| awaited.contains(server));
        for server in awaited {
            self.awaited.get_or_create(&[("server", server.clone())]).set(1);
        }
    }
}
