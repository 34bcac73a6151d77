//! Evaluates NetworkPolicies into allow lists of addresses and ports for one node's pods. Pure.
//!
//! The output contains only parsed values, so no text from the API reaches nftables. Whatever cannot be parsed or is not
//! known yet allows nothing.

pub mod ingress;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_rules::selector;
use kube::ResourceExt;

use super::budget::Budget;
use super::peer::{Addresses, Peer, blocks};
use super::sandboxes::Sandbox;

/// On a mirror pod, the UID that the runtime knows the static pod by.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
const DNS_PORT: u16 = 53;

type Labels = BTreeMap<String, String>;

/// The API objects that policies depend on.
#[derive(Default)]
pub struct Cluster {
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub pods: Vec<Arc<Pod>>,
    pub namespaces: HashMap<String, Arc<Namespace>>,
    /// Where cluster DNS listens outside the pod network.
    pub dns_ips: Addresses,
    /// By node name. A kubelet writes its pods' addresses, so only those in its own ranges count.
    pub pod_ranges: HashMap<String, Vec<IpNet>>,
}

/// An inclusive range of destination ports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ports {
    pub protocol: &'static str,
    pub first: u16,
    pub last: u16,
}

/// Allows connections between local pods and a peer; without `ports`, of every protocol.
pub struct Allow {
    pub local: Addresses,
    pub peer: Peer,
    pub ports: Option<Ports>,
}

/// Everything that one node allows.
pub struct Rules {
    pub local: Addresses,
    pub ingress: Vec<Allow>,
    pub egress: Vec<Allow>,
    pub sources: ingress::Sources,
    /// The namespaces of which some rules were left out.
    pub over_limit: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Ingress,
    Egress,
}

/// The owner of a pod address.
struct Endpoint<'a> {
    namespace: &'a str,
    /// `None` for a sandbox whose Pod is not in the cache.
    pod: Option<&'a Pod>,
    is_local: bool,
}

/// An ingress or egress rule. An empty list matches everything.
type Rule<'a> = (&'a [NetworkPolicyPeer], &'a [NetworkPolicyPort]);

/// The number that each pod address gives to a port, by the port's name and protocol.
type NamedPorts<'a> = HashMap<(&'a str, &'static str), BTreeMap<IpAddr, i32>>;

struct Compiler<'a> {
    cluster: &'a Cluster,
    endpoints: BTreeMap<IpAddr, Endpoint<'a>>,
    /// The sources of the other nodes' ingress proxies.
    proxies: Addresses,
    named_ports: OnceCell<NamedPorts<'a>>,
}

/// Computes the rules of `node`.
pub fn compile(cluster: &Cluster, sandboxes: &[Sandbox], node: &str) -> Rules {
    let endpoints = endpoints(cluster, sandboxes, node);
    let local = endpoints
        .iter()
        .filter(|(_, endpoint)| endpoint.is_local)
        .map(|(ip, _)| *ip)
        .collect();
    let proxies = ingress::remote_addresses(cluster, &endpoints, node);
    let compiler = Compiler {
        cluster,
        endpoints,
        proxies,
        named_ports: OnceCell::new(),
    };
    let mut over_limit = BTreeSet::new();
    Rules {
        ingress: compiler.direction(Direction::Ingress, &local, &mut over_limit),
        egress: compiler.direction(Direction::Egress, &local, &mut over_limit),
        sources: compiler.ingress_sources(node, &mut over_limit),
        over_limit,
        local,
    }
}

