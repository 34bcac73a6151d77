//! Joins the compiled namespaces into a routing table. A problem affects only its own rule and becomes a warning.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;

use super::Table;
use super::configuration::Configuration;
use super::hosts::{has_hostless_part, namespace, rule_hosts};
use super::ownership::{Inputs, Ownership};
use super::record::Record;
use super::rules::Builder;
use super::tenant::{Admitted, Tenant};
use super::unlisted::Unlisted;

/// By namespace.
pub type Tenants = BTreeMap<String, Arc<Tenant>>;

/// What one table passes on to the next.
#[derive(Default)]
pub struct Compiler {
    /// Protects a host until the controller has recorded its owner.
    granted: BTreeMap<String, String>,
}

impl Compiler {
    /// `record` has the ConfigMaps in the add-on's namespace.
    pub fn compile(
        &mut self,
        configuration: &Configuration,
        tenants: Tenants,
        record: Vec<Arc<ConfigMap>>,
    ) -> Table {
        let mut table = Table {
            settings: configuration.settings.clone(),
            ..Table::default()
        };
        table.warnings.notes.clone_from(&configuration.warnings);
        let mut admitted = Vec::from_iter(tenants.values().flat_map(|tenant| &tenant.admitted));
        // The sort is stable, so those of one second stay in the order of namespace and name.
        admitted.sort_by_key(|one| {
            one.ingress
                .metadata
                .creation_timestamp
                .as_ref()
                .map(|time| time.0)
        });
        let (solvers, served): (Vec<_>, Vec<_>) = admitted.into_iter().partition(|one| one.is_solver);
        let record = Record::read(record);
        let recorded = record.entries();
        let ownership = Ownership::new(&Inputs {
            served: &served,
            tenants: &tenants,
            recorded: &recorded,
            granted: &self.granted,
            reservations: &configuration.settings.reservations,
        });
        let established = record.hostless_namespaces().unwrap_or_else(|| {
            let hostless = served.iter().filter(|one| has_hostless_part(&one.ingress));
            hostless.map(|one| namespace(&one.ingress).to_owned()).collect()
        });
        table.unlisted = Unlisted::new(established, &ownership.owners);

        let mut builder = Builder::new(table, ownership, &tenants);
        add_ingresses(&mut builder, served.clone());
        solvers
            .into_iter()
            .for_each(|solver| builder.add_challenges(solver));
        let table = builder.finish();
        let named = table.owners.iter().filter(|(_, owner)| owner.is_named);
        self.granted = named
            .map(|(host, owner)| (host.clone(), owner.namespace.clone()))
            .collect();
        Table {
            tenants,
            record,
            ..table
        }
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
