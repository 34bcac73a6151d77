//! Remembers which nodes have reported that they do not serve a Service's ports. No I/O.
//!
//! Tenants can write any number of Events, so none is cached. A Service with a grant has one entry for each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Service};
use keelson_client::Key;
use keelson_rules::node_balancer::{Grant, Port, REFUSAL_INTERVAL};

/// A node's report counts for this long, so that its next one can be late.
const LIFETIME_S: u64 = REFUSAL_INTERVAL.as_secs() + 120;

/// The latest report, by Service and node.
#[derive(Default)]
pub(super) struct Reports(BTreeMap<Key, BTreeMap<String, Report>>);

struct Report {
    service_uid: Option<String>,
    ports: BTreeSet<Port>,
    time_s: i64,
}

impl Reports {
    /// Returns the Service that the event is about, unless the event does not count.
    pub(super) fn record(
        &mut self,
        event: &Event,
        find_service: impl Fn(&Key) -> Option<Arc<Service>>,
        is_node: impl Fn(&str) -> bool,
    ) -> Option<Key> {
        let (about, node) = (&event.involved_object, event.source.as_ref()?.host.as_deref()?);
        let key = Key::new(event.metadata.namespace.as_deref()?, about.name.as_deref()?);
        let service = find_service(&key).filter(|one| one.metadata.uid == about.uid && is_node(node))?;
        let granted = Grant::of(&service)?.ports;
        let named = Port::all_in(event.message.as_deref()?);
        let report = Report {
            service_uid: about.uid.clone(),
            ports: named.filter(|port| granted.contains(port)).collect(),
            time_s: event.last_timestamp.as_ref()?.0.as_second(),
        };
        if !self.0.contains_key(&key) {
            self.0
                .retain(|other, _| find_service(other).is_some_and(|one| Grant::of(&one).is_some()));
        }
        let of_service = self.0.entry(key.clone()).or_default();
        if of_service
            .get(node)
            .is_none_or(|last| last.time_s <= report.time_s)
        {
            of_service.insert(node.to_owned(), report);
        }
        Some(key)
    }

    /// The nodes that have lately reported that they do not serve one of `ports`.
    pub(super) fn refusing_nodes(
        &mut self,
        service: &Service,
        ports: &BTreeSet<Port>,
        now: Timestamp,
    ) -> BTreeSet<&str> {
        let Some(of_service) = self.0.get_mut(&Key::of(service)) else {
            return BTreeSet::new();
        };
        of_service.retain(|_, report| {
            report.service_uid == service.metadata.uid && now.as_second().abs_diff(report.time_s) < LIFETIME_S
        });
        let refusing = of_service
            .iter()
            .filter(|(_, report)| !report.ports.is_disjoint(ports));
        refusing.map(|(node, _)| node.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use keelson_rules::node_balancer::CONDITION;
    use serde_json::{from_value, json};

    use super::*;

    /// It has port 80, and its name is also its UID.
    fn holder(name: &str) -> Arc<Service> {
        let condition = json!({"type": CONDITION, "status": "True", "reason": "Granted", "message": "80/TCP",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let service = json!({"metadata": {"namespace": "ns", "name": name, "uid": name},
            "spec": {"type": "LoadBalancer"}, "status": {"conditions": [condition]}});
        Arc::new(from_value(service).unwrap())
    }

    fn event(service: &str, node: &str, port: u16, minute: u8) -> Event {
        let event = json!({"metadata": {"namespace": "ns"}, "involvedObject": {"name": service, "uid": service},
            "source": {"host": node}, "message": format!("Node {node} does not serve {port}/TCP (reason)"),
            "lastTimestamp": format!("2026-01-01T00:{minute}:00Z")});
        from_value(event).unwrap()
    }

    #[test]
    fn counts_only_recent_reports_of_current_ports() {
        let (mut reports, mut of_predecessor) = (Reports::default(), event("web", "d", 80, 30));
        of_predecessor.involved_object.uid = Some("old".to_owned());
        for event in [
            event("web", "a", 80, 25),
            event("web", "a", 80, 10),
            event("web", "b", 80, 20),
            event("web", "c", 81, 30),
            of_predecessor,
        ] {
            reports.record(&event, |key| Some(holder(&key.name)), |_| true);
        }
        let (ports, now) = (
            Port::all_in("80/TCP").collect(),
            "2026-01-01T00:30:00Z".parse().unwrap(),
        );
        assert_eq!(
            reports.refusing_nodes(&holder("web"), &ports, now),
            BTreeSet::from(["a"])
        );
    }

    #[test]
    fn keeps_one_entry_for_each_existing_service_and_node() {
        let mut reports = Reports::default();
        for name in ["deleted", "web"] {
            let find = |key: &Key| (key.name == name).then(|| holder(name));
            for (service, node) in [(name, "a"), (name, "a"), (name, "invented"), ("invented", "a")] {
                reports.record(&event(service, node, 80, 30), find, |node| node == "a");
            }
        }
        let sizes = reports
            .0
            .iter()
            .map(|(key, nodes)| (key.name.as_str(), nodes.len()));
        assert_eq!(Vec::from_iter(sizes), [("web", 1)]);
    }
}