/// If several claim an address, a sandbox wins over a Pod's status, and a live Pod over a terminating one.
fn endpoints<'a>(
    cluster: &'a Cluster,
    sandboxes: &'a [Sandbox],
    node: &str,
) -> BTreeMap<IpAddr, Endpoint<'a>> {
    let mut pods: Vec<&Pod> = cluster.pods.iter().map(Arc::as_ref).collect();
    pods.sort_by_key(|pod| pod.metadata.deletion_timestamp.is_none());
    let (mut endpoints, mut local_pods) = (BTreeMap::new(), HashMap::new());
    for pod in pods {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let pod_node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let is_local = pod_node == Some(node);
        if is_local {
            local_pods.insert((namespace, pod.metadata.name.as_ref()), pod);
        }
        let ranges = pod_node.and_then(|name| cluster.pod_ranges.get(name));
        for ip in status_ips(pod, ranges.map_or(&[], Vec::as_slice)) {
            endpoints.insert(
                ip,
                Endpoint {
                    namespace,
                    pod: Some(pod),
                    is_local,
                },
            );
        }
    }
    for Sandbox {
        namespace,
        name,
        uid,
        ips,
    } in sandboxes
    {
        let pod = local_pods
            .get(&(namespace.as_str(), Some(name)))
            .copied()
            .filter(|pod| {
                [
                    None,
                    pod.metadata.uid.as_ref(),
                    pod.annotations().get(MIRROR_ANNOTATION),
                ]
                .contains(&uid.as_ref())
            });
        for ip in ips {
            endpoints.insert(
                *ip,
                Endpoint {
                    namespace,
                    pod,
                    is_local: true,
                },
            );
        }
    }
    endpoints
}

fn status_ips(pod: &Pod, ranges: &[IpNet]) -> impl Iterator<Item = IpAddr> {
    let ips = pod
        .status
        .iter()
        .flat_map(|status| status.pod_ips.iter().flatten());
    ips.filter_map(|ip| ip.ip.parse().ok())
        .filter(|ip: &IpAddr| ranges.iter().any(|range| range.contains(ip)))
}

