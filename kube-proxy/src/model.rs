//! Services and their endpoints as the proxy needs them. Made from API objects, free of I/O.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_machinery::names::parse_ip_sloppy;
use keelson_rules::node_addresses;

use crate::limits::SLICE_BYTES_MAX;

/// Namespace and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName {
    pub namespace: String,
    pub name: String,
}

impl std::fmt::Display for ServiceName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Address family of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    /// The family of an address.
    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

/// Transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    fn parse(text: Option<&str>) -> Option<Self> {
        match text.unwrap_or("TCP") {
            "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// nftables' name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// One port of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    /// 0 is none.
    pub node_port: u16,
}

/// A service that has addresses to serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceInfo {
    pub name: ServiceName,
    /// One per family.
    pub cluster_ips: Vec<IpAddr>,
    pub external_ips: Vec<IpAddr>,
    /// Load balancers' addresses that are served here (`ipMode: VIP`).
    pub load_balancer_ips: Vec<IpAddr>,
    pub source_ranges: Vec<IpNet>,
    pub ports: Vec<Port>,
    /// Seconds a client stays with its endpoint.
    pub affinity_s: Option<u32>,
    pub internal_local: bool,
    pub external_local: bool,
    /// 0 is none.
    pub health_check_node_port: u16,
}

impl ServiceInfo {
    /// `None` for services the proxy has nothing to do with: headless, ExternalName, another proxy's.
    pub fn new(service: &Service) -> Option<Self> {
        let meta = &service.metadata;
        let spec = service.spec.as_ref()?;
        let labels = meta.labels.as_ref();
        if labels.is_some_and(|l| l.contains_key("service.kubernetes.io/service-proxy-name")) {
            return None;
        }
        if spec.type_.as_deref() == Some("ExternalName") {
            return None;
        }
        let single = spec.cluster_ip.iter().filter(|_| spec.cluster_ips.is_none());
        let cluster_ips = spec.cluster_ips.iter().flatten().chain(single);
        let cluster_ips: Vec<IpAddr> = cluster_ips.filter_map(|ip| address(ip)).collect();
        if cluster_ips.is_empty() {
            return None;
        }
        let ingress = service.status.as_ref().and_then(|s| s.load_balancer.as_ref());
        let ingress = ingress.and_then(|l| l.ingress.as_ref()).into_iter().flatten();
        let served = ingress.filter(|i| i.ip_mode.as_deref() != Some("Proxy"));
        let is_balancer = spec.type_.as_deref() == Some("LoadBalancer");
        let timeout = spec
            .session_affinity_config
            .as_ref()
            .and_then(|c| c.client_ip.as_ref());
        let timeout = timeout.and_then(|c| c.timeout_seconds).unwrap_or(10_800) as u32;
        let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
        Some(Self {
            name: ServiceName {
                namespace: meta.namespace.clone()?,
                name: meta.name.clone()?,
            },
            cluster_ips,
            external_ips: spec
                .external_ips
                .iter()
                .flatten()
                .filter_map(|ip| address(ip))
                .collect(),
            load_balancer_ips: served
                .filter_map(|i| address(i.ip.as_ref()?))
                .filter(|_| is_balancer)
                .collect(),
            source_ranges: ranges(service),
            ports: spec.ports.iter().flatten().filter_map(port).collect(),
            affinity_s: (spec.session_affinity.as_deref() == Some("ClientIP")).then_some(timeout),
            internal_local: local(&spec.internal_traffic_policy),
            external_local: local(&spec.external_traffic_policy),
            health_check_node_port: spec.health_check_node_port.unwrap_or(0) as u16,
        })
    }
}

/// Objects from older clusters can have leading zeros, or IPv4 addresses in IPv6 form.
fn address(text: &str) -> Option<IpAddr> {
    Some(parse_ip_sloppy(text)?.to_canonical())
}

fn network(text: &str) -> Option<IpNet> {
    let (written, length) = text.split_once('/')?;
    let (ip, length) = (address(written)?, length.parse::<u8>().ok()?);
    let mapping_bits = if ip.is_ipv4() && written.contains(':') {
        96
    } else {
        0
    };
    IpNet::new(ip, length.checked_sub(mapping_bits)?).ok()
}

fn ranges(service: &Service) -> Vec<IpNet> {
    let spec = service.spec.as_ref();
    let listed = spec
        .and_then(|s| s.load_balancer_source_ranges.as_ref())
        .into_iter()
        .flatten();
    listed.filter_map(|range| network(range.trim())).collect()
}

