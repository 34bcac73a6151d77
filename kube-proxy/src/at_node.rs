//! The rules that serve LoadBalancer Services at this node's own addresses. Pure.
//!
//! These rules only translate: a connection that they do not serve reaches the host as if they were not there. Their
//! chains follow all other destination NAT, so node ports, external IPs and host ports come first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use keelson_rules::node_balancer::{Port, SOURCE_RANGES_MAX};

use crate::conntrack::{SharedFrontends, shared_frontends};
use crate::host_ports::Holder;
use crate::model::{self, Entry, Family, ServiceInfo, ServiceName};
use crate::rules::{Action, Hook, Match, Piece, Rule, rule};
use crate::service_rules::chain_name;

const PREROUTING: &str = "node-address-prerouting";
const OUTPUT: &str = "node-address-output";
/// Its only rule is `SOCKET_RULE`, which a `Rule` cannot express.
pub(crate) const SOCKETS: &str = "node-address-sockets";
/// Leaves a packet to the host if it has a socket for it, from the moment in which that is bound.
pub(crate) const SOCKET_RULE: &str = "socket transparent { 0, 1 } accept";
const PORTS: &str = "node-address-ports";

pub(crate) type Ports = BTreeMap<ServiceName, BTreeSet<Port>>;
pub(crate) type Refused = BTreeMap<ServiceName, BTreeMap<Port, Holder>>;

/// What this node serves at its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Served {
    pub addresses: Vec<IpAddr>,
    pub ports: Ports,
    /// Whether the kernel accepts `SOCKET_RULE`.
    pub checks_sockets: bool,
}

fn port_of(port: &model::Port) -> Option<Port> {
    Port::new(port.port, port.protocol.as_str())
}

/// The ports that the Services of the model have at `addresses` by other means.
fn ports_of_services<'a>(
    model: &'a BTreeMap<ServiceName, Entry>,
    addresses: &[IpAddr],
) -> BTreeMap<Port, &'a ServiceName> {
    let mut found = BTreeMap::new();
    for info in model.values().filter_map(|entry| entry.info.as_ref()) {
        let mut own = info.external_ips.iter().chain(&info.load_balancer_ips);
        let is_here = own.any(|ip| addresses.contains(ip));
        let health = Port::new(info.health_check_node_port, "TCP");
        let node_ports = info
            .ports
            .iter()
            .map(|port| Port::new(port.node_port, port.protocol.as_str()));
        let external = info.ports.iter().filter(|_| is_here).map(port_of);
        let all = node_ports.chain(external).chain([health]).flatten();
        found.extend(all.map(|port| (port, &info.name)));
    }
    found
}

/// Divides the granted ports that the Services still have into those that are served and those that are not.
pub(crate) fn plan_ports(
    model: &BTreeMap<ServiceName, Entry>,
    granted: &Ports,
    addresses: &[IpAddr],
    holder: impl Fn(Port) -> Option<Holder>,
) -> (Ports, Refused) {
    let (mut served, mut refused, mut taken) = (Ports::new(), Refused::new(), BTreeSet::new());
    if granted.is_empty() {
        return (served, refused);
    }
    let of_services = ports_of_services(model, addresses);
    for (name, granted) in granted {
        let info = model.get(name).and_then(|entry| entry.info.as_ref());
        let wanted = info.into_iter().flat_map(|info| &info.ports).filter_map(port_of);
        for port in wanted.filter(|port| granted.contains(port)) {
            let is_shared = of_services.get(&port).is_some_and(|owner| *owner != name);
            match holder(port).or(is_shared.then_some(Holder::Service)) {
                Some(holder) => _ = refused.entry(name.clone()).or_default().insert(port, holder),
                // The controller withdraws the second grant of a port, and reports that itself.
                None if taken.insert(port) => _ = served.entry(name.clone()).or_default().insert(port),
                None => {}
            }
        }
    }
    (served, refused)
}

impl Served {
    fn serves(&self, name: &ServiceName, port: &model::Port) -> bool {
        let ports = self.ports.get(name).zip(port_of(port));
        ports.is_some_and(|(ports, port)| ports.contains(&port))
    }

