//! Everything that determines a node's files. It is recorded on the node for later commands and for the agent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, bail};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Taint;
use keelson_base::host;
pub use keelson_base::host::{has_address as is_assigned, source_towards};
use serde::{Deserialize, Serialize};

use crate::io::files;
use crate::model::addons::Addon;
use crate::model::cluster::Cluster;
use crate::model::configuration::{Arg, Timeouts, flag_value, validate};
use crate::model::layout::Layout;
use crate::model::patches::Patch;
use crate::model::service_manager::ServiceManager;

/// Settings of this machine alone.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Node {
    pub name: String,
    pub address: IpAddr,
    /// In a dual-stack cluster, the address of the other family.
    pub second_address: Option<IpAddr>,
    pub bind_port: u16,
    pub control_plane: bool,
    /// The cluster CA's key is kept elsewhere.
    pub external_ca: bool,
    pub cri_socket: String,
    pub taints: Option<Vec<Taint>>,
    pub kubelet_extra_args: Vec<Arg>,
    /// Overrides of the cluster's KubeletConfiguration.
    pub kubelet: Option<serde_json::Value>,
    pub patches: Vec<Patch>,
    pub timeouts: Timeouts,
    /// The store's `--initial-cluster`, if this member joined an existing one.
    pub initial_cluster: Option<String>,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            name: String::new(),
            address: Ipv4Addr::UNSPECIFIED.into(),
            second_address: None,
            bind_port: 6443,
            control_plane: false,
            external_ca: false,
            cri_socket: String::new(),
            taints: None,
            kubelet_extra_args: Vec::new(),
            kubelet: None,
            patches: Vec::new(),
            timeouts: Timeouts::default(),
            initial_cluster: None,
        }
    }
}

/// A node and the cluster it belongs to.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    pub layout: Layout,
    pub bin_dir: PathBuf,
    pub manager: ServiceManager,
    pub node: Node,
    pub cluster: Cluster,
    /// The command that started to set this node up and has not finished.
    pub unfinished: Option<String>,
}

impl Settings {
    /// Reads the node's record, if there is one.
    pub fn load(layout: &Layout) -> anyhow::Result<Option<Self>> {
        let path = layout.record();
        if !path.exists() {
            return Ok(None);
        }
        let settings: Self = serde_json::from_str(&files::read(&path)?).with_context(|| {
            format!(
                "{} is damaged: put back a copy as the troubleshooting page describes, or reset the \
                 node and join it again",
                path.display()
            )
        })?;
        // A copied state directory must not direct commands at the original.
        Ok((settings.layout.record().canonicalize().ok() == path.canonicalize().ok()).then_some(settings))
    }

    /// Writes the node's record.
    pub fn save(&self) -> anyhow::Result<()> {
        files::write_secret(&self.layout.record(), &serde_json::to_string_pretty(self)?)
    }

    /// The cluster's public `host:port`.
    pub fn endpoint(&self) -> String {
        let port = self.node.bind_port;
        let named = self
            .cluster
            .config
            .control_plane_endpoint
            .as_deref()
            .and_then(|text| split_endpoint(text).ok());
        match (named, self.cluster.keelson.virtual_ip) {
            (Some((host, own)), _) if host.contains(':') => format!("[{host}]:{}", own.unwrap_or(port)),
            (Some((host, own)), _) => format!("{host}:{}", own.unwrap_or(port)),
            (None, Some(address)) => format!("{address}:{port}"),
            (None, None) => self.api_address().to_string(),
        }
    }

    /// The URL that administrators use.
    pub fn server(&self) -> String {
        format!("https://{}", self.endpoint())
    }

    /// The address of this control node's API server.
    pub fn api_address(&self) -> SocketAddr {
        (self.node.address, self.node.bind_port).into()
    }

    /// The URL that this node's controller manager and scheduler use.
    pub fn local_server(&self) -> String {
        format!("https://{}", self.api_address())
    }

    /// The URL that the kubelet and the add-ons use.
    pub fn node_server(&self) -> String {
        if self.uses_balancer() {
            format!("https://{}", crate::model::servers::ADDRESS)
        } else if self.node.control_plane {
            self.local_server()
        } else {
            self.server()
        }
    }

