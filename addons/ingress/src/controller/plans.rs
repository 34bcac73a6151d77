//! The controller's decisions, as pure functions from the routing table to writes and events.
//!
//! A plan has only a few writes for each namespace. Each write changes a watched object, which leads to the next plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress as Address};
use keelson_controller::{Action, Plan, Verb};
use kube::api::ObjectMeta;
use serde_json::json;

use super::pacing::Round;
use crate::ingress::Table;
use crate::program::COMPONENT;
use crate::routing::hosts::namespace;
use crate::routing::warnings::Warnings;

pub fn own_metadata(name: String) -> ObjectMeta {
    ObjectMeta {
        namespace: Some(COMPONENT.to_owned()),
        name: Some(name),
        ..ObjectMeta::default()
    }
}

/// A record without entries is deleted.
pub(super) fn write_record(
    name: String,
    current: Option<&ConfigMap>,
    data: BTreeMap<String, String>,
) -> Option<Action> {
    match data.is_empty() {
        true => current.map(Action::delete),
        false => write_config_map(name, current, |map| map.data = Some(data)),
    }
}

pub(super) fn write_config_map(
    name: String,
    current: Option<&ConfigMap>,
    change: impl FnOnce(&mut ConfigMap),
) -> Option<Action> {
    let mut wanted = current.cloned().unwrap_or_else(|| ConfigMap {
        metadata: own_metadata(name),
        ..ConfigMap::default()
    });
    change(&mut wanted);
    match current {
        Some(current) => (*current != wanted).then(|| Action::update(&wanted)),
        None => Some(Action::create(&wanted)),
    }
}

pub fn plan_backends(table: &Table) -> Plan {
    let mut warnings = Warnings::default();
    for (ingress, backend) in table.backend_uses() {
        if let Err(error) = backend.endpoints() {
            let message = format_args!("Service {} {error}", backend.service.name);
            warnings.add(ingress, "BackendUnavailable", message);
        }
    }
    for (ingress, error) in table.authenticator_errors() {
        warnings.add(ingress, "BackendUnavailable", error.message());
    }
    let mut plan = Plan::nothing();
    plan.report.notes = warnings.notes;
    plan
}

/// Sets the addresses of our Ingresses. The status of any other is left to its controller.
pub fn plan_status(table: &Table, ingresses: &[Arc<Ingress>], addresses: &[Address]) -> Plan {
    if addresses.is_empty() {
        // The only proxy is restarting. Clearing the status would make tools delete DNS records.
        return Plan::nothing();
    }
    let ours: BTreeSet<_> = table.admitted().map(|one| &one.ingress.metadata.uid).collect();
    let mut round = Round::default();
    let outdated = ingresses.iter().map(Arc::as_ref).filter(|ingress| {
        let current = ingress
            .status
            .as_ref()
            .and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref());
        ours.contains(&ingress.metadata.uid)
            && current != Some(addresses)
            && round.take_turn(namespace(ingress))
    });
    let patch = json!({"status": {"loadBalancer": {"ingress": addresses}}});
    Plan::of(
        outdated
            .map(|ingress| Action::patch(Verb::MergePatch, ingress, patch.clone()).to_subresource("status"))
            .collect(),
    )
}
