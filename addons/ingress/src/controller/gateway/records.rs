//! Plans the records of ports and of host owners.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use keelson_controller::{Action, Plan};

use crate::controller::holds::{Holds, NamespaceState};
use crate::controller::plans::write_record;
use crate::credentials;
use crate::gateway::model::{Gateway, Model};
use crate::gateway::objects::Cluster;
use crate::gateway::record::{self, HostRecord, PortRecord};
use crate::limits::RECORD_BYTES_MAX;
use crate::limits::gateway::NODE_PORTS;
use crate::limits::namespace::GATEWAY_PORTS;

/// The ports of Gateways for which none is left, as the record identifies them.
pub type Denied = BTreeSet<String>;

/// The search for a free port starts at a hash. A lost record thus comes back nearly unchanged, and a port that was just
/// freed, which a Service may still lead to, is rarely used again.
pub fn plan_ports(model: &Model, cluster: &dyn Cluster) -> (Option<Action>, Denied) {
    let current = cluster.record(record::PORTS);
    let recorded = record::read_ports(current.as_deref());
    let mut wanted = Vec::new();
    for (key, gateway) in &model.gateways {
        wanted.extend(
            gateway
                .layout
                .ports
                .keys()
                .map(|port| (&key.namespace, gateway.layout.record_id(*port))),
        );
    }
    wanted.sort_by_key(|(_, id)| !recorded.contains_key(id));
    let mut free = BTreeSet::from_iter(NODE_PORTS);
    recorded.values().for_each(|port| _ = free.remove(port));
    let (mut ports, mut counts) = (PortRecord::new(), BTreeMap::<_, usize>::new());
    let mut denied = Denied::from_iter(wanted.iter().map(|(_, id)| id.clone()));
    for (namespace, id) in wanted {
        let count = counts.entry(namespace).or_default();
        *count += 1;
        if *count > GATEWAY_PORTS * model.settings.limit_factor(namespace) {
            continue;
        }
        let port = recorded.get(&id).copied().or_else(|| {
            let start = NODE_PORTS.start() + (credentials::version([&id]) % NODE_PORTS.len() as u128) as u16;
            let port = *free.range(start..).chain(&free).next()?;
            free.take(&port)
        });
        ports.extend(port.map(|port| (id, port)));
    }
    denied.retain(|id| !ports.contains_key(id));
    (
        write_record(
            record::PORTS.to_owned(),
            current.as_deref(),
            record::render_ports(ports),
        ),
        denied,
    )
}

