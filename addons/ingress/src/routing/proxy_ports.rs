//! Recognizes backends that are the proxy itself. One request or datagram to such a backend could circle for ever.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt;

use super::quota::Held;
use crate::limits::gateway::NODE_PORTS;
use crate::program::COMPONENT;

/// On the Service and the EndpointSlices of a Gateway: a digest of what the controller wrote.
pub const MANAGED_ANNOTATION: &str = "ingress.keelson.io/gateway-digest";

#[derive(Default)]
pub struct ProxyPorts {
    /// By address: a node's name and its ports for Ingresses.
    nodes: HashMap<IpAddr, (Option<String>, Vec<i32>)>,
    /// The addresses and ports of Services that lead to the nodes.
    services: HashSet<(IpAddr, i32)>,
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
    /// `published` are the slices in the add-on's namespace. `services` are that namespace's and the backends'.
    /// A third namespace's are not believed, because it could close any backend with them.
    pub fn new(published: &Held<EndpointSlice>, services: [&Held<Service>; 2]) -> Self {
        let mut new = Self::default();
        for slice in &published.objects {
            for endpoint in slice.endpoints.iter().flatten() {
                let node = (endpoint.node_name.clone(), ports(slice).collect());
                new.nodes.extend(address(endpoint).map(|address| (address, node)));
            }
        }
        for service in services
            .iter()
            .flat_map(|held| &held.objects)
            .filter(|one| is_own(one.as_ref()))
        {
            let Some(spec) = &service.spec else { continue };
            let assigned = service
                .status
                .iter()
                .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
            let addresses = assigned
                .flatten()
                .flat_map(|one| &one.ip)
                .chain(spec.cluster_ips.iter().flatten());
            for address in addresses.filter_map(|text| text.parse::<IpAddr>().ok()) {
                new.services
                    .extend(spec.ports.iter().flatten().map(|port| (address, port.port)));
            }
        }
        new
    }

    /// Whether an endpoint of the slice is the proxy, at the port of this name.
    pub(super) fn is_in(&self, slice: &EndpointSlice, port_name: &str) -> bool {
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
                .any(|endpoint| self.has(endpoint, port))
    }

    fn has(&self, endpoint: &Endpoint, port: i32) -> bool {
        let Some(address) = address(endpoint) else {
            return false;
        };
        let is_on_node = self.nodes.get(&address).is_some_and(|(node, ports)| {
            // A worker must not close a pod of another node by reporting its address.
            let is_elsewhere = endpoint.node_name.is_some() && endpoint.node_name != *node;
            port >= i32::from(*NODE_PORTS.start()) || ports.contains(&port) && !is_elsewhere
        });
        is_on_node || self.services.contains(&(address, port))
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
        let own = ProxyPorts::new(
            &held(slice("192.0.2.1", 80, Some("one"))),
            [&Held::default(), &gateway],
        );
        for (address, port, node, expected) in [
            ("192.0.2.1", 80, None, true),
            ("192.0.2.1", 80, Some("two"), false),
            ("192.0.2.1", 8080, None, false),
            ("::ffff:192.0.2.1", 61_000, None, true),
            ("192.0.2.2", 61_000, None, false),
            ("192.0.2.9", 7, None, true),
            ("10.96.0.5", 7, None, true),
        ] {
            let slice = from_value(slice(address, port, node)).unwrap();
            assert_eq!(own.is_in(&slice, ""), expected, "{address} {port}");
        }
    }
}
