//! The Secrets and ConfigMaps that the Gateway API uses, and the certificates that its listeners ask for.

use std::collections::{BTreeMap, BTreeSet};

use keelson_client::Key;
use kube::Resource;

use crate::acme::{Entrance, Wish};
use crate::controller::copies::Outcomes;
use crate::controller::credentials;
use crate::gateway::annotations::Annotations;
use crate::gateway::model::Model;
use crate::gateway::objects::{Cluster, Kind};
use crate::gateway::policy::Policies;
use crate::gateway::problem::Problem;
use crate::routing::frontend::Transport;
use crate::routing::options::secrets::{Purpose, Reference};
use crate::routing::settings::acme::is_for_cert_manager;

#[derive(Default, PartialEq)]
pub struct Uses {
    pub references: BTreeSet<Reference>,
    pub wishes: Vec<Wish>,
}

/// The problem of each reference, if any. A usable one is listed once it has a copy.
#[derive(Default, PartialEq)]
pub struct Checked(BTreeMap<Reference, Option<String>>);

/// The state of a list of references.
pub struct Findings {
    pub first_problem: Option<Problem>,
    pub are_all_invalid: bool,
}

impl Checked {
    pub fn new(uses: &Uses, outcomes: &Outcomes) -> Self {
        let check = |reference: &Reference| {
            let outcome = outcomes.get(reference)?;
            let problem = match &outcome.loaded {
                Err(error) => Some(error.to_string()),
                Ok(_) => outcome.has_copy.then(|| credentials::problem(outcome, false))?,
            };
            Some((reference.clone(), problem))
        };
        Self(uses.references.iter().filter_map(check).collect())
    }

    /// `None` until it is checked.
    pub fn problem(&self, reference: &Reference, reason: &'static str) -> Option<Option<Problem>> {
        let problem = self.0.get(reference)?.as_ref();
        Some(problem.map(|problem| Problem::new(reason, format_args!("{reference} {problem}"))))
    }

    /// `None` until all are checked. An unusable object is reported with `reason`.
    pub fn findings(
        &self,
        references: &[Result<Key, Problem>],
        purpose: Purpose,
        reason: &'static str,
    ) -> Option<Findings> {
        let mut problems = Vec::new();
        for reference in references {
            match reference {
                Ok(key) => problems.extend(self.problem(&purpose.of(key), reason)?),
                Err(problem) => problems.push(problem.clone()),
            }
        }
        Some(Findings {
            are_all_invalid: !problems.is_empty() && problems.len() == references.len(),
            first_problem: problems.into_iter().next(),
        })
    }
}

pub fn in_use(model: &Model, cluster: &dyn Cluster) -> Uses {
    let mut used = BTreeSet::new();
    let mut add = |references: &[Result<Key, Problem>], purpose: Purpose| {
        used.extend(references.iter().flatten().map(|key| purpose.of(key)))
    };
    for layout in model.gateways.values().map(|gateway| &gateway.layout) {
        add(layout.client_certificate.as_slice(), Purpose::GatewayCertificate);
        for listener in layout.groups.iter().flat_map(|group| &group.listeners) {
            add(&listener.certificates, Purpose::GatewayCertificate);
            add(&listener.authorities, Purpose::GatewayCa);
        }
    }
    for namespace in BTreeSet::from_iter(
        model
            .tenants
            .values()
            .flat_map(|tenant| &tenant.backend_namespaces),
    ) {
        for policy in Policies::read(cluster.objects(Kind::BackendTlsPolicy, namespace)).all {
            add(&policy.authorities, Purpose::GatewayCa);
        }
    }
    for route in model.tenants.values().flat_map(|tenant| tenant.routes.values()) {
        used.extend(
            route
                .annotations
                .options
                .references()
                .filter(|_| model.is_ours(route))
                .cloned(),
        );
    }
    Uses {
        references: used,
        wishes: wishes(model),
    }
}

/// One for each accepted listener with a Secret.
fn wishes(model: &Model) -> Vec<Wish> {
    let frontends = model.frontends();
    let http = frontends
        .iter()
        .filter(|(_, one)| (one.port, one.transport) == (80, Transport::Http));
    let node_ports = BTreeMap::from_iter(http.map(|(number, frontend)| (&frontend.gateway, *number)));
    let mut wishes = Vec::new();
    for (key, gateway) in &model.gateways {
        for group in &gateway.layout.groups {
            let (kind, object) = (group.parent.kind, &group.parent.object);
            let asks = Annotations::read(kind, object).options.acme;
            for (spec, listener) in group
                .listeners()
                .filter(|(_, listener)| listener.refusal.is_none())
            {
                let Some(Ok(secret)) = listener.certificates.first() else {
                    continue;
                };
                wishes.push(Wish {
                    object: object.object_ref(&kind),
                    host: spec.hostname.clone(),
                    secret: secret.clone(),
                    asks,
                    is_for_cert_manager: is_for_cert_manager(&object.metadata),
                    entrance: Some(Entrance {
                        gateway: key.clone(),
                        node_port: node_ports.get(key).copied(),
                    }),
                });
            }
        }
    }
    wishes
}
