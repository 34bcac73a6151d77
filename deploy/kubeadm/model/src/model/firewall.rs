//! What a node needs from its host's firewall, and the operator's permission to open it.

pub mod iptables;
pub mod nftables;
pub mod peers;
pub mod ruleset;

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Context;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::io::files;
use crate::model::layout::Layout;

/// Each network costs several rules.
pub const NODE_NETWORKS_MAX: usize = 64;

/// Traffic that the firewall should let through.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Opening {
    pub purpose: &'static str,
    pub need: Need,
    pub traffic: Traffic,
}

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub enum Need {
    /// Even a cluster of one node fails without it.
    Always,
    WithPeers,
    /// One feature depends on it.
    Feature,
    /// Only software that the cluster may not have uses it, so it is not worth a warning.
    Monitoring,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Traffic {
    /// With the protocol's name.
    Input(Clients, &'static str, Ports),
    FromPods,
    ToPods,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Clients {
    Anyone,
    /// The networks to which the operator has limited the API.
    ApiClients,
    Nodes,
    Pods,
}

/// The first and the last port.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Ports(pub u16, pub u16);

impl Ports {
    /// Reads `80`, `80-90` or `80:90`.
    pub fn parse(text: &str) -> Option<Self> {
        let (first, last) = text.split_once(['-', ':']).unwrap_or((text, text));
        Some(Self(first.parse().ok()?, last.parse().ok()?))
    }

    pub fn render(self, separator: char) -> String {
        match self {
            Self(first, last) if first == last => first.to_string(),
            Self(first, last) => format!("{first}{separator}{last}"),
        }
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Input(clients, protocol, ports) => {
                let clients = match clients {
                    Clients::Anyone => "anywhere",
                    Clients::ApiClients => "API clients",
                    Clients::Nodes => "nodes",
                    Clients::Pods => "pods",
                };
                write!(f, "{}/{protocol} from {clients}", ports.render('-'))
            }
            Self::FromPods => f.write_str("forwarding from pods"),
            Self::ToPods => f.write_str("forwarding to pods"),
        }
    }
}

/// The addresses that "nodes" and "pods" stand for.
pub struct Networks {
    pub nodes: Vec<IpNet>,
    pub pods: Vec<IpNet>,
    /// Empty for anyone.
    pub api_clients: Vec<IpNet>,
    /// The addresses of the other nodes.
    pub peers: Vec<IpAddr>,
}

impl Networks {
    /// Adds the peers that no network holds, so that no list can cut off a node.
    pub fn admit_peers(&mut self) {
        let is_outside = |peer: &IpAddr| !self.nodes.iter().any(|network| network.contains(peer));
        let outside = self.peers.iter().copied().filter(is_outside);
        let added = Vec::from_iter(outside.take(NODE_NETWORKS_MAX).map(IpNet::from));
        self.nodes.extend(added);
    }
}

/// Where the other nodes are assumed to be. A public subnet may hold strangers, and VXLAN does not authenticate.
pub fn default_node_network(own: IpNet) -> IpNet {
    let is_private = match own.addr() {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    if is_private {
        own.trunc()
    } else {
        own.addr().into()
    }
}

/// Reads a CIDR or a single address.
pub fn parse_network(text: &str) -> Result<IpNet, ipnet::AddrParseError> {
    let single = text.parse::<IpAddr>().map(IpNet::from);
    single.or_else(|_| text.parse()).map(|network| network.trunc())
}

/// Lets kubeadm manage its rules. The rules themselves are marked in the firewall, so no crash can lose track of one.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Permission {
    /// Empty for the default, which follows the node's address.
    pub node_networks: Vec<String>,
    /// Further node networks, which do not replace the default.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub added_node_networks: BTreeSet<String>,
    /// Who may reach the API server besides nodes and pods. Empty for anyone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_clients: Vec<String>,
    /// The traffic whose rule the operator has deleted or denied.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub closed: BTreeSet<String>,
}

impl Permission {
    /// Takes from an earlier permission what this one does not say.
    pub fn or(mut self, earlier: Self) -> Self {
        if self.node_networks.is_empty() {
            self.node_networks = earlier.node_networks;
            self.added_node_networks.extend(earlier.added_node_networks);
        }
        if self.api_clients.is_empty() {
            self.api_clients = earlier.api_clients;
        }
        self.closed.extend(earlier.closed);
        self
    }

    pub fn path(layout: &Layout) -> PathBuf {
        layout.conf_dir().join("keelson-firewall.json")
    }

    pub fn load(layout: &Layout) -> anyhow::Result<Option<Self>> {
        files::read_json(&Self::path(layout)).context("run 'kubeadm firewall open --node-networks CIDR,...'")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_subnet_is_trusted_by_default() {
        for (own, expected) in [
            ("10.1.2.3/24", "10.1.2.0/24"),
            ("203.0.113.9/24", "203.0.113.9/32"),
            ("fd00::9/64", "fd00::/64"),
            ("2001:db8::9/64", "2001:db8::9/128"),
        ] {
            assert_eq!(default_node_network(own.parse().unwrap()).to_string(), expected);
        }
    }
}