    /// The chains that lead to the Services' chains for external traffic, as far as `has_chain` finds those.
    pub(crate) fn piece(
        &self,
        model: &BTreeMap<ServiceName, Entry>,
        family: Family,
        has_chain: impl Fn(&ServiceName, &str) -> bool,
    ) -> Piece {
        let (mut piece, mut dispatch) = (Piece::default(), Vec::new());
        for info in self
            .ports
            .keys()
            .filter_map(|name| model.get(name)?.info.as_ref())
        {
            let Some(mut rules) = source_rules(info, family) else {
                continue;
            };
            let chain = format!("node-address-{}", info.name);
            for port in info.ports.iter().filter(|port| self.serves(&info.name, port)) {
                let external = chain_name("external", info, port, None);
                if has_chain(&info.name, &external) {
                    let to_port = || [Match::DestinationPort(port.protocol, port.port)];
                    dispatch.push(rule(to_port(), Action::Goto(chain.clone())));
                    rules.push(rule(to_port(), Action::Goto(external)));
                }
            }
            piece.chains.insert(chain, rules);
        }
        if dispatch.is_empty() {
            return Piece::default();
        }
        let own = || self.addresses.iter().filter(move |ip| Family::of(**ip) == family);
        let each = |action: Action| Vec::from_iter(own().map(|ip| rule([Match::Daddr(*ip)], action.clone())));
        let (check, serve) = (
            each(Action::Jump(SOCKETS.to_owned())),
            each(Action::Goto(PORTS.to_owned())),
        );
        // On output, the kernel would find the client's own socket.
        for (chain, hook, rules) in [
            (PREROUTING, "prerouting", [check, serve.clone()].concat()),
            (OUTPUT, "output", serve),
        ] {
            piece.hooks.insert(
                chain.to_owned(),
                Hook {
                    kind: "nat",
                    hook,
                    priority: "-90",
                },
            );
            piece.chains.insert(chain.to_owned(), rules);
        }
        piece.chains.insert(SOCKETS.to_owned(), Vec::new());
        piece.chains.insert(PORTS.to_owned(), dispatch);
        piece
    }

    /// The served UDP ports at each address.
    pub(crate) fn frontends(&self, model: &BTreeMap<ServiceName, Entry>) -> SharedFrontends {
        let mut frontends = SharedFrontends::new();
        let with_udp = self
            .ports
            .iter()
            .filter(|(_, ports)| ports.iter().any(|port| port.is_udp));
        for (name, _) in with_udp {
            let mut entry = model.get(name).cloned().unwrap_or_default();
            if let Some(info) = &mut entry.info {
                let families = Vec::from_iter(info.cluster_ips.drain(..).map(Family::of));
                info.ports.retain(|port| self.serves(name, port));
                info.external_ips.clear();
                info.load_balancer_ips.clone_from(&self.addresses);
                info.load_balancer_ips
                    .retain(|ip| families.contains(&Family::of(*ip)));
            }
            frontends.extend(shared_frontends(&entry, &[]));
        }
        frontends
    }
}