fn port(port: &k8s_openapi::api::core::v1::ServicePort) -> Option<Port> {
    Some(Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: Protocol::parse(port.protocol.as_deref())?,
        port: u16::try_from(port.port).ok()?,
        node_port: u16::try_from(port.node_port.unwrap_or(0)).ok()?,
    })
}

/// One endpoint of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub ip: IpAddr,
    pub port: u16,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// On this node.
    pub local: bool,
    /// Nodes and zones whose clients should use it; empty is no hint.
    pub for_nodes: Vec<String>,
    pub for_zones: Vec<String>,
}

/// The endpoints of one EndpointSlice, by port name and protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slice {
    pub ports: Vec<(String, Protocol, Vec<Endpoint>)>,
}

impl Slice {
    /// The service a slice belongs to.
    pub fn owner(slice: &EndpointSlice) -> Option<ServiceName> {
        let meta = &slice.metadata;
        let name = meta.labels.as_ref()?.get("kubernetes.io/service-name")?;
        Some(ServiceName {
            namespace: meta.namespace.clone()?,
            name: name.clone(),
        })
    }

    /// From the API's form, seen from a node.
    pub fn new(slice: &EndpointSlice, own_node: &str) -> Self {
        let source = SliceSource::new(slice, own_node);
        source.expand(source.fitting(SLICE_BYTES_MAX).0)
    }
}

/// An EndpointSlice with each endpoint once. A [`Slice`] has a copy of the endpoints for each port.
#[derive(Debug, Default)]
pub(crate) struct SliceSource {
    ports: Vec<(String, Protocol, u16)>,
    /// This node's come first, so that they are the last to be left out.
    pub endpoints: Vec<Endpoint>,
}

impl SliceSource {
    pub(crate) fn new(slice: &EndpointSlice, own_node: &str) -> Self {
        if !matches!(slice.address_type.as_str(), "IPv4" | "IPv6") {
            return Self::default();
        }
        let ports = slice.ports.iter().flatten().filter_map(|p| {
            let number = u16::try_from(p.port?).ok().filter(|number| *number > 0)?;
            let protocol = Protocol::parse(p.protocol.as_deref())?;
            Some((p.name.clone().unwrap_or_default(), protocol, number))
        });
        let endpoints = slice.endpoints.iter().flatten();
        let mut endpoints = Vec::from_iter(endpoints.filter_map(|e| endpoint(e, own_node)));
        endpoints.sort_by_key(|endpoint| !endpoint.local);
        Self {
            ports: ports.collect(),
            endpoints,
        }
    }

    /// How many endpoints fit into `room` bytes with a copy for each port, and the bytes that they take.
    pub(crate) fn fitting(&self, room: usize) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        for endpoint in &self.endpoints {
            let hints = endpoint.for_nodes.iter().chain(&endpoint.for_zones);
            let hints: usize = hints.map(|hint| size_of::<String>() + hint.len()).sum();
            let next = bytes + (size_of::<Endpoint>() + hints) * self.ports.len();
            if next > room {
                break;
            }
            (count, bytes) = (count + 1, next);
        }
        (count, bytes)
    }

    /// The slice with its first `count` endpoints.
    pub(crate) fn expand(&self, count: usize) -> Slice {
        let ports = self.ports.iter().map(|(name, protocol, port)| {
            let endpoints = self.endpoints[..count].iter().map(|endpoint| Endpoint {
                port: *port,
                ..endpoint.clone()
            });
            (name.clone(), *protocol, endpoints.collect())
        });
        Slice {
            ports: ports.collect(),
        }
    }
}

fn endpoint(endpoint: &k8s_openapi::api::discovery::v1::Endpoint, own_node: &str) -> Option<Endpoint> {
    let conditions = endpoint.conditions.as_ref();
    let ready = conditions.and_then(|c| c.ready).unwrap_or(true);
    let hints = endpoint.hints.as_ref();
    Some(Endpoint {
        // All addresses of an endpoint are of the same host; the first is the one to use.
        ip: address(endpoint.addresses.first()?)?,
        port: 0,
        ready,
        serving: conditions.and_then(|c| c.serving).unwrap_or(true),
        terminating: conditions.and_then(|c| c.terminating).unwrap_or(false),
        local: endpoint.node_name.as_deref() == Some(own_node),
        for_nodes: hints
            .and_then(|h| h.for_nodes.as_ref())
            .into_iter()
            .flatten()
            .map(|n| n.name.clone())
            .collect(),
        for_zones: hints
            .and_then(|h| h.for_zones.as_ref())
            .into_iter()
            .flatten()
            .map(|z| z.name.clone())
            .collect(),
    })
}

