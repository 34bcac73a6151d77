//! The rules of one service. Pure: the same service, endpoints and node give the same piece.

use std::net::IpAddr;

use ipnet::IpNet;
use sha2::{Digest, Sha256};

use crate::endpoints::{Chosen, choose};
use crate::frame::{MARK, REJECT};
use crate::model::{Endpoint, Entry, Family, NodeInfo, Port, ServiceInfo, primary_addresses};
use crate::rules::{Action, Key, Map, Match, Piece, Rule, Verdict, commented, rule};
use crate::slots::{PICK, SLOTS, Slots};

/// What rules depend on besides the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context {
    pub node: NodeInfo,
    /// The pods' addresses; traffic from outside to a cluster IP is masqueraded. Empty: none is.
    pub cluster_cidrs: Vec<IpNet>,
    /// Masquerade everything sent to a cluster IP.
    pub masquerade_all: bool,
}

impl Context {
    fn pods(&self, family: Family) -> Vec<IpNet> {
        self.cluster_cidrs
            .iter()
            .filter(|c| Family::of(c.addr()) == family)
            .copied()
            .collect()
    }

    /// The rule that masquerades traffic to a cluster IP, among the packets that `matches` selects.
    fn masquerading(&self, family: Family, mut matches: Vec<Match>) -> Option<Rule> {
        let (pods, mark) = (self.pods(family), Action::Jump(MARK.to_owned()));
        if self.masquerade_all {
            return Some(rule(matches, mark));
        }
        (!pods.is_empty()).then(|| {
            matches.push(Match::SaddrOutside(pods));
            commented(matches, mark, "masquerade off-cluster traffic")
        })
    }

    /// The rules of `SHARED_CHAIN`.
    pub(crate) fn shared_rules(&self, family: Family) -> Vec<Rule> {
        let pick = rule([], Action::Goto(PICK.to_owned()));
        self.masquerading(family, Vec::new())
            .into_iter()
            .chain([pick])
            .collect()
    }

    /// Whether connections from the endpoint pass this node's rules.
    fn is_on_node(&self, endpoint: &Endpoint) -> bool {
        endpoint.local
            || self
                .node
                .pod_cidrs
                .iter()
                .any(|range| range.contains(&endpoint.ip))
    }
}

/// The chain of all ports whose endpoints are in `Slots`.
pub(crate) const SHARED_CHAIN: &str = "cluster-ip";

/// Longest name nftables takes.
const NAME_MAX: usize = 255;

/// The piece of one service in one family's table, with chains for every port.
pub fn service_rules(entry: &Entry, context: &Context, family: Family) -> Piece {
    service_rules_with(entry, context, family, None, false)
}

/// The same, but puts the endpoints of the ports that need no chain into `slots`. A Service that is served at the
/// node's addresses gets chains for external traffic even without node ports.
pub(crate) fn service_rules_with(
    entry: &Entry,
    context: &Context,
    family: Family,
    mut slots: Option<&mut Slots>,
    is_at_node: bool,
) -> Piece {
    let mut piece = Piece::default();
    let Some(info) = &entry.info else { return piece };
    let Some(cluster_ip) = info
        .cluster_ips
        .iter()
        .copied()
        .find(|ip| Family::of(*ip) == family)
    else {
        return piece;
    };
    piece
        .elements
        .insert((Map::ClusterIps, Key::Ip(cluster_ip)), Verdict::Member);
    let of_family =
        |ips: &[IpAddr]| Vec::from_iter(ips.iter().copied().filter(|ip| Family::of(*ip) == family));
    let balancer_ips = of_family(&info.load_balancer_ips);
    let external_ips = [of_family(&info.external_ips), balancer_ips.clone()].concat();
    let (by_port, mut firewall_chain) = (entry.endpoints_by_port(), None);
    for port in &info.ports {
        let chosen = choose(&by_port.of(port, family), &context.node);
        let mut rules = PortRules {
            info,
            port,
            chosen,
            cluster_ip,
            external_ips: &external_ips,
            is_at_node,
            family,
            context,
            piece: &mut piece,
        };
        match slots.as_deref_mut().filter(|_| rules.fits_slots()) {
            Some(slots) => rules.fill(slots),
            None => rules.build(),
        }
        if !info.source_ranges.is_empty() && !balancer_ips.is_empty() {
            let chain = firewall_chain.get_or_insert_with(|| rules.firewall(&balancer_ips));
            for ip in &balancer_ips {
                let key = Key::Service(*ip, port.protocol, port.port);
                piece
                    .elements
                    .insert((Map::FirewallIps, key), Verdict::Goto(chain.clone()));
            }
        }
    }
    piece
}