/// The rules that pass over other clients than those of `loadBalancerSourceRanges`. `None` if that leaves no client.
fn source_rules(info: &ServiceInfo, family: Family) -> Option<Vec<Rule>> {
    if info.source_ranges.is_empty() {
        return Some(Vec::new());
    }
    // The controller withdraws the grant of such a Service, but only after the nodes have seen it.
    if info.source_ranges.len() > SOURCE_RANGES_MAX {
        return None;
    }
    let mut ranges = info.source_ranges.clone();
    ranges.retain(|range| Family::of(range.addr()) == family);
    (!ranges.is_empty()).then(|| vec![rule([Match::SaddrOutside(ranges)], Action::Return)])
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::model::Slice;
    use crate::render::{Dialect, MASQUERADE_BIT};
    use crate::service_rules::Context;
    use crate::table::Table;

    const HOST: [u8; 4] = [192, 0, 2, 1];

    fn name(name: &str) -> ServiceName {
        ServiceName {
            namespace: "ns".to_owned(),
            name: name.to_owned(),
        }
    }

    fn entry(own: &str, mut spec: Value, endpoints: &Value) -> (ServiceName, Entry) {
        (spec["type"], spec["clusterIP"]) = ("LoadBalancer".into(), format!("10.96.0.{}", own.len()).into());
        let service = json!({"metadata": {"namespace": "ns", "name": own}, "spec": spec});
        let slice = json!({"addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": 8080}]});
        let entry = Entry {
            info: ServiceInfo::new(&from_value(service).unwrap()),
            slices: [("s".to_owned(), Slice::new(&from_value(slice).unwrap(), "here"))].into(),
        };
        (name(own), entry)
    }

    fn granted(ports: &str) -> Ports {
        [(name("web"), Port::all_in(ports).collect())].into()
    }

    #[test]
    fn serves_only_granted_ports_that_nothing_else_uses() {
        let ports = Value::from_iter([80, 81, 82, 83, 84].map(|port| json!({"port": port})));
        let other = json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 82, "nodePort": 83}]});
        let model = [
            entry("web", json!({"ports": ports}), &json!([])),
            entry("other", other, &json!([])),
        ]
        .into();
        let granted_ports = granted("79/TCP 80/TCP 81/TCP 82/TCP 83/TCP");
        let holder = |port: Port| (port.number == 81).then_some(Holder::Listener);
        let (served, refused) = plan_ports(&model, &granted_ports, &[HOST.into()], holder);
        assert_eq!(served, granted("80/TCP"));
        assert_eq!(
            Vec::from_iter(
                refused[&name("web")]
                    .iter()
                    .map(|(port, holder)| (port.number, *holder))
            ),
            [
                (81, Holder::Listener),
                (82, Holder::Service),
                (83, Holder::Service)
            ]
        );
    }

    /// The transactions that add and remove port 80 of a Service whose other rules exist.
    fn transactions(spec: Value, endpoints: &Value) -> [String; 2] {
        let model = [entry("web", spec, endpoints)].into();
        let mut table = Table::new(Dialect {
            family: Family::V4,
            masquerade_bit: MASQUERADE_BIT,
        });
        let mut update = |ports: Ports| {
            table.serve_at_node(&Served {
                addresses: vec![HOST.into()],
                ports,
                checks_sockets: true,
            });
            table.update(&model, &BTreeSet::new(), &Context::default(), &[])
        };
        update(Ports::new());
        [update(granted("80/TCP")), update(Ports::new())]
    }

    #[test]
    fn translates_for_admitted_clients_after_the_host_and_never_drops() {
        let spec = json!({"ports": [{"port": 80}], "loadBalancerSourceRanges": ["198.51.100.0/24"]});
        let [added, removed] = transactions(spec, &json!([{"addresses": ["10.244.1.2"]}]));
        for expected in [
            "node-address-prerouting { type nat hook prerouting priority -90 ; }",
            "node-address-prerouting ip daddr 192.0.2.1 jump node-address-sockets\n\
             add rule ip kube-proxy node-address-prerouting ip daddr 192.0.2.1 goto node-address-ports",
            "node-address-sockets socket transparent { 0, 1 } accept",
            "node-address-ports tcp dport 80 goto node-address-ns/web",
            "node-address-ns/web ip saddr != 198.51.100.0/24 return\n\
             add rule ip kube-proxy node-address-ns/web tcp dport 80 goto external-",
            "dnat to 10.244.1.2:8080",
        ] {
            assert!(added.contains(expected), "{expected} in {added}");
        }
        assert!(!added.contains("drop") && !added.contains("reject"), "{added}");
        assert_eq!(
            removed
                .matches("delete chain ip kube-proxy node-address-")
                .count(),
            5
        );
    }

    #[test]
    fn leaves_the_port_to_the_host_without_endpoints_or_clients() {
        let other_family = json!({"ports": [{"port": 80}], "loadBalancerSourceRanges": ["2001:db8::/32"]});
        let ranges = vec!["198.51.100.0/24"; SOURCE_RANGES_MAX + 1];
        let too_many = json!({"ports": [{"port": 80}], "loadBalancerSourceRanges": ranges});
        for (spec, endpoints) in [
            (too_many, json!([{"addresses": ["10.244.1.2"]}])),
            (json!({"ports": [{"port": 80}]}), json!([])),
            (other_family, json!([{"addresses": ["10.244.1.2"]}])),
        ] {
            let [added, _] = transactions(spec, &endpoints);
            assert!(!added.contains("192.0.2.1"), "{added}");
        }
    }
}