impl Compiler<'_> {
    fn direction(
        &self,
        direction: Direction,
        local: &Addresses,
        over_limit: &mut BTreeSet<String>,
    ) -> Vec<Allow> {
        let mut budgets: HashMap<&str, Budget> = HashMap::new();
        let (mut unrestricted, mut allows) = (local.clone(), Vec::new());
        for policy in &self.cluster.policies {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            let Some(spec) = &policy.spec else { continue };
            let Some(rules) = rules_of(spec, direction) else {
                continue;
            };
            let mut selected = Addresses::new();
            for ip in local
                .iter()
                .filter(|ip| self.endpoints[ip].namespace == namespace)
            {
                match self.endpoints[ip].pod {
                    Some(pod) if !matches(spec.pod_selector.as_ref(), pod.labels()) => continue,
                    Some(_) => _ = selected.insert(*ip),
                    // Its labels are unknown, so the policy might select it.
                    None => {}
                }
                unrestricted.remove(ip);
            }
            let budget = budgets.entry(namespace).or_default();
            for rule in rules.into_iter().filter(|_| !selected.is_empty()) {
                allows.extend(self.rule(direction, namespace, &selected, rule, budget));
            }
        }
        let exceeded = budgets.into_iter().filter(|(_, budget)| budget.is_exceeded);
        over_limit.extend(exceeded.map(|(namespace, _)| namespace.to_owned()));
        allows.insert(
            0,
            Allow {
                local: unrestricted,
                peer: Peer::Any,
                ports: None,
            },
        );
        allows
    }

    fn rule(
        &self,
        direction: Direction,
        namespace: &str,
        local: &Addresses,
        rule: Rule<'_>,
        budget: &mut Budget,
    ) -> Vec<Allow> {
        let ports = rule.1.len().max(1);
        if !budget.take_rules(rule.0.len().max(1) * ports) {
            return Vec::new();
        }
        let peers = self.peers(direction, namespace, rule.0);
        let dns = match direction {
            Direction::Ingress => Vec::new(),
            Direction::Egress => self.allow_dns(namespace, local, rule),
        };
        let size = |peer: &Peer| local.len() + peer.size();
        let of_dns: usize = dns.iter().map(|allow| size(&allow.peer)).sum();
        // The last peer holds the selected pods. Further ones are the parts of blocks with many exceptions.
        let parts = peers.len().saturating_sub(rule.0.len() + 1);
        if !budget.take_rules(parts * ports)
            || !budget.take_addresses(peers.iter().map(size).sum::<usize>() * ports + of_dns)
        {
            return Vec::new();
        }
        let allow = |peer| self.allow(direction, local, peer, rule.1, budget);
        let allows: Option<Vec<_>> = peers.iter().map(allow).collect();
        allows.map_or_else(Vec::new, |allows| {
            allows.into_iter().flatten().chain(dns).collect()
        })
    }

    fn peers(&self, direction: Direction, namespace: &str, peers: &[NetworkPolicyPeer]) -> Vec<Peer> {
        if peers.is_empty() {
            return vec![Peer::Any];
        }
        let pods = self.endpoints.iter().filter(|(_, endpoint)| {
            endpoint
                .pod
                .is_some_and(|pod| self.selects(namespace, peers, endpoint.namespace, pod.labels()))
        });
        let mut addresses: Addresses = pods.map(|(ip, _)| *ip).collect();
        if direction == Direction::Ingress && self.selects_ingress(namespace, peers) {
            addresses.extend(&self.proxies);
        }
        blocks(peers).chain([Peer::Addresses(addresses)]).collect()
    }

    /// Whether `peers` select a pod with this namespace and these labels.
    fn selects(
        &self,
        policy_namespace: &str,
        peers: &[NetworkPolicyPeer],
        namespace: &str,
        labels: &Labels,
    ) -> bool {
        peers.iter().any(|peer| {
            let in_namespace = match &peer.namespace_selector {
                Some(selector) => self
                    .cluster
                    .namespaces
                    .get(namespace)
                    .is_some_and(|found| matches(Some(selector), found.labels())),
                None => peer.pod_selector.is_some() && namespace == policy_namespace,
            };
            in_namespace && matches(peer.pod_selector.as_ref(), labels)
        })
    }

    /// The caller has charged one rule between `local` and `peer` for each port. What the named ports need beyond that is
    /// charged here, before it is built. `None` if that does not fit.
    fn allow(
        &self,
        direction: Direction,
        local: &Addresses,
        peer: &Peer,
        ports: &[NetworkPolicyPort],
        budget: &mut Budget,
    ) -> Option<Vec<Allow>> {
        let allow = |local: &Addresses, peer: &Peer, ports| Allow {
            local: local.clone(),
            peer: peer.clone(),
            ports,
        };
        if ports.is_empty() {
            return Some(vec![allow(local, peer, None)]);
        }
        let (named, other_end) = match direction {
            Direction::Ingress => (self.resolve_names(ports, |ip| local.contains(ip)), peer.size()),
            Direction::Egress => (self.resolve_names(ports, |ip| peer.contains(ip)), local.len()),
        };
        let charged = ports.iter().filter_map(port_name).count();
        let addresses: usize = named.values().map(|found| found.len() + other_end).sum();
        if !budget.take_rules(named.len().saturating_sub(charged))
            || !budget.take_addresses(addresses.saturating_sub(charged * (local.len() + peer.size())))
        {
            return None;
        }
        let numbered = ports.iter().filter_map(numbered_ports);
        let mut allows: Vec<_> = numbered.map(|ports| allow(local, peer, Some(ports))).collect();
        allows.extend(named.into_iter().map(|(ports, destinations)| match direction {
            Direction::Ingress => allow(&destinations, peer, Some(ports)),
            Direction::Egress => allow(local, &Peer::Addresses(destinations), Some(ports)),
        }));
        Some(allows)
    }

    /// The destination pods, by the number that they give to one of the named `ports`.
    fn resolve_names(
        &self,
        ports: &[NetworkPolicyPort],
        is_destination: impl Fn(&IpAddr) -> bool,
    ) -> BTreeMap<Ports, Addresses> {
        let mut named: BTreeMap<Ports, Addresses> = BTreeMap::new();
        for port in ports {
            let Some(key) = port_name(port).zip(parse_protocol(port.protocol.as_deref())) else {
                continue;
            };
            let index = self.named_ports.get_or_init(|| named_ports(&self.endpoints));
            let declared = index.get(&key).into_iter().flatten();
            for (ip, &number) in declared.filter(|(ip, _)| is_destination(ip)) {
                if let Some(ports) = range(port, number, number) {
                    named.entry(ports).or_default().insert(*ip);
                }
            }
        }
        named
    }

    /// Cluster DNS runs on the nodes. A rule that would admit CoreDNS pods admits the nodes' DNS port, and no other.
    fn allow_dns(&self, namespace: &str, local: &Addresses, (peers, ports): Rule<'_>) -> Vec<Allow> {
        let labels = Labels::from([("k8s-app".to_owned(), "kube-dns".to_owned())]);
        if !peers.is_empty() && !self.selects(namespace, peers, "kube-system", &labels) {
            return Vec::new();
        }
        let allow = |(protocol, name)| {
            let covers = |port: &NetworkPolicyPort| {
                let by_number =
                    numbered_ports(port).is_some_and(|ports| (ports.first..=ports.last).contains(&DNS_PORT));
                parse_protocol(port.protocol.as_deref()) == Some(protocol)
                    && (by_number || port_name(port) == Some(name))
            };
            (ports.is_empty() || ports.iter().any(covers)).then(|| Allow {
                local: local.clone(),
                peer: Peer::Addresses(self.cluster.dns_ips.clone()),
                ports: Some(Ports {
                    protocol,
                    first: DNS_PORT,
                    last: DNS_PORT,
                }),
            })
        };
        [("udp", "dns"), ("tcp", "dns-tcp")]
            .into_iter()
            .filter_map(allow)
            .collect()
    }
}

