//! Recognizes backends that are the proxy itself. One request or datagram to such a backend could circle for ever.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt;

use super::quota::Held;
use crate::limits::gateway::{NODE_PORTS, PORTS_MAX};
use crate::limits::{NODE_ADDRESSES_MAX, SERVICES_PER_ADDRESS_MAX};
use crate::program::COMPONENT;

/// On the Service and the EndpointSlices of a Gateway: a digest of what the controller wrote.
pub const MANAGED_ANNOTATION: &str = "ingress.keelson.io/gateway-digest";

/// On a node's EndpointSlice: the further addresses at which its proxy answers.
pub(crate) const ADDRESSES_ANNOTATION: &str = "ingress.keelson.io/node-addresses";

/// On the add-on's Service: when to take the ports for Ingresses. Clusters from before 0.5.0 lack it, and take them at once.
pub(crate) const OPEN_PORTS_ANNOTATION: &str = "ingress.keelson.io/open-ports";

/// The addresses of one Service share them, because a tenant can list thousands of both.
type Ports = Arc<HashSet<i32>>;

/// The Services that lead to the proxy.
pub type Entrances = Vec<Entrance>;

#[derive(PartialEq)]
pub(crate) struct Entrance {
    addresses: HashSet<IpAddr>,
    ports: Ports,
    node_ports: Vec<i32>,
}

#[derive(Clone, Default)]
pub struct ProxyPorts {
    /// Several nodes can have one address, such as that of a bridge.
    nodes: HashMap<IpAddr, Vec<Arc<Node>>>,
    services: HashMap<IpAddr, Vec<Ports>>,
    node_ports: HashSet<i32>,
}

struct Node {
    name: Option<String>,
    is_local: bool,
    /// For Ingresses.
    ports: Vec<i32>,
}

pub const SERVICE_LABEL: &str = "kubernetes.io/service-name";

pub fn service_of(slice: &EndpointSlice) -> Option<&String> {
    slice.labels().get(SERVICE_LABEL)
}

/// Whether the add-on made this Service or EndpointSlice.
pub fn is_own(object: &impl ResourceExt) -> bool {
    object.meta().namespace.as_deref() == Some(COMPONENT)
        || object.annotations().contains_key(MANAGED_ANNOTATION)
}

pub(crate) fn parse_address(text: impl AsRef<str>) -> Option<IpAddr> {
    text.as_ref().parse().ok().as_ref().map(IpAddr::to_canonical)
}

fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    parse_address(endpoint.addresses.first()?)
}

/// Its cluster IPs and load balancer addresses.
pub(crate) fn allocated_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let assigned = service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let internal = service
        .spec
        .iter()
        .flat_map(|spec| spec.cluster_ips.iter().flatten());
    assigned
        .flatten()
        .flat_map(|one| &one.ip)
        .chain(internal)
        .filter_map(parse_address)
}

fn ports(slice: &EndpointSlice) -> impl Iterator<Item = i32> {
    slice.ports.iter().flatten().filter_map(|port| port.port)
}

impl ProxyPorts {
    /// `published` are the slices in the add-on's namespace, and `local` is the name of this node.
    pub fn of_nodes(published: &Held<EndpointSlice>, local: Option<&str>) -> Self {
        let mut new = Self::default();
        for slice in &published.objects {
            let further = slice.annotations().get(ADDRESSES_ANNOTATION).into_iter();
            let further = further.flat_map(|list| list.split(',')).take(NODE_ADDRESSES_MAX);
            for endpoint in slice.endpoints.iter().flatten() {
                let node = Arc::new(Node {
                    name: endpoint.node_name.clone(),
                    is_local: local.is_some() && endpoint.node_name.as_deref() == local,
                    ports: ports(slice).collect(),
                });
                for address in further.clone().filter_map(parse_address).chain(address(endpoint)) {
                    new.nodes.entry(address).or_default().push(node.clone());
                }
            }
        }
        new
    }

    pub(crate) fn add_services(&mut self, entrances: &[Entrance]) {
        for entrance in entrances {
            self.node_ports.extend(&entrance.node_ports);
            for address in &entrance.addresses {
                self.services
                    .entry(*address)
                    .or_default()
                    .push(entrance.ports.clone());
            }
        }
    }

    /// Those of one namespace. An external IP counts even if a pod has it, because kube-proxy diverts it all the same.
    pub fn entrances(&self, services: &Held<Service>, slices: &Held<EndpointSlice>) -> Entrances {
        let leading = slices
            .objects
            .iter()
            .filter(|slice| self.ports_in(slice).next().is_some());
        let leading: HashSet<_> = leading.map(|slice| service_of(slice)).collect();
        let mut entrances = Entrances::new();
        for service in &services.objects {
            let leads_here = is_own(service.as_ref()) || leading.contains(&service.metadata.name.as_ref());
            let Some(spec) = service.spec.as_ref().filter(|_| leads_here) else {
                continue;
            };
            let external = spec.external_ips.iter().flatten().filter_map(parse_address);
            let ports = spec.ports.iter().flatten();
            entrances.push(Entrance {
                addresses: allocated_addresses(service).chain(external).collect(),
                ports: Arc::new(ports.clone().map(|port| port.port).collect()),
                node_ports: ports.filter_map(|port| port.node_port).collect(),
            });
        }
        entrances
    }

