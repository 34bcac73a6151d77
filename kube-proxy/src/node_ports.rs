//! Chooses the addresses that serve node ports (`--nodeport-addresses`).

use std::net::IpAddr;

use anyhow::{Context, Result};
use ipnet::IpNet;
use keelson_base::host;

use crate::flags::Flags;
use crate::model::{NodeInfo, primary_addresses};

/// Which addresses serve node ports.
pub enum NodePorts {
    /// The Node's first address of each family, unless `--bind-address` overrides it.
    Primary(Option<IpAddr>),
    /// Interface addresses within these ranges.
    Within(Vec<IpNet>),
}

impl NodePorts {
    /// The default depends on the requested mode, as upstream's does.
    pub fn new(flags: &Flags) -> Result<Self> {
        Self::read(flags, flags.asks_for_other_mode())
    }

    /// For LoadBalancer Services, which need a server's public address unless the operator has chosen others.
    pub(crate) fn all_by_default(flags: &Flags) -> Result<Self> {
        Self::read(flags, true)
    }

    fn read(flags: &Flags, is_all_by_default: bool) -> Result<Self> {
        let listed = flags.nodeport_addresses.iter().map(|text| text.trim());
        let mut listed: Vec<&str> = listed.filter(|text| !text.is_empty()).collect();
        if listed.is_empty() && is_all_by_default {
            listed = vec!["0.0.0.0/0", "::/0"];
        }
        if listed.is_empty() || listed.contains(&"primary") {
            if listed.len() > 1 {
                tracing::warn!("nodePortAddresses: a CIDR has no effect beside primary");
            }
            return Ok(Self::Primary(
                flags.bind_address.filter(|ip| !ip.is_unspecified()),
            ));
        }
        let parse = |text: &&str| {
            text.parse()
                .with_context(|| format!("nodePortAddresses: {text:?} is not a CIDR"))
        };
        listed.iter().map(parse).collect::<Result<_>>().map(Self::Within)
    }

    /// Whether the result depends on the host's interfaces.
    pub fn follows_interfaces(&self) -> bool {
        matches!(self, Self::Within(_))
    }

    /// The current addresses. Loopback and IPv6 link-local addresses cannot be forwarded to pods.
    pub fn fetch(&self, node: &NodeInfo) -> Result<Vec<IpAddr>> {
        match self {
            Self::Primary(bind_address) => Ok(primary_addresses(bind_address.iter().chain(&node.addresses))),
            Self::Within(ranges) => {
                let all = host::addresses().context("cannot list the host's addresses")?;
                let usable = |ip: &IpAddr| {
                    let link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
                    !ip.is_loopback() && !link_local && ranges.iter().any(|range| range.contains(ip))
                };
                Ok(all.iter().map(|address| address.ip).filter(usable).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn load_balancers_use_all_addresses_unless_the_flag_is_set() {
        let ranges = |args: &[&str]| match NodePorts::all_by_default(&Flags::parse_from(args)).unwrap() {
            NodePorts::Primary(_) => "primary".to_owned(),
            NodePorts::Within(ranges) => format!("{ranges:?}"),
        };
        assert_eq!(ranges(&["kube-proxy"]), "[0.0.0.0/0, ::/0]");
        assert_eq!(ranges(&["kube-proxy", "--nodeport-addresses=primary"]), "primary");
        assert_eq!(
            ranges(&["kube-proxy", "--nodeport-addresses=10.0.0.0/8"]),
            "[10.0.0.0/8]"
        );
    }
}
