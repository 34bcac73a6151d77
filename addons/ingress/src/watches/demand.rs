//! Decides when the proxy has the ports for Ingresses. At other times, another program can have them.

use std::time::Duration;

use kube::ResourceExt;

use super::Watches;
use crate::limits::UNUSED_PORTS_HOLD;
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
        self.wait_for_need(true).await;
    }

    pub(crate) async fn wait_until_ports_are_unused(&self) {
        wait_until_unused(|is_needed| self.wait_for_need(is_needed), UNUSED_PORTS_HOLD).await;
    }

    async fn wait_for_need(&self, is_needed: bool) {
        let (mut routes, mut services) = (
            self.routes_updated.subscribe(),
            self.endpoints_updated.subscribe(),
        );
        while self.needs_ports() != is_needed {
            tokio::select! {
                _ = routes.changed() => {}
                _ = services.changed() => {}
            }
        }
    }
}

/// Returns once the ports have not been needed for `hold` without a break.
async fn wait_until_unused<F: Future<Output = ()>>(wait_for_need: impl Fn(bool) -> F, hold: Duration) {
    loop {
        wait_for_need(false).await;
        if tokio::time::timeout(hold, wait_for_need(true)).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::sync::watch;

    use super::*;

    async fn wait_for(need: &watch::Sender<bool>, wanted: bool) {
        _ = need.subscribe().wait_for(|is_needed| *is_needed == wanted).await;
    }

    #[tokio::test]
    async fn ports_are_unused_only_after_the_hold() {
        let need = watch::Sender::new(true);
        let unused = |hold| wait_until_unused(|wanted| wait_for(&need, wanted), hold);
        let (mut short, mut long) = (
            pin!(unused(Duration::ZERO)),
            pin!(unused(Duration::from_secs(3600))),
        );
        assert!(futures::poll!(&mut short).is_pending());
        need.send_replace(false);
        assert!(futures::poll!(&mut long).is_pending());
        short.await;
        need.send_replace(true);
        assert!(futures::poll!(&mut long).is_pending());
    }
}
