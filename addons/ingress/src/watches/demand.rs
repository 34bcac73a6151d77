//! Decides when the proxy takes the ports for Ingresses. Until then, another program can have them.

use kube::ResourceExt;

use super::Watches;
use crate::program::COMPONENT;
use crate::routing::proxy_ports::OPEN_PORTS_ANNOTATION;

const ON_FIRST_INGRESS: &str = "on-first-ingress";

impl Watches {
    pub(crate) fn needs_ports(&self) -> bool {
        let services = self.services.namespace(COMPONENT);
        let choice = services
            .get(COMPONENT)
            .and_then(|service| service.annotations().get(OPEN_PORTS_ANNOTATION));
        let table = self.state.table();
        choice.is_none_or(|choice| choice != ON_FIRST_INGRESS)
            || table.tenants.values().any(|tenant| !tenant.admitted.is_empty())
    }

    pub(crate) async fn wait_until_ports_are_needed(&self) {
        let (mut routes, mut services) = (
            self.routes_updated.subscribe(),
            self.endpoints_updated.subscribe(),
        );
        while !self.needs_ports() {
            tokio::select! {
                _ = routes.changed() => {}
                _ = services.changed() => {}
            }
        }
    }
}
