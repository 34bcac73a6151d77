//! What can be wrong with a Node's ranges and addresses. The texts contain only parsed values and Node names.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::render::BRIDGE;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("node {node}: {fault}")]
pub struct Problem {
    pub node: String,
    pub fault: Fault,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Fault {
    #[error(
        "pod range {0} is ignored because it is outside --cluster-cidr; delete the Node and join it again"
    )]
    OutsideCluster(IpNet),
    #[error(
        "pod range {range} is ignored because it overlaps {earlier} of the older node {holder}; delete the Node \
         and join it again"
    )]
    Overlap {
        range: IpNet,
        earlier: IpNet,
        holder: String,
    },
    #[error("address {0} is ignored because it cannot be another node's address; check its --node-ip")]
    NotAHost(IpAddr),
    #[error("address {address} is ignored because it is in the pod range {range}; check its --node-ip")]
    PodAddress { address: IpAddr, range: IpNet },
    #[error("address {address} is ignored because it gives the same tunnel MAC address as {earlier}")]
    MacCollision { address: IpAddr, earlier: IpAddr },
    #[error(
        "pod range {range} is not used because it overlaps this host's network {network}; use a cluster CIDR \
         outside the hosts' networks"
    )]
    HostNetwork { range: IpNet, network: IpNet },
    #[error("pod range {range} hides a part of this host's network {network}; it stays because it is in use")]
    HidesHostNetwork { range: IpNet, network: IpNet },
    #[error("another program's route to pod range {0} is in the way; remove it with `ip route del {0}`")]
    ForeignRoute(IpNet),
    #[error("{BRIDGE} has another network's address {0}; remove it with `ip address del {0} dev {BRIDGE}`")]
    ForeignBridgeAddress(IpNet),
    #[error("its WireGuard key is ignored because it is not signed for this Node's name")]
    UnprovenKey,
    #[error(
        "its WireGuard key is ignored because the older node {0} has it; reset this node and join it again"
    )]
    SharedKey(String),
    #[error("keelson.io/wireguard-endpoint is ignored because it is not the IP address and port of a host")]
    InvalidEndpoint,
    #[error("its kubelet behind NAT is not reachable because another Node also has the address {0}")]
    SharedAddress(IpAddr),
}

impl Fault {
    /// The reason of the Event.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::OutsideCluster(_) | Self::Overlap { .. } => "InvalidPodCIDR",
            Self::NotAHost(_)
            | Self::PodAddress { .. }
            | Self::MacCollision { .. }
            | Self::InvalidEndpoint
            | Self::SharedAddress(_) => "InvalidNodeAddress",
            Self::UnprovenKey | Self::SharedKey(_) => "InvalidNodeKey",
            Self::HostNetwork { .. }
            | Self::HidesHostNetwork { .. }
            | Self::ForeignRoute(_)
            | Self::ForeignBridgeAddress(_) => "PodNetworkConflict",
        }
    }
}

impl Problem {
    pub fn new(node: &str, fault: Fault) -> Self {
        Self {
            node: node.to_owned(),
            fault,
        }
    }

    /// Whether it fails the readiness of node `own`. False claims of other Nodes do not.
    pub fn breaks(&self, own: &str) -> bool {
        match self.fault {
            Fault::HidesHostNetwork { .. } => false,
            Fault::HostNetwork { .. } | Fault::ForeignRoute(_) => true,
            _ => self.node == own,
        }
    }
}