struct PortRules<'a> {
    info: &'a ServiceInfo,
    port: &'a Port,
    chosen: Chosen,
    cluster_ip: IpAddr,
    /// The external and load balancer addresses of the family.
    external_ips: &'a [IpAddr],
    is_at_node: bool,
    family: Family,
    context: &'a Context,
    piece: &'a mut Piece,
}

impl PortRules<'_> {
    fn internal_endpoints(&self) -> &[Endpoint] {
        if self.info.internal_local {
            &self.chosen.local
        } else {
            &self.chosen.cluster
        }
    }

    /// The maps are keyed by cluster IP, and remember no clients.
    fn fits_slots(&self) -> bool {
        !self.has_external()
            && self.info.affinity_s.is_none()
            && (1..=SLOTS).contains(&self.internal_endpoints().len())
    }

    fn fill(&mut self, slots: &mut Slots) {
        let key = Key::Service(self.cluster_ip, self.port.protocol, self.port.port);
        let endpoints = self.internal_endpoints();
        let on_node = endpoints
            .iter()
            .filter(|endpoint| self.context.is_on_node(endpoint));
        slots
            .hairpins
            .extend(on_node.map(|endpoint| (endpoint.ip, self.cluster_ip)));
        slots
            .endpoints
            .insert(key.clone(), endpoints.iter().map(|e| (e.ip, e.port)).collect());
        self.piece
            .elements
            .insert((Map::ServiceIps, key), Verdict::Goto(SHARED_CHAIN.to_owned()));
    }

    fn build(&mut self) {
        let cluster_chain = self.name("service", None);
        let local_chain = self.name("local", None);
        let uses_local = self.info.internal_local || self.has_external() && self.info.external_local;
        let uses_cluster = !self.info.internal_local || self.has_external();
        for endpoint in self.used_endpoints(uses_cluster, uses_local) {
            self.endpoint(&endpoint);
        }
        let chosen = self.chosen.clone();
        if uses_cluster && !chosen.cluster.is_empty() {
            let rules = self.spread(&chosen.cluster);
            self.piece.chains.insert(cluster_chain.clone(), rules);
        }
        if uses_local && !chosen.local.is_empty() {
            let rules = self.spread(&chosen.local);
            self.piece.chains.insert(local_chain.clone(), rules);
        }
        self.internal(if self.info.internal_local {
            &local_chain
        } else {
            &cluster_chain
        });
        if self.has_external() {
            self.external(&cluster_chain, &local_chain);
        }
    }

    fn has_external(&self) -> bool {
        self.port.node_port > 0 || self.is_at_node || !self.external_ips.is_empty()
    }

    fn used_endpoints(&self, cluster: bool, local: bool) -> Vec<Endpoint> {
        let cluster = self.chosen.cluster.iter().filter(|_| cluster);
        let mut used: Vec<Endpoint> = cluster
            .chain(self.chosen.local.iter().filter(|_| local))
            .filter(|endpoint| self.needs_chain(endpoint))
            .cloned()
            .collect();
        used.sort_by_key(|e| (e.ip, e.port));
        used.dedup_by_key(|e| (e.ip, e.port));
        used
    }

    /// Only affinity and hairpin traffic need a chain per endpoint. Every chain slows down each later run of `nft`.
    fn needs_chain(&self, endpoint: &Endpoint) -> bool {
        self.info.affinity_s.is_some() || self.context.is_on_node(endpoint)
    }

    /// Hairpin, affinity, DNAT.
    fn endpoint(&mut self, endpoint: &Endpoint) {
        let mut rules = vec![commented(
            [Match::Saddr(endpoint.ip)],
            Action::Jump(MARK.to_owned()),
            "masquerade hairpin traffic",
        )];
        if let Some(timeout) = self.info.affinity_s {
            let set = self.name("affinity", Some(endpoint));
            rules.push(rule([], Action::Remember(set.clone())));
            self.piece.affinity_sets.insert(set, timeout);
        }
        rules.push(rule(
            [Match::L4(self.port.protocol)],
            Action::Dnat(endpoint.ip, endpoint.port),
        ));
        let chain = self.name("endpoint", Some(endpoint));
        self.piece.chains.insert(chain, rules);
    }

    fn spread(&self, endpoints: &[Endpoint]) -> Vec<Rule> {
        let mut rules = Vec::new();
        if self.info.affinity_s.is_some() {
            rules.extend(endpoints.iter().map(|e| {
                let set = self.name("affinity", Some(e));
                rule(
                    [Match::SaddrIn(set)],
                    Action::Goto(self.name("endpoint", Some(e))),
                )
            }));
        }
        // Not a map: the kernel needs quadratic time to load one anonymous map per Service.
        let count = endpoints.len();
        for (index, endpoint) in endpoints.iter().enumerate() {
            let mut matches = Vec::from_iter((index + 1 < count).then_some(Match::Share { index, count }));
            let action = if self.needs_chain(endpoint) {
                Action::Goto(self.name("endpoint", Some(endpoint)))
            } else {
                matches.push(Match::L4(self.port.protocol));
                Action::Dnat(endpoint.ip, endpoint.port)
            };
            rules.push(rule(matches, action));
        }
        rules
    }

    /// Traffic to the cluster IP.
    fn internal(&mut self, chain: &str) {
        let key = Key::Service(self.cluster_ip, self.port.protocol, self.port.port);
        let Some(rules) = self.piece.chains.get_mut(chain) else {
            let verdict = self.refusal();
            self.piece
                .elements
                .insert((Map::NoEndpointServices, key), verdict);
            return;
        };
        let to_it = vec![
            Match::Daddr(self.cluster_ip),
            Match::DestinationPort(self.port.protocol, self.port.port),
        ];
        rules.splice(0..0, self.context.masquerading(self.family, to_it));
        self.piece
            .elements
            .insert((Map::ServiceIps, key), Verdict::Goto(chain.to_owned()));
    }

    /// Without any endpoint connections are rejected; where only other nodes have some, they are dropped, so that a
    /// load balancer tries elsewhere.
    fn refusal(&self) -> Verdict {
        if self.chosen.any {
            Verdict::Drop
        } else {
            Verdict::Goto(REJECT.to_owned())
        }
    }

    /// Traffic to node ports, external and load balancer addresses.
    fn external(&mut self, cluster_chain: &str, local_chain: &str) {
        let chain = self.name("external", None);
        let target = if self.info.external_local {
            local_chain
        } else {
            cluster_chain
        };
        let mut rules = Vec::new();
        let has_cluster = self.piece.chains.contains_key(cluster_chain);
        if !self.info.external_local {
            rules.push(rule([], Action::Jump(MARK.to_owned())));
        } else if has_cluster {
            let pods = self.context.pods(self.family);
            if !pods.is_empty() {
                let to = Action::Goto(cluster_chain.to_owned());
                rules.push(commented(
                    [Match::SaddrWithin(pods)],
                    to,
                    "short-circuit pod traffic",
                ));
            }
            let mark = Action::Jump(MARK.to_owned());
            rules.push(commented([Match::SaddrLocal], mark, "masquerade local traffic"));
            let to = Action::Goto(cluster_chain.to_owned());
            rules.push(commented([Match::SaddrLocal], to, "short-circuit local traffic"));
        }
        let serves = self.piece.chains.contains_key(target);
        if serves {
            rules.push(rule([], Action::Goto(target.to_owned())));
        }
        let reachable = serves || (self.info.external_local && has_cluster);
        let (protocol, port, node_port) = (self.port.protocol, self.port.port, self.port.node_port);
        let refusal = self.refusal();
        let keys = self
            .external_ips
            .iter()
            .map(|ip| Key::Service(*ip, protocol, port));
        let node_key = (node_port > 0).then_some(Key::NodePort(protocol, node_port));
        for key in keys.chain(node_key) {
            let on_node = matches!(key, Key::NodePort(..));
            if reachable {
                let map = if on_node {
                    Map::ServiceNodePorts
                } else {
                    Map::ServiceIps
                };
                self.piece
                    .elements
                    .insert((map, key.clone()), Verdict::Goto(chain.clone()));
            }
            if !serves {
                let map = if on_node {
                    Map::NoEndpointNodePorts
                } else {
                    Map::NoEndpointServices
                };
                self.piece.elements.insert((map, key), refusal.clone());
            }
        }
        if reachable {
            self.piece.chains.insert(chain, rules);
        }
    }

    /// Adds the chain for `loadBalancerSourceRanges`, which all ports share, and returns its name.
    fn firewall(&mut self, ips: &[IpAddr]) -> String {
        let mut ranges: Vec<IpNet> = self
            .info
            .source_ranges
            .iter()
            .filter(|r| Family::of(r.addr()) == self.family)
            .copied()
            .collect();
        // A node that has the load balancer's address on an interface uses it as the source of its own connections.
        let own = primary_addresses(self.context.node.addresses.iter());
        if own.iter().any(|ip| ranges.iter().any(|range| range.contains(ip))) {
            ranges.extend(ips.iter().copied().map(IpNet::from));
        }
        let chain = self.name("firewall", None);
        let matches = if ranges.is_empty() {
            vec![]
        } else {
            vec![Match::SaddrOutside(ranges)]
        };
        self.piece
            .chains
            .insert(chain.clone(), vec![rule(matches, Action::Drop)]);
        chain
    }

    fn name(&self, kind: &str, endpoint: Option<&Endpoint>) -> String {
        chain_name(kind, self.info, self.port, endpoint)
    }
}

