//! Topology-aware routing (`service.kubernetes.io/topology-mode: Auto`): assigns endpoints to zones in proportion to the
//! zones' CPU. Whenever that cannot be done safely there are no hints, and traffic goes to all endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForZone};
use keelson_rules::quantity::Quantity;

use super::ZONE;
use crate::controllers::node_lifecycle::ready;

/// An endpoint may receive this multiple of the average load.
const OVERLOAD_MAX: f64 = 1.2;

/// Allocatable millicores by zone.
pub(super) type Capacity = BTreeMap<String, f64>;

pub(super) fn is_enabled(service: &Service) -> bool {
    let names = [
        "service.kubernetes.io/topology-aware-hints",
        "service.kubernetes.io/topology-mode",
    ];
    let mode = names
        .into_iter()
        .find_map(|name| service.metadata.annotations.as_ref()?.get(name));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// The zone and millicores of a ready worker node.
pub(super) fn contribution(node: &Node) -> Option<(Option<&String>, i64)> {
    let label = |key: &str| node.metadata.labels.as_ref()?.get(key);
    let role = label("node-role.kubernetes.io/control-plane").or(label("node-role.kubernetes.io/master"));
    let cpu = node
        .status
        .as_ref()
        .and_then(|status| Quantity::parse(&status.allocatable.as_ref()?.get("cpu")?.0).ok());
    (role.is_none() && ready(node) == "True").then(|| (label(ZONE), cpu.map_or(0, |cpu| cpu.milli_value())))
}

/// Empty if any worker lacks a zone or CPU.
pub(super) fn capacity(nodes: &[Arc<Node>]) -> Capacity {
    let mut capacity = Capacity::new();
    for contribution in nodes.iter().filter_map(|node| contribution(node)) {
        let (Some(zone), cpu @ 1..) = contribution else {
            return Capacity::new();
        };
        *capacity.entry(zone.clone()).or_default() += cpu as f64;
    }
    capacity
}

/// Replaces the endpoints' hints. An endpoint serves its own zone unless that zone has more than its share.
pub(super) fn assign<'a>(endpoints: impl Iterator<Item = &'a mut Endpoint>, capacity: &Capacity) {
    let mut endpoints: Vec<_> = endpoints.collect();
    endpoints.iter_mut().for_each(|endpoint| endpoint.hints = None);
    endpoints.retain(|endpoint| {
        endpoint
            .conditions
            .as_ref()
            .is_some_and(|c| c.ready == Some(true))
    });
    let all_zoned = endpoints.iter().all(|endpoint| endpoint.zone.is_some());
    let Some(mut shares) = shares(endpoints.len(), capacity).filter(|_| all_zoned) else {
        return;
    };
    let hint = |zone: &str| EndpointHints {
        for_zones: Some(vec![ForZone {
            name: zone.to_owned(),
        }]),
        for_nodes: None,
    };
    let mut spare = Vec::new();
    for endpoint in endpoints {
        let zone = endpoint.zone.as_deref().unwrap_or_default();
        match shares.get_mut(zone).filter(|left| **left > 0) {
            Some(left) => {
                *left -= 1;
                endpoint.hints = Some(hint(zone));
            }
            None => spare.push(endpoint),
        }
    }
    let vacancies = shares
        .iter()
        .flat_map(|(zone, left)| std::iter::repeat_n(zone, *left));
    for (endpoint, zone) in spare.into_iter().zip(vacancies) {
        endpoint.hints = Some(hint(zone));
    }
}

/// How many endpoints each zone gets; `None` if there are too few zones or endpoints.
fn shares(endpoints: usize, capacity: &Capacity) -> Option<BTreeMap<String, usize>> {
    let total: f64 = capacity.values().sum();
    let ideal = |zone: &str| capacity[zone] / total * endpoints as f64;
    let minimums = capacity
        .keys()
        .map(|zone| (zone.clone(), (ideal(zone) / OVERLOAD_MAX).ceil() as usize));
    let mut shares: BTreeMap<_, _> = minimums.collect();
    for _ in 0..endpoints.checked_sub(shares.values().sum())? {
        let shortfalls = shares
            .iter_mut()
            .map(|(zone, share)| (ideal(zone) - *share as f64, share));
        *shortfalls.max_by(|a, b| a.0.total_cmp(&b.0))?.1 += 1;
    }
    (shares.len() > 1).then_some(shares)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn endpoints_follow_cpu_unless_a_zone_would_be_overloaded() {
        for (zones, cpu_of_a, expected) in [
            ("ba", 1.0, "ba"),
            ("aaab", 1.0, "aabb"),
            ("abb", 2.0, "aba"),
            ("abb", 1.0, ""),
            ("a", 1.0, ""),
        ] {
            let mut endpoints: Vec<Endpoint> = zones
                .chars()
                .map(|zone| object(json!({"zone": zone, "conditions": {"ready": true}})))
                .collect();
            assign(
                endpoints.iter_mut(),
                &[("a".into(), cpu_of_a), ("b".into(), 1.0)].into(),
            );
            let hinted = endpoints
                .into_iter()
                .filter_map(|e| Some(e.hints?.for_zones?.pop()?.name));
            assert_eq!(hinted.collect::<String>(), expected, "{zones}");
        }
    }
}
