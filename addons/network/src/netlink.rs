//! Reads and writes routes, the VXLAN device and the bridge's address through rtnetlink.
//!
//! New routes are added exclusively, so the kernel refuses to replace another program's. Ours are replaced in one step.
//! Only differences are written, because every write causes a notification and with it another pass.

pub mod bridge;
pub mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use futures::TryStreamExt;
use ipnet::IpNet;
use keelson_hostnet::{interfaces, routes};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::neighbour::NeighbourFlags;
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, RouteMessageBuilder};

use crate::host::Host;
use crate::paths::Path;
use crate::plan::{Desired, Link, Tunnel, Via};
use crate::render::{BRIDGE, PROTOCOL, VXLAN, VXLAN_ID, VXLAN_PORT, WIREGUARD};

/// Loopback reports an MTU that a veth device does not accept.
const MTU_MAX: u32 = 65_000;
/// The metric of the unreachable routes. Any other route to the same range wins.
const FALLBACK_METRIC: u32 = 1 << 30;

/// An rtnetlink connection, and the addresses of the tunnels that it has brought up.
pub struct Netlink(Handle, Mutex<BTreeMap<String, Vec<IpNet>>>);

impl Netlink {
    pub fn connect() -> Result<Self> {
        Ok(Self(interfaces::connect()?, Mutex::default()))
    }

    fn tunnels(&self) -> MutexGuard<'_, BTreeMap<String, Vec<IpNet>>> {
        self.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The addresses and routes of the host, without the ranges of the CNI configuration.
    pub async fn host(&self) -> Result<Host> {
        let bridge = self.index(BRIDGE).await?;
        let tunnels = [self.index(VXLAN).await?, self.index(WIREGUARD).await?];
        let mut host = Host::default();
        for (net, index) in interfaces::addresses(&self.0).await? {
            if Some(index) == bridge {
                host.bridge.push(net);
            } else if !tunnels.contains(&Some(index)) {
                host.addresses.push(net);
            }
        }
        for route in routes::main_table(&self.0).await? {
            let is_on_bridge =
                bridge.is_some_and(|index| route.attributes.contains(&RouteAttribute::Oif(index)));
            if is_on_bridge || u8::from(route.header.protocol) == PROTOCOL {
                continue;
            }
            match routes::destination(&route) {
                Some(destination) => host.routes.push((destination, routes::gateway(&route))),
                None => host.default_gateways.extend(routes::gateway(&route)),
            }
        }
        Ok(host)
    }

    /// The interfaces that have these addresses, in the same order.
    pub async fn links_of(&self, addresses: &[IpAddr]) -> Result<Vec<Link>> {
        let present = interfaces::addresses(&self.0).await?;
        let mut links = Vec::new();
        for address in addresses {
            let Some(&(net, index)) = present.iter().find(|(net, _)| net.addr() == *address) else {
                continue;
            };
            let link = self
                .0
                .link()
                .get()
                .match_index(index)
                .execute()
                .try_next()
                .await?;
            let mtu = link
                .as_ref()
                .and_then(mtu)
                .context("the node's interface has no MTU")?;
            links.push(Link {
                index,
                net,
                mtu: mtu.min(MTU_MAX),
            });
        }
        Ok(links)
    }