/// `KIND-HASH-ns/name/proto/port[__ip/port]`, upstream's form.
pub(crate) fn chain_name(kind: &str, info: &ServiceInfo, port: &Port, endpoint: Option<&Endpoint>) -> String {
    let protocol = port.protocol.as_str();
    let port_name = match port.name.as_str() {
        "" => info.name.to_string(),
        name => format!("{}:{name}", info.name),
    };
    let at = endpoint.map(|e| match e.ip {
        IpAddr::V4(ip) => format!("{ip}/{}", e.port),
        // Colons have a meaning of their own in nftables.
        IpAddr::V6(ip) => format!("{}/{}", ip.to_string().replace(':', "."), e.port),
    });
    let hash = hash(&format!(
        "{port_name}{protocol}{}",
        at.as_deref().unwrap_or_default()
    ));
    let mut name = format!("{kind}-{hash}-{}/{protocol}/{}", info.name, port.name);
    if let Some(at) = at {
        name.push_str("__");
        name.push_str(&at);
    }
    name.truncate(NAME_MAX);
    name
}

/// The first eight characters of the base32 form of the SHA-256.
fn hash(text: &str) -> String {
    const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let digest = Sha256::digest(text.as_bytes());
    let bits = digest[..5]
        .iter()
        .fold(0u64, |bits, byte| bits << 8 | u64::from(*byte));
    (0..8)
        .rev()
        .map(|at| ALPHABET[(bits >> (at * 5) & 31) as usize] as char)
        .collect()
}
