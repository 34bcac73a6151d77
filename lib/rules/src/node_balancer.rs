//! What the service controller and kube-proxy agree on to serve a LoadBalancer Service at the nodes' own addresses.
//!
//! The controller records a [`Grant`] in the Service's status. Its addresses have `ipMode: Proxy`, so no proxy binds or
//! filters them. Each node serves the granted ports that its host does not use, and reports the others in an Event.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;

/// The condition whose message is the grant.
pub const CONDITION: &str = "keelson.io/ServedAtNodes";
/// The reason of the Event in which a node names the granted ports that it does not serve.
pub const REFUSAL_REASON: &str = "PortInUse";
/// A node repeats that Event at this interval.
pub const REFUSAL_INTERVAL: Duration = Duration::from_mins(5);
/// The granted ports of one namespace.
pub const NAMESPACE_PORTS_MAX: usize = 100;
/// The `loadBalancerSourceRanges` of one Service, which every node loads in the transaction for all Services.
pub const SOURCE_RANGES_MAX: usize = 1000;

/// A TCP or UDP port, written as `80/TCP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub number: u16,
    pub is_udp: bool,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, if self.is_udp { "UDP" } else { "TCP" })
    }
}

impl Port {
    /// `None` for other protocols.
    pub fn new(number: u16, protocol: &str) -> Option<Self> {
        let is_udp = protocol.eq_ignore_ascii_case("UDP");
        (is_udp || protocol.eq_ignore_ascii_case("TCP")).then_some(Self { number, is_udp })
    }

    /// The words of `text` that are ports.
    pub fn all_in(text: &str) -> impl Iterator<Item = Self> {
        text.split_whitespace().filter_map(|word| {
            let (number, protocol) = word.split_once('/')?;
            Self::new(number.parse().ok()?, protocol)
        })
    }

    /// What nodes keep the port for, whether or not it is in use.
    pub fn reserved_for(self) -> Option<&'static str> {
        Some(match (self.number, self.is_udp) {
            (22, false) => "SSH",
            (53, _) => "DNS",
            (68 | 546, true) => "DHCP",
            (2379..=2381, false) => "the store",
            (6443 | 6444, false) => "the API server",
            (8472 | 8473, true) => "the pod network",
            (9153 | 10443, false) | (10248..=10270, _) => "the cluster's components",
            (30000..=32767, _) => "node ports",
            (61000.., _) => "Gateways",
            _ => return None,
        })
    }
}

/// The ports that a Service may have on the nodes, and the addresses in its status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub ports: BTreeSet<Port>,
    pub addresses: Vec<IpAddr>,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ports.iter().try_for_each(|port| write!(f, "{port} "))?;
        f.write_str(if self.addresses.is_empty() {
            "at no address yet"
        } else {
            "at"
        })?;
        self.addresses.iter().try_for_each(|ip| write!(f, " {ip}"))
    }
}

impl Grant {
    /// The grant in the Service's condition, even if it no longer holds.
    pub fn recorded(service: &Service) -> Option<Self> {
        let conditions = service.status.as_ref()?.conditions.as_ref()?;
        let text = &conditions.iter().find(|one| one.type_ == CONDITION)?.message;
        Some(Self {
            ports: Port::all_in(text).take(NAMESPACE_PORTS_MAX).collect(),
            addresses: text
                .split_whitespace()
                .filter_map(|word| word.parse().ok())
                .collect(),
        })
    }

    /// The grant, unless the Service's type has changed or another implementation has rewritten its addresses.
    pub fn of(service: &Service) -> Option<Self> {
        let grant = Self::recorded(service)?;
        let balancer = service.status.as_ref()?.load_balancer.iter();
        let listed = balancer
            .flat_map(|balancer| balancer.ingress.iter().flatten())
            .map(|entry| {
                let is_proxy = entry.ip_mode.as_deref() == Some("Proxy");
                entry.ip.as_ref().filter(|_| is_proxy)?.parse::<IpAddr>().ok()
            });
        let is_intact = listed.eq(grant.addresses.iter().copied().map(Some));
        let is_balancer = service.spec.as_ref()?.type_.as_deref() == Some("LoadBalancer");
        (is_intact && is_balancer).then_some(grant)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn a_grant_holds_only_with_its_own_addresses() {
        let grant = Grant {
            ports: Port::all_in("80/TCP 443/UDP").collect(),
            addresses: vec!["2001:db8::1".parse().unwrap()],
        };
        assert_eq!(grant.to_string(), "80/TCP 443/UDP at 2001:db8::1");
        let read = |type_: &str, ingress: Value| {
            let condition = json!({"type": CONDITION, "status": "True", "reason": "Granted",
                "message": grant.to_string(), "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let status = json!({"conditions": [condition], "loadBalancer": {"ingress": ingress}});
            Grant::of(&from_value(json!({"spec": {"type": type_}, "status": status})).unwrap())
        };
        let entry = |ip: &str, mode: &str| json!([{"ip": ip, "ipMode": mode}]);
        assert_eq!(
            read("LoadBalancer", entry("2001:db8::1", "Proxy")),
            Some(grant.clone())
        );
        assert_eq!(read("ClusterIP", entry("2001:db8::1", "Proxy")), None);
        assert_eq!(read("LoadBalancer", entry("2001:db8::1", "VIP")), None);
        assert_eq!(read("LoadBalancer", entry("2001:db8::2", "Proxy")), None);
        assert_eq!(read("LoadBalancer", json!([])), None);
    }

    #[test]
    fn reserves_every_documented_port_but_those_of_the_ingress() {
        let rows = include_str!("../../../docs/reference/ports.md").lines();
        let cells = Vec::from_iter(rows.filter_map(|row| row.strip_prefix("| ")?.split(" |").next()));
        let mut open = Vec::<u16>::new();
        for cell in cells {
            let numbers = cell
                .split(|c: char| !c.is_ascii_digit())
                .filter_map(|text| text.parse::<u16>().ok());
            let ports = numbers.map(|number| Port {
                number,
                is_udp: cell.contains("UDP"),
            });
            open.extend(
                ports
                    .filter(|port| port.reserved_for().is_none())
                    .map(|port| port.number),
            );
        }
        assert_eq!(open, [80, 443]);
    }
}
