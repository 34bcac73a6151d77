//! Decides on our entries in the status of routes and BackendTLSPolicies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use keelson_client::Key;
use keelson_controller::Action;

use super::conditions::{ACCEPTED, Condition, RESOLVED_REFS, Status};
use super::uses::Checked;
use crate::gateway::model::Model;
use crate::gateway::objects::{Cluster, GROUP, Kind, Object};
use crate::gateway::policy::{Policies, Policy};
use crate::gateway::problem::Problem;
use crate::gateway::route::CompiledRoute;
use crate::gateway::spec::Reference;
use crate::routing::options::secrets::Purpose;
use crate::routing::quota::Held;

/// Each list with the key of its entries and its greatest length.
const PARENTS: (&str, &str, usize) = ("parents", "parentRef", 32);
const ANCESTORS: (&str, &str, usize) = ("ancestors", "ancestorRef", 16);

/// It is cheap to make, unlike its patch, which therefore does not need the model.
pub struct Verdict {
    kind: Kind,
    object: Arc<Object>,
    entries: Vec<(Reference, Vec<Condition>)>,
}

impl Verdict {
    pub fn patch(self, now: Timestamp) -> Option<Action> {
        let list = if self.kind == Kind::BackendTlsPolicy {
            ANCESTORS
        } else {
            PARENTS
        };
        let entries = self
            .entries
            .into_iter()
            .map(|(reference, conditions)| (serde_json::json!(reference), conditions));
        Status::of(self.kind, &self.object, now).patch_entries(list, entries.collect())
    }
}

/// A route that has changed since it was compiled is left for the next turn.
pub fn of_routes(model: &Model, cluster: &dyn Cluster, namespace: &str, checked: &Checked) -> Vec<Verdict> {
    let verdict = |kind, object: Arc<Object>| {
        let route = model
            .tenants
            .get(namespace)?
            .routes
            .get(object.uid())
            .filter(|route| route.outline.object.is_equivalent(&object))?;
        let entry = |parent: &Reference| {
            Some((
                parent.clone(),
                route_conditions(route, checked, model.acceptance(route, parent)?),
            ))
        };
        Some(Verdict {
            kind,
            object,
            entries: route.outline.parents.iter().filter_map(entry).collect(),
        })
    };
    let of_kind = |kind| {
        cluster
            .objects(kind, namespace)
            .objects
            .into_iter()
            .filter_map(move |object| verdict(kind, object))
    };
    Kind::ROUTES.into_iter().flat_map(of_kind).collect()
}

fn route_conditions(
    route: &CompiledRoute,
    checked: &Checked,
    acceptance: Result<Option<Problem>, Problem>,
) -> Vec<Condition> {
    let ignored_host = acceptance
        .as_ref()
        .ok()
        .and_then(|problem| Some(&*problem.as_ref()?.message));
    let ignored_fields = route
        .has_session_persistence
        .then_some("sessionPersistence is ignored");
    let of_annotations = route
        .annotations
        .problems
        .last()
        .map(|(_, message)| message.as_str());
    let unusable = route
        .annotations
        .options
        .references()
        .find_map(|reference| checked.problem(reference, "InvalidSecret")?);
    let mut conditions = vec![
        Condition::unless(ACCEPTED, acceptance.clone().err())
            .remark(of_annotations.or(ignored_host).or(ignored_fields)),
        Condition::unless(RESOLVED_REFS, route.unresolved().or(unusable)),
    ];
    let dropped = route.dropped.clone().filter(|_| acceptance.is_ok());
    conditions.extend(dropped.map(|problem| Condition::new("PartiallyInvalid", true, problem)));
    conditions
}

pub fn of_policies(model: &Model, cluster: &dyn Cluster, namespace: &str, checked: &Checked) -> Vec<Verdict> {
    let policies = Policies::read(cluster.objects(Kind::BackendTlsPolicy, namespace));
    if policies.all.is_empty() {
        return Vec::new();
    }
    let (gateways, services) = (gateways_by_service(model, namespace), cluster.services(namespace));
    let verdict = |policy: &Policy| {
        let ancestors = BTreeSet::from_iter(
            policy
                .services()
                .filter_map(|target| gateways.get(&*target.name))
                .flatten(),
        );
        let entry = |key: &Key| {
            let reference = Reference {
                group: GROUP.to_owned(),
                kind: Kind::Gateway.name().to_owned(),
                namespace: Some(key.namespace.clone()),
                name: key.name.clone(),
                ..Reference::default()
            };
            Some((
                reference,
                policy_conditions(policy, &policies, &services, checked)?,
            ))
        };
        let entries = ancestors
            .into_iter()
            .take(ANCESTORS.2)
            .map(entry)
            .collect::<Option<_>>()?;
        Some(Verdict {
            kind: Kind::BackendTlsPolicy,
            object: policy.object.clone(),
            entries,
        })
    };
    policies.all.iter().filter_map(verdict).collect()
}

/// For each Service of the namespace, the Gateways that have accepted a route to it.
fn gateways_by_service<'a>(model: &'a Model, namespace: &str) -> BTreeMap<&'a str, BTreeSet<Key>> {
    let mut gateways = BTreeMap::<_, BTreeSet<_>>::new();
    for (own, tenant) in model
        .tenants
        .iter()
        .filter(|(_, tenant)| tenant.backend_namespaces.contains(namespace))
    {
        for route in tenant.routes.values() {
            let accepting = route
                .outline
                .parents
                .iter()
                .filter(|parent| matches!(model.acceptance(route, parent), Some(Ok(_))));
            let keys = Vec::from_iter(accepting.filter_map(|parent| model.gateway_key(own, parent)));
            let backends = route.services.iter().map(|(_, service)| service);
            for backend in
                backends.filter(|backend| backend.service.namespace == namespace && backend.is_permitted())
            {
                gateways
                    .entry(&*backend.service.name)
                    .or_default()
                    .extend(keys.iter().cloned());
            }
        }
    }
    gateways
}

fn policy_conditions(
    policy: &Policy,
    policies: &Policies,
    services: &Held<Service>,
    checked: &Checked,
) -> Option<Vec<Condition>> {
    let authorities = checked.findings(&policy.authorities, Purpose::GatewayCa, "InvalidCACertificateRef")?;
    let of_target = |target: &Reference| {
        let mut ports = services
            .get(&target.name)
            .and_then(|service| service.spec.as_ref()?.ports.as_ref())
            .into_iter()
            .flatten();
        if !ports.any(|port| target.section_name.is_none() || port.name == target.section_name) {
            return Some(Problem::new(
                "TargetNotFound",
                format_args!("Service {} or its port does not exist", target.name),
            ));
        }
        let winner = policies
            .winner(&target.name, target.section_name.as_deref())?
            .object
            .name();
        (winner != policy.object.name()).then(|| {
            Problem::new(
                "Conflicted",
                format_args!("BackendTLSPolicy {winner} has the same target"),
            )
        })
    };
    let refusal = policy
        .services()
        .find_map(of_target)
        .or(policy.refusal.clone())
        .or_else(|| {
            authorities
                .are_all_invalid
                .then(|| Problem::new("NoValidCACertificate", "No CA is usable"))
        });
    Some(vec![
        Condition::unless(ACCEPTED, refusal)
            .remark((!policy.spec.options.is_empty()).then_some("options is ignored")),
        Condition::unless(RESOLVED_REFS, authorities.first_problem),
    ])
}
