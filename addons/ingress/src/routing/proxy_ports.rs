//! Recognizes backends that are the proxy itself. One request or datagram to such a backend could circle for ever.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt;

use super::quota::Held;
use crate::limits::gateway::{NODE_PORTS, PORTS_MAX};
use crate::program::COMPONENT;

/// On the Service and the EndpointSlices of a Gateway: a digest of what the controller wrote.
pub const MANAGED_ANNOTATION: &str = "ingress.keelson.io/gateway-digest";

/// The addresses and ports of Services that lead to the proxy. A node port has no address.
pub type Entrances = HashSet<(Option<IpAddr>, i32)>;

#[derive(Clone, Default)]
pub struct ProxyPorts {
    /// By address: a node's name and its ports for Ingresses.
    nodes: HashMap<IpAddr, (Option<String>, Vec<i32>)>,
    pub services: Entrances,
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

fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint
        .addresses
        .first()?
        .parse()
        .ok()
        .as_ref()
        .map(IpAddr::to_canonical)
}

fn ports(slice: &EndpointSlice) -> impl Iterator<Item = i32> {
    slice.ports.iter().flatten().filter_map(|port| port.port)
}

impl ProxyPorts {
    /// `published` are the slices in the add-on's namespace.
    pub fn of_nodes(published: &Held<EndpointSlice>) -> Self {
        let mut new = Self::default();
        for slice in &published.objects {
            for endpoint in slice.endpoints.iter().flatten() {
                let node = (endpoint.node_name.clone(), ports(slice).collect());
                new.nodes.extend(address(endpoint).map(|address| (address, node)));
            }
        }
        new
    }

    /// Those of one namespace. Only allocated addresses count, so that it cannot close the backends of another.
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
            let assigned = service
                .status
                .iter()
                .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
            let addresses = assigned
                .flatten()
                .flat_map(|one| &one.ip)
                .chain(spec.cluster_ips.iter().flatten());
            let ports = spec.ports.iter().flatten();
            for address in addresses.filter_map(|text| text.parse().ok()) {
                entrances.extend(ports.clone().map(|port| (Some(address), port.port)));
            }
            entrances.extend(ports.filter_map(|port| Some((None, port.node_port?))));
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
        let is_on_node = self.nodes.get(&address).is_some_and(|(node, ports)| {
            // A worker must not close a pod of another node by reporting its address.
            let is_elsewhere = endpoint.node_name.is_some() && endpoint.node_name != *node;
            port >= i32::from(*NODE_PORTS.start())
                || (ports.contains(&port) || self.services.contains(&(None, port))) && !is_elsewhere
        });
        is_on_node || self.services.contains(&(Some(address), port))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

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
        let mut own = ProxyPorts::of_nodes(&held(slice("192.0.2.1", 80, Some("one"))));
        let spec = json!({"clusterIPs": ["10.96.0.6"], "ports": [{"port": 8, "nodePort": 30_000}]});
        let relay = held(json!({"metadata": {"name": "relay"}, "spec": spec}));
        let mut written = slice("192.0.2.1", 61_000, None);
        written["metadata"]["labels"][SERVICE_LABEL] = "relay".into();
        assert!(own.entrances(&relay, &Held::default()).is_empty());
        own.services = &own.entrances(&gateway, &Held::default()) | &own.entrances(&relay, &held(written));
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
}
