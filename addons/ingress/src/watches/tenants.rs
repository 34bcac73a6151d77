//! Compiles the Ingresses of one namespace.

use std::collections::BTreeSet;

use super::Watches;
use super::lanes::Work;
use crate::ingress::tenant::{Tenant, TenantCompiler};
use crate::program::COMPONENT;
use crate::routing::backend;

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
        let is_affected = |tenant: &Tenant| {
            tenant
                .authenticators
                .keys()
                .any(|(service, _)| changed.contains(&service.namespace))
        };
        let referrers = Vec::from_iter(
            self.tenants
                .lock()
                .iter()
                .filter(|(_, tenant)| is_affected(tenant))
                .map(|(name, _)| name.clone()),
        );
        changed.extend(referrers);
        if changed.contains(COMPONENT) {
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
        compiler.resolve(
            &services,
            &self.slices.namespace(namespace),
            &self.proxy_ports(),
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
        // After the tenant is published, so that `changed` misses no change to them.
        self.resolve_authenticators(
            &compiler.tenant,
            namespace,
            configuration.settings.limit_factor(namespace),
        );
        self.endpoints_updated.send_replace(());
        !is_gone
    }
}

impl Watches {
    fn resolve_authenticators(&self, tenant: &Tenant, namespace: &str, limit_factor: usize) {
        for target in tenant.authenticator_namespaces() {
            let services = self.services.namespace(target);
            let shared = tenant.admit_authenticators(namespace, target, &services);
            if !shared.is_empty() {
                backend::update_all(
                    shared.into_iter(),
                    &services,
                    &self.slices.namespace(target),
                    &self.proxy_ports(),
                    limit_factor,
                );
            }
        }
    }
}