    /// A `--state-dir` control node, as in the local cluster, saves the extra process.
    pub fn uses_balancer(&self) -> bool {
        !(self.cluster.agentless || self.layout.is_local() && self.node.control_plane)
    }

    /// Fills in what depends on the host: a second address, and whether the CA came without its key.
    pub fn inspect_host(&mut self) {
        if self.cluster.pod_cidr().contains(',') && self.node.second_address.is_none() {
            let all = host::addresses()
                .into_iter()
                .flatten()
                .filter(host::Address::is_routable);
            let own = Vec::from_iter(all.map(|own| (own.interface, own.ip)));
            let default = host::default_address(self.node.address.is_ipv4());
            self.node.second_address = second_address(&self.node, &own, default);
        }
        self.node.external_ca = self.node.control_plane
            && self.layout.pki_file("ca.crt").exists()
            && !self.layout.pki_file("ca.key").exists();
    }

    /// Whether this node runs a store member.
    pub fn has_store(&self) -> bool {
        self.node.control_plane && self.cluster.is_stacked()
    }

    /// The store's data directory.
    pub fn store_dir(&self) -> PathBuf {
        let local = &self.cluster.config.etcd.local;
        let flag = flag_value(&local.extra_args, "data-dir").map(PathBuf::from);
        let field = local.data_dir.clone().filter(|_| !self.layout.is_local());
        flag.or(field).unwrap_or_else(|| self.layout.store())
    }

    /// Where this node's backups go.
    #[doc(hidden)]
    pub fn backup_dir(&self) -> PathBuf {
        let configured = self.cluster.keelson.backup.directory.clone();
        configured.unwrap_or_else(|| self.layout.backups())
    }

    /// The kubeconfig that an add-on uses.
    pub fn addon_conf(&self, addon: Addon) -> PathBuf {
        let shared = self.cluster.agentless && !self.node.control_plane;
        self.layout.conf(if shared { "kubelet" } else { addon.conf })
    }

    /// The `n`th Service address: 1 is the API server, 10 is cluster DNS.
    pub fn service_address(&self, n: u32) -> anyhow::Result<IpAddr> {
        nth_address(self.cluster.service_cidr(), n)
    }

    /// Where to read a unit's log, for error messages.
    pub fn log_of(&self, unit: &str) -> String {
        self.manager.log_of(&self.layout, unit)
    }
}

/// Splits and validates `HOST[:PORT]`.
pub fn split_endpoint(text: &str) -> anyhow::Result<(&str, Option<u16>)> {
    let invalid = || format!("{text:?} must be HOST or HOST:PORT, without a scheme");
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if text.parse::<IpAddr>().is_err() && !text.ends_with(']') => (
            host,
            Some(port.parse::<std::num::NonZeroU16>().with_context(invalid)?.get()),
        ),
        _ => (text, None),
    };
    let host = host.trim_matches(['[', ']']);
    validate::host(host).with_context(invalid)?;
    Ok((host, port))
}

/// The `n`th address of the first range in a comma-separated list.
pub fn nth_address(cidr: &str, n: u32) -> anyhow::Result<IpAddr> {
    let first = cidr.split(',').next().unwrap_or(cidr);
    match first.parse().with_context(|| format!("invalid CIDR {first:?}"))? {
        IpNet::V4(net) if net.prefix_len() <= 28 => Ok(Ipv4Addr::from(u32::from(net.network()) + n).into()),
        IpNet::V6(net) if net.prefix_len() <= 124 => {
            Ok(Ipv6Addr::from(u128::from(net.network()) + u128::from(n)).into())
        }
        _ => bail!("the range {first} is too small: it must hold at least 16 addresses"),
    }
}