    /// The ports at which an endpoint of the slice is the proxy.
    pub fn ports_in(&self, slice: &EndpointSlice) -> impl Iterator<Item = i32> {
        let endpoints = slice.endpoints.iter().flatten();
        let endpoints = Vec::from_iter(endpoints.filter_map(|endpoint| Some((address(endpoint)?, endpoint))));
        ports(slice).take(PORTS_MAX).filter(move |port| {
            endpoints
                .iter()
                .any(|(address, endpoint)| self.has(*address, endpoint, *port))
        })
    }

    /// Whether an endpoint of the slice is the proxy, at the port of this name.
    pub(crate) fn is_in(&self, slice: &EndpointSlice, port_name: &str) -> bool {
        let named = slice
            .ports
            .iter()
            .flatten()
            .find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let port = named.and_then(|port| port.port).unwrap_or_default();
        is_own(slice)
            || slice
                .endpoints
                .iter()
                .flatten()
                .any(|endpoint| address(endpoint).is_some_and(|address| self.has(address, endpoint, port)))
    }

    fn has(&self, address: IpAddr, endpoint: &Endpoint, port: i32) -> bool {
        let is_on_node = self.nodes.get(&address).into_iter().flatten().any(|node| {
            // A worker must not close a pod of another node by reporting its address.
            let is_elsewhere =
                !node.is_local && endpoint.node_name.is_some() && endpoint.node_name != node.name;
            port >= i32::from(*NODE_PORTS.start())
                || (node.ports.contains(&port) || self.node_ports.contains(&port)) && !is_elsewhere
        });
        let services = self.services.get(&address).map_or(&[][..], Vec::as_slice);
        is_on_node
            || services.len() > SERVICES_PER_ADDRESS_MAX
            || services.iter().any(|ports| ports.contains(&port))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn slice(address: &str, port: u16, node: Option<&str>) -> Value {
        let endpoint = json!({"addresses": [address], "nodeName": node});
        json!({"addressType": "IPv4", "ports": [{"port": port}], "endpoints": [endpoint]})
    }

    fn held<K: serde::de::DeserializeOwned>(object: Value) -> Held<K> {
        Held {
            objects: vec![Arc::new(from_value(object).unwrap())],
            overflow: None,
        }
    }

    #[test]
    fn recognizes_the_ports_of_nodes_and_of_gateways() {
        let gateway = held(json!({
            "metadata": {"annotations": {MANAGED_ANNOTATION: ""}},
            "spec": {"clusterIPs": ["10.96.0.5"], "ports": [{"port": 7}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}},
        }));
        let mut own = ProxyPorts::of_nodes(&held(slice("192.0.2.1", 80, Some("one"))), None);
        let spec = json!({"clusterIPs": ["10.96.0.6"], "ports": [{"port": 8, "nodePort": 30_000}]});
        let relay = held(json!({"metadata": {"name": "relay"}, "spec": spec}));
        let mut written = slice("192.0.2.1", 61_000, None);
        written["metadata"]["labels"][SERVICE_LABEL] = "relay".into();
        assert!(own.entrances(&relay, &Held::default()).is_empty());
        own.add_services(&own.entrances(&gateway, &Held::default()));
        own.add_services(&own.entrances(&relay, &held(written)));
        for (address, port, node, expected) in [
            ("192.0.2.1", 80, None, true),
            ("192.0.2.1", 80, Some("two"), false),
            ("192.0.2.1", 8080, None, false),
            ("::ffff:192.0.2.1", 61_000, None, true),
            ("192.0.2.2", 61_000, None, false),
            ("192.0.2.9", 7, None, true),
            ("10.96.0.5", 7, None, true),
            ("10.96.0.6", 8, None, true),
            ("192.0.2.1", 30_000, None, true),
            ("192.0.2.2", 30_000, None, false),
        ] {
            let slice = from_value(slice(address, port, node)).unwrap();
            assert_eq!(own.is_in(&slice, ""), expected, "{address} {port}");
        }
    }

    fn is_proxy(own: &ProxyPorts, address: &str, port: u16, node: Option<&str>) -> bool {
        own.is_in(&from_value(slice(address, port, node)).unwrap(), "")
    }

    #[test]
    fn recognizes_the_external_ips_of_a_gateway() {
        let gateway = held(json!({
            "metadata": {"annotations": {MANAGED_ANNOTATION: ""}},
            "spec": {"externalIPs": ["10.244.0.9"], "ports": [{"port": 7}]},
        }));
        let mut own = ProxyPorts::default();
        own.add_services(&own.entrances(&gateway, &Held::default()));
        assert_eq!(
            [7, 8].map(|port| is_proxy(&own, "10.244.0.9", port, Some("one"))),
            [true, false]
        );
    }

    #[test]
    fn recognizes_the_other_addresses_of_a_node() {
        let mut published = slice("192.0.2.1", 80, Some("one"));
        published["metadata"]["annotations"][ADDRESSES_ANNOTATION] = "invalid,10.244.0.1".into();
        let own = ProxyPorts::of_nodes(&held(published), None);
        assert_eq!(
            [80, 81, 61_000].map(|port| is_proxy(&own, "10.244.0.1", port, None)),
            [true, false, true]
        );
    }

    #[test]
    fn node_recognizes_its_own_address_under_a_false_node_name() {
        let own = ProxyPorts::of_nodes(&held(slice("192.0.2.1", 80, Some("one"))), Some("one"));
        assert!(is_proxy(&own, "192.0.2.1", 80, Some("two")));
    }
}