/// `None` if the policy does not restrict this direction. The API server defaults `policyTypes`.
fn rules_of(spec: &NetworkPolicySpec, direction: Direction) -> Option<Vec<Rule<'_>>> {
    fn list<T>(items: &Option<Vec<T>>) -> &[T] {
        items.as_deref().unwrap_or_default()
    }
    let (name, rules) = match direction {
        Direction::Ingress => (
            "Ingress",
            list(&spec.ingress)
                .iter()
                .map(|rule| (list(&rule.from), list(&rule.ports)))
                .collect(),
        ),
        Direction::Egress => (
            "Egress",
            list(&spec.egress)
                .iter()
                .map(|rule| (list(&rule.to), list(&rule.ports)))
                .collect(),
        ),
    };
    list(&spec.policy_types)
        .iter()
        .any(|kind| kind == name)
        .then_some(rules)
}

fn matches(selector: Option<&LabelSelector>, labels: &Labels) -> bool {
    selector.is_none_or(|selector| selector::matches(selector, Some(labels)))
}

fn parse_protocol(name: Option<&str>) -> Option<&'static str> {
    ["tcp", "udp", "sctp"]
        .into_iter()
        .find(|known| known.eq_ignore_ascii_case(name.unwrap_or("TCP")))
}

fn port_name(port: &NetworkPolicyPort) -> Option<&str> {
    match &port.port {
        Some(IntOrString::String(name)) => Some(name),
        _ => None,
    }
}

fn numbered_ports(port: &NetworkPolicyPort) -> Option<Ports> {
    match port.port {
        None => range(port, 0, u16::MAX.into()),
        Some(IntOrString::Int(first)) => range(port, first, port.end_port.unwrap_or(first)),
        Some(IntOrString::String(_)) => None,
    }
}

/// Of a pod's ports with one name and protocol, the first counts.
fn named_ports<'a>(endpoints: &BTreeMap<IpAddr, Endpoint<'a>>) -> NamedPorts<'a> {
    let mut index = NamedPorts::new();
    for (ip, endpoint) in endpoints {
        let spec = endpoint.pod.and_then(|pod| pod.spec.as_ref());
        let containers = spec.into_iter().flat_map(|spec| &spec.containers);
        for port in containers.flat_map(|container| container.ports.iter().flatten()) {
            if let Some(key) = port.name.as_deref().zip(parse_protocol(port.protocol.as_deref())) {
                index
                    .entry(key)
                    .or_default()
                    .entry(*ip)
                    .or_insert(port.container_port);
            }
        }
    }
    index
}