/// The first address of each family.
pub(crate) fn primary_addresses<'a>(addresses: impl Iterator<Item = &'a IpAddr> + Clone) -> Vec<IpAddr> {
    let first = |family| addresses.clone().copied().find(|ip| Family::of(*ip) == family);
    [Family::V4, Family::V6].into_iter().filter_map(first).collect()
}

/// This node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub pod_cidrs: Vec<IpNet>,
    pub zone: Option<String>,
    /// May receive load balancers' traffic.
    pub eligible: bool,
}

impl NodeInfo {
    /// From the API's form.
    pub fn new(node: &Node) -> Self {
        let taints = node
            .spec
            .as_ref()
            .and_then(|s| s.taints.as_ref())
            .into_iter()
            .flatten();
        let leaving = taints
            .into_iter()
            .any(|t| t.key == "ToBeDeletedByClusterAutoscaler");
        let pod_cidrs = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
        let labels = node.metadata.labels.as_ref();
        Self {
            name: node.metadata.name.clone().unwrap_or_default(),
            addresses: node_addresses::host_ips(node),
            pod_cidrs: pod_cidrs.filter_map(|cidr| cidr.parse().ok()).collect(),
            zone: labels.and_then(|l| l.get("topology.kubernetes.io/zone")).cloned(),
            eligible: !leaving && node.metadata.deletion_timestamp.is_none(),
        }
    }
}

/// A service with the slices it has.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub info: Option<ServiceInfo>,
    /// By slice name.
    pub slices: BTreeMap<String, Slice>,
}

impl Entry {
    /// The endpoints of a port, each address once; a ready one wins over its double.
    pub fn endpoints(&self, port: &Port, family: Family) -> Vec<Endpoint> {
        self.endpoints_by_port().of(port, family)
    }

    /// For reading the endpoints of all ports: a Service can have thousands, and so can each of its slices.
    pub(crate) fn endpoints_by_port(&self) -> EndpointsByPort<'_> {
        let mut by_port: HashMap<_, Vec<&[Endpoint]>> = HashMap::new();
        for (name, protocol, endpoints) in self.slices.values().flat_map(|s| &s.ports) {
            by_port
                .entry((name.as_str(), *protocol))
                .or_default()
                .push(endpoints);
        }
        EndpointsByPort(by_port)
    }
}

/// The endpoints of each slice, by port name and protocol.
pub(crate) struct EndpointsByPort<'a>(HashMap<(&'a str, Protocol), Vec<&'a [Endpoint]>>);

impl EndpointsByPort<'_> {
    /// As [`Entry::endpoints`].
    pub(crate) fn of(&self, port: &Port, family: Family) -> Vec<Endpoint> {
        let mut found: BTreeMap<(IpAddr, u16), Endpoint> = BTreeMap::new();
        for endpoints in self
            .0
            .get(&(port.name.as_str(), port.protocol))
            .into_iter()
            .flatten()
        {
            for endpoint in endpoints.iter().filter(|e| Family::of(e.ip) == family) {
                let key = (endpoint.ip, endpoint.port);
                if !found.get(&key).is_some_and(|known| known.ready) {
                    found.insert(key, endpoint.clone());
                }
            }
        }
        found.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn reads_addresses_in_the_forms_that_older_clusters_accepted() {
        let service = |ip: &str, range: &str| {
            let spec = json!({"type": "LoadBalancer", "clusterIP": ip, "externalIPs": [ip],
                "loadBalancerSourceRanges": [range]});
            let service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": spec,
                "status": {"loadBalancer": {"ingress": [{"ip": ip}]}}});
            ServiceInfo::new(&from_value(service).unwrap())
        };
        let slice = |ip: &str| {
            let slice =
                json!({"addressType": "IPv4", "endpoints": [{"addresses": [ip]}], "ports": [{"port": 80}]});
            Slice::new(&from_value(slice).unwrap(), "n")
        };
        let plain = service("10.0.0.10", "10.8.0.0/16");
        assert_eq!(plain.as_ref().unwrap().source_ranges.len(), 1);
        for (ip, range) in [
            ("010.0.0.010", "10.008.0.0/016"),
            ("::ffff:10.0.0.10", "::ffff:10.8.0.0/112"),
        ] {
            assert_eq!(service(ip, range), plain, "{ip} {range}");
            assert_eq!(slice(ip), slice("10.0.0.10"), "{ip}");
        }
    }
}
