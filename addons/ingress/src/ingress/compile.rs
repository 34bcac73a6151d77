//! Joins the compiled namespaces into a routing table. A problem affects only its own rule and becomes a warning.
//!
//! Only the hosts that a change affects are compiled again. The new table shares the others with its predecessor.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;

use super::claims::{Inputs, Ownership};
use super::index::{Index, Scope};
use super::record::Record;
use super::rules::{Builder, Part};
use super::table::{ByHost, Table};
use super::tenant::{Admitted, Tenants};
use crate::routing::configuration::Configuration;
use crate::routing::hosts::{has_hostless_part, namespace, rule_hosts};

/// What one table passes on to the next.
#[derive(Default)]
pub struct Compiler {
    /// The last table. Its owners protect a host until the controller has recorded them.
    table: Table,
    index: Index,
    hosts_with_tls_options: usize,
}

impl Compiler {
    /// `record` has the ConfigMaps in the add-on's namespace.
    pub fn compile(
        &mut self,
        configuration: &Configuration,
        tenants: Tenants,
        record: Vec<Arc<ConfigMap>>,
    ) -> Table {
        self.take_changes(configuration, tenants, Record::read(record));
        let scope = self.index.take_scope(&configuration.settings.reservations);
        let mut part = self.build(&scope);
        scope.iter().for_each(|host| self.replace(host, &mut part));
        self.table.has_tls_options = self.hosts_with_tls_options > 0;
        self.table.clone()
    }

    /// A compiler that knows nothing but the hosts that `table` granted, and so compiles everything.
    #[cfg(test)]
    pub(super) fn after(table: &Table) -> Self {
        let mut compiler = Self::default();
        compiler.table.owners = table.owners.clone();
        table.owners.keys().for_each(|host| compiler.index.mark(host));
        compiler
    }

    fn take_changes(&mut self, configuration: &Configuration, tenants: Tenants, record: Record) {
        let Self { table, index, .. } = self;
        index.update_tenants(&table.tenants, &tenants);
        index.update_record(&table.record, &record);
        if !Arc::ptr_eq(&table.settings, &configuration.settings) {
            index.mark_all();
        }
        let established = record.hostless_namespaces().unwrap_or_else(|| {
            let hostless = index
                .ingresses_of("")
                .filter(|one| has_hostless_part(&one.ingress));
            hostless.map(|one| namespace(&one.ingress).to_owned()).collect()
        });
        if established != table.unlisted.established {
            table.unlisted.established = established;
            index.mark("");
        }
        table.settings = configuration.settings.clone();
        table.setting_warnings.clone_from(&configuration.warnings);
        (table.tenants, table.record) = (Arc::new(tenants), Arc::new(record));
    }

    fn build(&self, scope: &Scope) -> Part {
        let admitted = self.index.ingresses(scope);
        let (solvers, served): (Vec<_>, Vec<_>) = admitted.into_iter().partition(|one| one.is_solver);
        let recorded = self.index.recorded(scope);
        let ownership = Ownership::new(&Inputs {
            scope,
            served: &served,
            tenants: &self.table.tenants,
            recorded: &recorded,
            previous: &self.table.owners,
            reservations: &self.table.settings.reservations,
        });
        let mut builder = Builder::new(&self.table, scope, ownership);
        add_ingresses(&mut builder, served.clone());
        solvers
            .into_iter()
            .for_each(|solver| builder.add_challenges(solver));
        builder.finish()
    }

    /// Replaces all that the table has about `host`.
    fn replace(&mut self, host: &str, part: &mut Part) {
        let Self { table, index, .. } = self;
        let [before, after] = [table.owners.get(host), part.owners.get(host)].map(|owner| owner?.granted());
        // What this table grants is an input of the next one.
        if before != after && index.settled_owner(host, &table.settings.reservations).is_none() {
            index.mark(host);
        }
        if let Some(report) = table.reports.get(host) {
            self.hosts_with_tls_options -= usize::from(report.has_tls_options);
            report
                .holder
                .iter()
                .for_each(|holder| table.unlisted.count(host, holder, -1));
        }
        if let Some(report) = part.reports.get(host) {
            self.hosts_with_tls_options += usize::from(report.has_tls_options);
            report
                .holder
                .iter()
                .for_each(|holder| table.unlisted.count(host, holder, 1));
        }
        set(&mut table.sites, host, part.sites.remove(host));
        set(&mut table.challenges, host, part.challenges.remove(host));
        set(&mut table.certificates, host, part.certificates.remove(host));
        set(&mut table.owners, host, part.owners.remove(host));
        set(&mut table.reports, host, part.reports.remove(host));
        if host.is_empty() {
            table.hostless = std::mem::take(&mut part.hostless).into();
        }
    }
}

fn set<T>(map: &mut ByHost<T>, host: &str, value: Option<T>) {
    match value {
        Some(value) => map.insert_mut(host.to_owned(), value),
        None => _ = map.remove_mut(host),
    }
}

fn add_ingresses<'a>(builder: &mut Builder<'a>, mut ingresses: Vec<&'a Admitted>) {
    ingresses
        .iter()
        .for_each(|one| builder.add_hosts(&one.ingress, &one.options));
    builder.inherit_certificates();
    // Of two equal rules the first wins: a dedicated default backend, and a primary Ingress over its canary.
    ingresses.sort_by_cached_key(|one| {
        (
            one.options.canary.enabled,
            rule_hosts(&one.ingress).next().is_some(),
        )
    });
    ingresses.into_iter().for_each(|one| builder.add_rules(one));
}