fn range(port: &NetworkPolicyPort, first: i32, last: i32) -> Option<Ports> {
    let ports = Ports {
        protocol: parse_protocol(port.protocol.as_deref())?,
        first: first.try_into().ok()?,
        last: last.try_into().ok()?,
    };
    (first <= last).then_some(ports)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn rule_over_its_namespaces_limit_allows_nothing_and_spares_the_others() {
        let rule = |count: u16| {
            let block = |number: u16| json!({"ipBlock": {"cidr": format!("2001:db8:{number:x}::/48")}});
            let port = |number: u16| json!({"port": number});
            json!({"from": Value::from_iter((1..=count).map(block)), "ports": Value::from_iter((1..=count).map(port))})
        };
        let policy = |namespace: &str, rules: Value| {
            let spec = json!({"policyTypes": ["Ingress"], "ingress": rules});
            Arc::new(from_value(json!({"metadata": {"namespace": namespace}, "spec": spec})).unwrap())
        };
        let pod = |namespace: &str, ip: &str| {
            let (spec, status) = (
                json!({"nodeName": "one", "containers": []}),
                json!({"podIPs": [{"ip": ip}]}),
            );
            Arc::new(
                from_value(json!({"metadata": {"namespace": namespace}, "spec": spec, "status": status}))
                    .unwrap(),
            )
        };
        let cluster = Cluster {
            policies: vec![
                policy("a", json!([rule(300), rule(1)])),
                policy("b", json!([rule(60)])),
            ],
            pods: vec![pod("a", "10.0.0.1"), pod("b", "10.0.0.2")],
            pod_ranges: [("one".to_owned(), vec!["10.0.0.0/24".parse().unwrap()])].into(),
            ..Cluster::default()
        };
        let rules = compile(&cluster, &[], "one");
        let blocks = |ip: &str| {
            let own = rules
                .ingress
                .iter()
                .filter(|allow| allow.local.contains(&ip.parse().unwrap()));
            own.filter(|allow| !matches!(allow.peer, Peer::Addresses(_)))
                .count()
        };
        assert_eq!([blocks("10.0.0.1"), blocks("10.0.0.2")], [1, 3600]);
        assert_eq!(Vec::from_iter(&rules.over_limit), ["a"]);
    }

    /// 100 pods on node `one` give different numbers to the port `web`, which each of `rules` names.
    fn with_named_port(direction: &str, rules: Value) -> Cluster {
        let pod = |number: u16| {
            let ports = json!([{"name": "web", "containerPort": number}]);
            let spec = json!({"nodeName": "one", "containers": [{"name": "c", "ports": ports}]});
            let status = json!({"podIPs": [{"ip": format!("10.0.0.{number}")}]});
            Arc::new(
                from_value(json!({"metadata": {"namespace": "a"}, "spec": spec, "status": status})).unwrap(),
            )
        };
        let spec = json!({"policyTypes": [direction], direction.to_lowercase(): rules});
        Cluster {
            policies: vec![Arc::new(
                from_value(json!({"metadata": {"namespace": "a"}, "spec": spec})).unwrap(),
            )],
            pods: (1..=100).map(pod).collect(),
            namespaces: [("keelson-ingress".to_owned(), Arc::default())].into(),
            pod_ranges: [("one".to_owned(), vec!["10.0.0.0/24".parse().unwrap()])].into(),
            ..Cluster::default()
        }
    }

    #[test]
    fn named_port_counts_once_for_each_number() {
        let rules = |count| json!(vec![json!({"ports": [{"port": "web"}]}); count]);
        for (count, over_limit) in [(40, 0), (50, 1)] {
            let ingress = compile(&with_named_port("Ingress", rules(count)), &[], "one");
            let egress = compile(&with_named_port("Egress", rules(count)), &[], "one");
            // The first entry is that of the unrestricted pods.
            assert_eq!([ingress.ingress.len(), egress.egress.len()], [1 + 40 * 100; 2]);
            assert_eq!(
                [ingress.over_limit.len(), egress.over_limit.len()],
                [over_limit; 2]
            );
        }
    }

    #[test]
    fn named_port_counts_the_same_for_the_ingress_proxy() {
        let rule = json!({"from": [{"namespaceSelector": {}}], "ports": [{"port": "web"}]});
        for (count, expected) in [(40, 40 * 100), (41, 0)] {
            let cluster = with_named_port("Ingress", json!(vec![&rule; count]));
            assert_eq!(compile(&cluster, &[], "two").sources.translated.len(), expected);
        }
    }
}