/// Records the hosts that a namespace owns or holds at each Gateway.
pub fn plan_hosts(model: &Model, cluster: &dyn Cluster, namespace: &str, now: Timestamp) -> Plan {
    let (name, mut plan) = (record::hosts_name(namespace), Plan::nothing());
    let current = cluster.record(&name);
    let (recorded, mut hosts) = (record::read_hosts(current.as_deref()), HostRecord::new());
    let uid = |gateway: &Gateway| gateway.layout.gateway().object.uid().to_owned();
    // A Gateway that is not served may come back, for example with its class.
    let served = BTreeSet::from_iter(model.gateways.values().map(uid));
    let unserved = recorded.iter().filter(|((uid, _), _)| !served.contains(uid));
    let mut held = Vec::from_iter(unserved.map(|entry| (entry, None)));
    for gateway in model.gateways.values() {
        let awaited = LazyCell::new(|| gateway.hosts.awaited());
        for (host, is_named) in gateway.hosts.owned_by(namespace) {
            let key = (uid(gateway), host);
            if is_named {
                hosts.insert(key, None);
            } else if let Some(entry) = recorded.get_key_value(&key) {
                held.push((entry, awaited.get(key.1.as_str()).copied()));
            }
        }
    }
    let holds = Holds {
        settings: &model.settings,
        state: NamespaceState::of(cluster.namespace(namespace).as_deref()),
        now,
    };
    for ((key, released), awaited_since) in held {
        if let Some(released) = holds.plan(*released, awaited_since, &mut plan) {
            hosts.insert(key.clone(), Some(released));
        }
    }
    let mut data = record::render_hosts(hosts.clone());
    if data
        .iter()
        .map(|(uid, lines)| uid.len() + lines.len())
        .sum::<usize>()
        > RECORD_BYTES_MAX
    {
        hosts.retain(|_, released| released.is_none());
        data = record::render_hosts(hosts);
    }
    plan.actions.extend(write_record(name, current.as_deref(), data));
    plan
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use keelson_controller::Verb;

    use super::*;
    use crate::gateway::objects::Kind;
    use crate::gateway::tests::{Fixture, gateway, listener, route};

    fn execute(fixture: &mut Fixture, action: Option<Action>) {
        let Some(Action {
            verb, target, body, ..
        }) = action
        else {
            return;
        };
        match verb {
            Verb::Delete => fixture.cluster.records.remove(&target.name),
            _ => fixture.cluster.records.insert(
                target.name,
                serde_json::from_value::<ConfigMap>(body).unwrap().into(),
            ),
        };
        fixture.update(&["a"]);
    }

    fn assign_ports(fixture: &mut Fixture) -> PortRecord {
        execute(fixture, plan_ports(&fixture.model, &fixture.cluster).0);
        fixture.model.ports.clone()
    }

    #[test]
    fn ports_stay_assigned_and_are_limited_for_each_namespace() {
        let mut fixture = Fixture::new();
        let large = gateway(&Vec::from_iter((1..=64).map(|port| listener(port, "", "Same"))));
        (1..=4).for_each(|number| fixture.apply(Kind::Gateway, &format!("a/{number}"), &large));
        let before = assign_ports(&mut fixture);
        fixture.apply(Kind::Gateway, "a/0", &large);
        assert_eq!(assign_ports(&mut fixture), before);
        fixture.apply(Kind::Gateway, "b/0", &large);
        assert_eq!(plan_ports(&fixture.model, &fixture.cluster).1.len(), 64);
        assert_eq!(assign_ports(&mut fixture).len(), 1 + GATEWAY_PORTS + 64);
    }

    #[test]
    fn port_is_open_only_while_the_gateways_service_has_it() {
        let mut fixture = Fixture::new();
        assign_ports(&mut fixture);
        for (gateway, service_type, port, expected) in [
            ("edge/other", "LoadBalancer", 80, 0),
            ("edge/main", "ClusterIP", 80, 0),
            ("edge/main", "LoadBalancer", 80, 1),
            ("edge/main", "LoadBalancer", 81, 0),
        ] {
            fixture.expose(gateway, service_type, port);
            assert_eq!(
                fixture.model.frontends().len(),
                expected,
                "{gateway} {service_type} {port}"
            );
        }
    }

    #[test]
    fn damaged_port_record_is_restored() {
        let mut fixture = Fixture::new();
        fixture.expose("edge/main", "LoadBalancer", 80);
        let before = assign_ports(&mut fixture);
        let damaged = before.keys().map(|id| ("22".to_owned(), id.clone())).collect();
        execute(
            &mut fixture,
            write_record(record::PORTS.to_owned(), None, damaged),
        );
        assert!(fixture.model.frontends().is_empty());
        assert_eq!(assign_ports(&mut fixture), before);
    }

    #[test]
    fn hosts_are_held_while_their_gateway_has_no_class() {
        let mut fixture = Fixture::new();
        let plan = |fixture: &Fixture| {
            plan_hosts(&fixture.model, &fixture.cluster, "a", Timestamp::UNIX_EPOCH)
                .actions
                .pop()
        };
        fixture.apply(Kind::HttpRoute, "a/shop", &route(&["shop.test"]));
        let creation = plan(&fixture);
        execute(&mut fixture, creation);
        fixture.delete(Kind::GatewayClass, "/ours");
        assert_eq!(plan(&fixture).unwrap().verb, Verb::Update);
    }

    #[test]
    fn released_host_is_held_for_five_minutes() {
        let mut fixture = Fixture::new();
        let reason_at = |fixture: &mut Fixture, second| {
            let now = Timestamp::from_second(second).unwrap();
            execute(
                fixture,
                plan_hosts(&fixture.model, &fixture.cluster, "a", now)
                    .actions
                    .pop(),
            );
            fixture.reason("b/shop")
        };
        for name in ["a/shop", "b/shop"] {
            fixture.apply(Kind::HttpRoute, name, &route(&["shop.test"]));
        }
        assert_eq!(reason_at(&mut fixture, 0), "HostConflict");
        fixture.delete(Kind::HttpRoute, "a/shop");
        assert_eq!(
            [1000, 1299, 1300].map(|second| reason_at(&mut fixture, second)),
            ["HostConflict", "HostConflict", "Accepted"]
        );
    }

    #[test]
    fn deleted_namespace_holds_a_host_only_against_earlier_routes() {
        // The other route is created in the fourth second.
        for (second, expected) in [(0, "Accepted"), (1000, "HostConflict")] {
            let (mut fixture, now) = (Fixture::new(), Timestamp::from_second(second).unwrap());
            let record = |fixture: &mut Fixture| {
                execute(
                    fixture,
                    plan_hosts(&fixture.model, &fixture.cluster, "a", now)
                        .actions
                        .pop(),
                );
            };
            for name in ["a/shop", "b/shop"] {
                fixture.apply(Kind::HttpRoute, name, &route(&["shop.test"]));
            }
            record(&mut fixture);
            fixture.cluster.deleted_namespace = Some("a");
            fixture.delete(Kind::HttpRoute, "a/shop");
            record(&mut fixture);
            assert_eq!(fixture.reason("b/shop"), expected);
        }
    }
}
