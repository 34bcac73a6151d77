//! What the controller reads from a table. It is kept by host, and joined only on request.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use keelson_controller::Note;

use super::table::{CertificateUse, Report, Table};
use super::tenant::Admitted;
use crate::routing::backend::Backend;
use crate::routing::election;
use crate::routing::hosts::{age, namespace, rule_hosts};
use crate::routing::path::is_challenge;
use crate::routing::warnings::Warnings;

impl Table {
    pub fn warnings(&self) -> impl Iterator<Item = Note> {
        let mut joined = Warnings::default();
        self.admitted()
            .filter(|one| !one.is_solver)
            .for_each(|one| self.report_hosts(one, &mut joined));
        let troubled = self
            .reports
            .iter()
            .filter(|(_, report)| !report.warnings.notes.is_empty());
        for report in BTreeMap::from_iter(troubled).into_values() {
            joined.merge(&report.warnings);
        }
        let of_tenants = self.tenants.values().flat_map(|tenant| tenant.warnings());
        self.setting_warnings
            .iter()
            .cloned()
            .chain(joined.notes)
            .chain(of_tenants.cloned())
    }

    /// The problems that concern the hosts of an Ingress together.
    fn report_hosts(&self, admitted: &Admitted, warnings: &mut Warnings) {
        let Admitted { ingress, options, .. } = admitted;
        let (own, chosen) = (namespace(ingress), self.settings.hostless_namespaces.as_ref());
        if chosen.is_some_and(|chosen| !chosen.contains(own)) && rule_hosts(ingress).all(str::is_empty) {
            let message =
                "Unlisted hosts are not served: this namespace is not in the setting hostless-namespaces";
            warnings.add(ingress, "HostConflict", message);
        }
        let is_affected = options.passthrough || options.client_auth.is_set() || options.app_root.is_some();
        if !is_affected || options.block.is_some() {
            return;
        }
        let is_guest =
            rule_hosts(ingress).any(|host| self.owners.get(host).is_none_or(|owner| owner.namespace != own));
        let has_no_host = rule_hosts(ingress).next().is_none() || rule_hosts(ingress).any(str::is_empty);
        if options.passthrough && (is_guest || has_no_host) {
            let message = "ssl-passthrough needs a host that this namespace owns";
            warnings.add(ingress, "AccessBlocked", message);
        } else if options.client_auth.is_set() && has_no_host {
            let message = "Clients are asked for a certificate only by rules with a host";
            warnings.add(ingress, "AccessBlocked", message);
        } else if options.app_root.is_some() && (is_guest || has_no_host) {
            let message = "app-root needs a host that this namespace owns";
            warnings.add(ingress, "AnnotationIgnored", message);
        }
    }

    /// A note for each rule that matches fewer paths than it does in ingress-nginx.
    pub(crate) fn narrower_rules(&self) -> Vec<Note> {
        let sites = self
            .sites
            .iter()
            .map(|(host, site)| (host.as_str(), &site.routes[..]));
        let mut notes = Vec::new();
        for (host, routes) in sites.chain([("", &*self.hostless)]) {
            for route in routes
                .iter()
                .filter(|route| !route.options.like_nginx && route.is_wider_in_nginx())
            {
                let path = route.reading.as_ref().map(|reading| reading.text());
                let Some(path) = path
                    .filter(|path| !is_challenge(path))
                    .map(String::from_utf8_lossy)
                else {
                    continue;
                };
                let ingress = Ingress {
                    metadata: route.source.metadata().clone(),
                    ..Ingress::default()
                };
                let message = format!(
                    "{host}{path} matches more paths in ingress-nginx; set compatibility: ingress-nginx"
                );
                notes.push(Note::warning(&ingress, "PathDiffers", message));
            }
        }
        notes
    }

    /// The backends of all rules whose host is accepted.
    pub(crate) fn backend_uses(&self) -> impl Iterator<Item = (&Ingress, &Arc<Backend>)> {
        self.admitted().flat_map(move |one| {
            let excludes = move |report: &Report| report.excluded.contains_key(namespace(&one.ingress));
            let rules = rule_hosts(&one.ingress).zip(&one.rules);
            let accepted = rules
                .filter(move |(host, _)| one.is_solver || !self.reports.get(*host).is_some_and(excludes));
            let backends = accepted
                .flat_map(|(_, paths)| paths)
                .filter_map(|path| path.action.backend());
            backends
                .chain(one.default_action.backend())
                .map(|backend| (one.ingress.as_ref(), backend))
        })
    }

    /// The Secrets of `certificate_uses`, in no order.
    pub(crate) fn tls_secrets(&self) -> impl Iterator<Item = &Key> {
        self.reports
            .values()
            .flat_map(|report| &report.certificate_uses)
            .map(|used| &used.secret)
    }

    /// Those of the oldest Ingress first, and the inherited ones last.
    pub(crate) fn certificate_uses(&self) -> Vec<&CertificateUse> {
        let mut uses = Vec::new();
        for report in self.reports.values() {
            let is_inherited = report.inherits_certificate;
            for used in &report.certificate_uses {
                uses.push((
                    (
                        is_inherited,
                        (!is_inherited).then(|| age(&used.ingress)),
                        &used.host,
                    ),
                    used,
                ));
            }
        }
        uses.sort_by_key(|(rank, _)| *rank);
        uses.into_iter().map(|(_, used)| used).collect()
    }

    /// For each pattern that other namespaces wait for, the earliest time at which they can have claimed it.
    pub(crate) fn awaited(&self) -> HashMap<&str, Timestamp> {
        election::earliest(
            self.reports
                .values()
                .flat_map(|report| report.excluded.values().flatten()),
        )
    }
}
