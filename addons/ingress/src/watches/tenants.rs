//! Compiles the Ingresses of one namespace.

use std::collections::BTreeSet;

use super::Watches;
use super::lanes::Work;
use crate::program::COMPONENT;
use crate::routing::proxy_ports::ProxyPorts;
use crate::routing::tenant::TenantCompiler;

impl Work for Watches {
    type State = TenantCompiler;

    fn namespaces(&self) -> BTreeSet<String> {
        self.ingresses.namespaces().into_iter().collect()
    }

    fn has_objects(&self, namespace: &str) -> bool {
        self.ingresses.has_namespace(namespace)
    }

    async fn changed(&self) -> BTreeSet<String> {
        let mut changed = self.changes.take().await;
        if changed.contains(COMPONENT) {
            // Any backend may have become a port of the proxy.
            changed.extend(self.namespaces());
            self.endpoints_updated.send_replace(());
        }
        changed
    }

    fn compile(&self, compiler: &mut TenantCompiler, namespace: &str) -> bool {
        let configuration = self.configuration.borrow().clone();
        let held = self.ingresses.namespace(namespace);
        let is_gone = held.objects.is_empty() && held.overflow.is_none();
        let is_changed = compiler.compile(held, &configuration);
        let services = self.services.namespace(namespace);
        let proxy = ProxyPorts::new(
            &self.slices.namespace(COMPONENT),
            [&self.services.namespace(COMPONENT), &services],
        );
        compiler.resolve(
            &services,
            &self.slices.namespace(namespace),
            &proxy,
            configuration.settings.limit_factor(namespace),
        );
        if is_changed {
            let _previous = match is_gone {
                true => self.tenants.lock().remove(namespace),
                false => self
                    .tenants
                    .lock()
                    .insert(namespace.to_owned(), compiler.tenant.clone()),
            };
            self.table_outdated.notify_one();
        }
        self.endpoints_updated.send_replace(());
        !is_gone
    }
}