/// The node's address in the other family: the one in the kubelet's `node-ip`, or else one on the interface of its
/// first address, or else `default`. The default route may lead to another network than the nodes' own.
fn second_address(node: &Node, own: &[(String, IpAddr)], default: Option<IpAddr>) -> Option<IpAddr> {
    let interface_of = |address: IpAddr| own.iter().find(|(_, ip)| *ip == address).map(|(name, _)| name);
    let is_other = |ip: &IpAddr| ip.is_ipv4() != node.address.is_ipv4();
    let named = flag_value(&node.kubelet_extra_args, "node-ip")
        .unwrap_or_default()
        .split(',');
    let named = named
        .filter_map(|text| text.trim().parse::<IpAddr>().ok())
        .find(is_other);
    let first = interface_of(node.address);
    let candidates = default.into_iter().chain(own.iter().map(|(_, ip)| *ip));
    let beside = candidates
        .filter(is_other)
        .find(|ip| first.is_some() && interface_of(*ip) == first);
    named
        .filter(|ip| interface_of(*ip).is_some())
        .or(beside)
        .or(default)
}

#[derive(Debug, thiserror::Error)]
#[error("{0} is no longer an address of this machine: run 'kubeadm repair address' first")]
pub struct AddressLost(pub IpAddr);

/// Fails if the machine no longer has the node's address, which its components cannot start without.
pub fn require_address(settings: &Settings) -> anyhow::Result<()> {
    let address = settings.node.address;
    if !is_assigned(address) {
        bail!(AddressLost(address));
    }
    Ok(())
}

/// The source address of the default route, preferring IPv4.
pub fn default_address() -> anyhow::Result<IpAddr> {
    host::default_address(false).or_else(|| host::default_address(true)).context(
        "this host has no default route: name its address with --node-ip or --apiserver-advertise-address",
    )
}

/// The address from which this host reaches `HOST:PORT`, preferring IPv4. A local proxy reveals none.
pub fn source_towards_endpoint(endpoint: &str) -> Option<IpAddr> {
    let servers = keelson_base::dial::lookup_blocking(endpoint).ok()?;
    let sources = servers.iter().filter_map(|server| source_towards(server.ip()));
    sources
        .filter(|source| !source.is_loopback())
        .min_by_key(IpAddr::is_ipv6)
}

/// The host's name in the form of a node's.
pub fn default_node_name() -> anyhow::Result<String> {
    Ok(host::node_name()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::sample;

    #[test]
    fn service_addresses_count_from_the_base() {
        assert_eq!(sample().service_address(10).unwrap().to_string(), "10.96.0.10");
        assert_eq!(nth_address("fd00::/108", 1).unwrap().to_string(), "fd00::1");
        assert!(nth_address("10.0.0.0/30", 1).is_err());
        assert!(nth_address("10.0.0.0", 1).is_err());
    }

    #[test]
    fn second_address_is_on_the_network_of_the_first() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let own = [
            ("eth0", "203.0.113.5"),
            ("eth0", "2001:db8::4"),
            ("eth0", "2001:db8::5"),
            ("eth1", "10.0.0.2"),
            ("eth1", "fd00::2"),
            ("eth1", "fd00::3"),
            ("eth2", "10.1.0.2"),
        ]
        .map(|(interface, address)| (interface.to_owned(), ip(address)));
        for (first, named, expected) in [
            ("203.0.113.5", "", "2001:db8::5"),
            ("10.0.0.2", "", "fd00::2"),
            ("10.0.0.2", "10.0.0.2,fd00::3", "fd00::3"),
            ("10.0.0.2", "10.0.0.2,fd00::9", "fd00::2"),
            ("10.1.0.2", "", "2001:db8::5"),
        ] {
            let node = Node {
                address: ip(first),
                kubelet_extra_args: vec![Arg::new("node-ip", named)],
                ..Node::default()
            };
            let found = second_address(&node, &own, Some(ip("2001:db8::5")));
            assert_eq!(found, Some(ip(expected)), "{first} {named}");
        }
    }

    #[test]
    fn the_endpoint_may_be_named() {
        let mut settings = sample();
        assert_eq!(settings.server(), "https://192.0.2.7:6443");
        for (named, expected) in [
            ("api.example", "api.example:6443"),
            ("fd00::1", "[fd00::1]:6443"),
            ("[fd00::1]:443", "[fd00::1]:443"),
        ] {
            settings.cluster.config.control_plane_endpoint = Some(named.into());
            assert_eq!(settings.endpoint(), expected);
        }
    }
}