    async fn link(&self, name: &str) -> Result<Option<LinkMessage>> {
        match self.0.link().get().match_name(name).execute().try_next().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ENODEV => Ok(None),
            found => Ok(found?),
        }
    }

    async fn index(&self, name: &str) -> Result<Option<u32>> {
        Ok(self.link(name).await?.map(|link| link.header.index))
    }

    /// Deletes a device if it exists.
    pub async fn delete_link(&self, name: &str) -> Result<()> {
        let Some(link) = self.link(name).await? else {
            return Ok(());
        };
        self.tunnels().remove(name);
        let deleted = self.0.link().del(link.header.index).execute().await;
        deleted.with_context(|| format!("cannot delete {name}"))
    }

    /// Removes an address of the bridge and sets another, if any.
    pub async fn replace_bridge_address(&self, old: IpNet, new: Option<IpNet>) -> Result<()> {
        let replace = async {
            let index = self.index(BRIDGE).await?.context("the device was deleted")?;
            if let Some(new) = new {
                self.set_address(index, new).await?;
            }
            self.delete_address(index, old).await
        };
        replace
            .await
            .with_context(|| format!("cannot renumber {BRIDGE} from {old}"))
    }

    async fn set_address(&self, index: u32, net: IpNet) -> Result<()> {
        let mut request = self
            .0
            .address()
            .add(index, net.addr(), net.prefix_len())
            .replace();
        request.message_mut().header.flags |= AddressHeaderFlags::Nodad;
        Ok(request.execute().await?)
    }

    async fn delete_address(&self, index: u32, net: IpNet) -> Result<()> {
        let mut message = AddressMessage::default();
        message.header.family = match net {
            IpNet::V4(_) => AddressFamily::Inet,
            IpNet::V6(_) => AddressFamily::Inet6,
        };
        (message.header.index, message.header.prefix_len) = (index, net.prefix_len());
        message.attributes.push(AddressAttribute::Address(net.addr()));
        Ok(self.0.address().del(message).execute().await?)
    }

    /// Creates or deletes the VXLAN device. Returns its index, or 0 if there is none.
    pub async fn apply_tunnel(&self, desired: &Desired) -> Result<u32> {
        match &desired.tunnel {
            Some(tunnel) => self
                .set_up_tunnel(tunnel, desired)
                .await
                .context("cannot set up VXLAN"),
            None => self.delete_link(VXLAN).await.map(|()| 0),
        }
    }

    /// The paths that our routes take.
    pub async fn installed_paths(&self) -> Result<BTreeMap<IpNet, Path>> {
        let ours = routes::with_protocol(&self.0, PROTOCOL).await?;
        let paths = ours
            .iter()
            .filter(|route| !is_fallback(route))
            .filter_map(|route| {
                let is_tunnelled = route.header.flags.contains(RouteFlags::Onlink);
                Some((
                    routes::destination(route)?,
                    Path {
                        is_tunnelled,
                        mtu: route_mtu(route),
                    },
                ))
            });
        Ok(paths.collect())
    }

    /// Brings the routes to `desired`, and returns the first error. `applied` is the argument of the last call.
    pub async fn apply_routes(
        &self,
        desired: &Desired,
        paths: &BTreeMap<IpNet, Path>,
        applied: Option<&Desired>,
        device: u32,
    ) -> Result<()> {
        let wanted = |net, gateway| desired.routes.contains_key(&net) && !hides_own_network(net, gateway);
        let present = self.retain_routes(wanted).await?;
        let mut outcome = Ok(());
        for (net, via) in &desired.routes {
            let mtu = paths.get(net).and_then(|path| path.mtu);
            let found = present
                .get(net)
                .map(|route| (routes::gateway(route), route_mtu(route)));
            // One bad Node must not cut off the others.
            let set = if found != Some((Some(via.gateway()), mtu)) {
                let set = self.set_route(*net, via, mtu, device, found.is_some()).await;
                let is_lost =
                    found.is_none() && applied.and_then(|applied| applied.routes.get(net)) == Some(via);
                if is_lost && set.is_ok() {
                    crate::repairs::note("RouteRestored", "Added missing routes to other nodes' pods");
                }
                set
            } else if applied.and_then(|applied| applied.routes.get(net)) != Some(via) {
                self.set_peer(via, device).await
            } else {
                Ok(())
            };
            outcome = outcome.and(set.with_context(|| format!("cannot add the route to {net}")));
        }
        for (net, via) in applied.iter().flat_map(|applied| &applied.routes) {
            if desired.routes.get(net) != Some(via) {
                self.forget_peer(via, desired, device).await;
            }
        }
        outcome
    }

    /// Returns the device's index.
    async fn set_up_tunnel(&self, tunnel: &Tunnel, desired: &Desired) -> Result<u32> {
        // The MAC is derived from the local address, so it shows whether that has changed.
        let mac = LinkAttribute::Address(tunnel.mac.to_vec());
        if !self
            .link(VXLAN)
            .await?
            .is_some_and(|link| link.attributes.contains(&mac))
        {
            self.delete_link(VXLAN).await?;
            let device = LinkVxlan::new(VXLAN, VXLAN_ID).dev(tunnel.link).port(VXLAN_PORT);
            let device = match tunnel.local {
                IpAddr::V4(local) => device.local(local),
                IpAddr::V6(local) => device.local6(local),
            };
            let device = device.learning(false).address(tunnel.mac.to_vec());
            self.0.link().add(device.build()).execute().await?;
        }
        self.bring_up(VXLAN, &desired.pod_cidrs, desired.mtu).await
    }

    /// Sets a tunnel's MTU and addresses, and returns its index.
    async fn bring_up(&self, name: &str, pod_cidrs: &[IpNet], wanted_mtu: u32) -> Result<u32> {
        let link = self.link(name).await?.context("the device was deleted")?;
        let index = link.header.index;
        crate::sysctl::refuse_router_advertisements(name)?;
        if mtu(&link) != Some(wanted_mtu) || !link.header.flags.contains(LinkFlags::Up) {
            let change = LinkUnspec::new_with_index(index).mtu(wanted_mtu).up();
            self.0.link().set(change.build()).execute().await?;
        }
        // The host's own packets get this source address, so that replies return through the tunnel.
        let present = interfaces::addresses(&self.0).await?;
        let own: Vec<IpNet> = pod_cidrs.iter().map(|cidr| cidr.network().into()).collect();
        let mut was_intact = link.header.flags.contains(LinkFlags::Up);
        for net in own.iter().filter(|net| !present.contains(&(**net, index))) {
            self.set_address(index, *net).await?;
            was_intact = false;
        }
        let before = self.tunnels().insert(name.to_owned(), own.clone());
        if !was_intact && before.as_ref() == Some(&own) {
            let message = format!("Set up {name} again, which was deleted, down or without its address");
            crate::repairs::note("TunnelRestored", &message);
        }
        for (net, _) in present.iter().filter(|(_, device)| *device == index) {
            if net.prefix_len() == net.max_prefix_len() && !own.contains(net) {
                self.delete_address(index, *net).await?;
            }
        }
        Ok(index)
    }

    async fn set_route(
        &self,
        net: IpNet,
        via: &Via,
        mtu: Option<u32>,
        device: u32,
        replaces: bool,
    ) -> Result<()> {
        let mut route = RouteMessageBuilder::<IpAddr>::new()
            .destination_prefix(net.addr(), net.prefix_len())?
            .gateway(via.gateway())?
            .protocol(PROTOCOL.into());
        if matches!(via, Via::Tunnel { .. }) {
            self.set_peer(via, device).await?;
            route = route.output_interface(device).onlink();
        }
        let request = self.0.route().add(with_mtu(route.build(), mtu));
        Ok(if replaces { request.replace() } else { request }
            .execute()
            .await?)
    }

    /// Sets the tunnel's neighbour and forwarding entries for a node.
    async fn set_peer(&self, via: &Via, device: u32) -> Result<()> {
        if let Via::Tunnel { gateway, mac, remote } = via {
            let neighbour = self.0.neighbours().add(device, *gateway).link_layer_address(mac);
            neighbour.replace().execute().await?;
            let forwarding = self.0.neighbours().add_bridge(device, mac).destination(*remote);
            forwarding.flags(NeighbourFlags::Own).replace().execute().await?;
        }
        Ok(())
    }

    /// Deletes the entries of `old` that `desired` does not use, or a Node could add any number by changing its address.
    async fn forget_peer(&self, old: &Via, desired: &Desired, device: u32) {
        let Via::Tunnel { gateway, mac, remote } = old else {
            return;
        };
        let neighbours = self.0.neighbours();
        let has_mac = |via: &Via| matches!(via, Via::Tunnel { mac: used, .. } if used == mac);
        let mut unused = Vec::new();
        if !desired.routes.values().any(|via| via.gateway() == *gateway) {
            unused.push(neighbours.add(device, *gateway));
        }
        if !desired.routes.values().any(has_mac) {
            let forwarding = neighbours.add_bridge(device, mac).destination(*remote);
            unused.push(forwarding.flags(NeighbourFlags::Own));
        }
        for mut entry in unused {
            // It is gone already if the device was deleted.
            _ = neighbours.del(entry.message_mut().clone()).execute().await;
        }
    }

    /// Makes `ranges` unreachable where they have no better route, so that they never follow the default route.
    pub async fn apply_fallbacks(&self, mut ranges: BTreeSet<IpNet>) -> Result<()> {
        for route in routes::main_table(&self.0).await?.into_iter().filter(is_fallback) {
            if !routes::destination(&route).is_some_and(|range| ranges.remove(&range)) {
                self.0
                    .route()
                    .del(route)
                    .execute()
                    .await
                    .context("cannot delete a route")?;
            }
        }
        for range in ranges {
            let route = RouteMessageBuilder::<IpAddr>::new()
                .destination_prefix(range.addr(), range.prefix_len())?
                .kind(RouteType::Unreachable)
                .priority(FALLBACK_METRIC)
                .protocol(PROTOCOL.into());
            let added = self.0.route().add(route.build()).execute().await;
            added.with_context(|| format!("cannot add the unreachable route for {range}"))?;
        }
        Ok(())
    }

    /// Deletes our routes to nodes unless `keep` accepts their destination and gateway. Returns those that remain.
    pub async fn retain_routes(
        &self,
        keep: impl Fn(IpNet, IpAddr) -> bool,
    ) -> Result<BTreeMap<IpNet, RouteMessage>> {
        let mut kept = BTreeMap::new();
        let ours = routes::with_protocol(&self.0, PROTOCOL).await?;
        for route in ours.into_iter().filter(|route| !is_fallback(route)) {
            let (destination, gateway) = (routes::destination(&route), routes::gateway(&route));
            if destination
                .zip(gateway)
                .is_some_and(|(net, gateway)| keep(net, gateway))
            {
                kept.extend(destination.zip(Some(route)));
                continue;
            }
            let deleted = self.0.route().del(route).execute().await;
            deleted.context("cannot delete a route")?;
            if let Some((net, gateway)) = destination.zip(gateway)
                && hides_own_network(net, gateway)
            {
                self.restore_connected_route(net).await?;
            }
        }
        Ok(kept)
    }

    /// Releases up to 0.2.0 replaced the route of a host network that was equal to a pod range.
    async fn restore_connected_route(&self, network: IpNet) -> Result<()> {
        let (bridge, present) = (self.index(BRIDGE).await?, interfaces::addresses(&self.0).await?);
        let is_connected = |(net, index): &(IpNet, u32)| net.trunc() == network && Some(*index) != bridge;
        let Some((net, index)) = present.into_iter().find(is_connected) else {
            return Ok(());
        };
        self.add_connected_route(net, index).await
    }

    /// Adds the route that the kernel adds with the address `net`.
    async fn add_connected_route(&self, net: IpNet, index: u32) -> Result<()> {
        let network = net.trunc();
        let route = RouteMessageBuilder::<IpAddr>::new()
            .destination_prefix(network.addr(), network.prefix_len())?
            .pref_source(net.addr())?
            .output_interface(index)
            .protocol(RouteProtocol::Kernel)
            .scope(RouteScope::Link);
        match self.0.route().add(route.build()).execute().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::EEXIST => Ok(()),
            outcome => outcome.with_context(|| format!("cannot restore the route to {network}")),
        }
    }
}

/// Only a route that replaced its own network's has its gateway inside its destination.
fn hides_own_network(net: IpNet, gateway: IpAddr) -> bool {
    net.contains(&gateway) && gateway != net.network()
}

/// Older kernels apply a route's MTU to forwarded packets only if it is locked.
fn with_mtu(mut route: RouteMessage, mtu: Option<u32>) -> RouteMessage {
    const RTAX_MTU: u32 = 2;
    let metrics = mtu.map(|mtu| vec![RouteMetric::Lock(1 << RTAX_MTU), RouteMetric::Mtu(mtu)]);
    route.attributes.extend(metrics.map(RouteAttribute::Metrics));
    route
}

fn route_mtu(route: &RouteMessage) -> Option<u32> {
    let mut metrics = route.attributes.iter().flat_map(|attribute| match attribute {
        RouteAttribute::Metrics(metrics) => &metrics[..],
        _ => &[],
    });
    metrics.find_map(|metric| match metric {
        RouteMetric::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

fn is_fallback(route: &RouteMessage) -> bool {
    u8::from(route.header.protocol) == PROTOCOL && route.header.kind == RouteType::Unreachable
}

fn mtu(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}
