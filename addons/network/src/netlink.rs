//! Reads and writes routes and the VXLAN device through rtnetlink.
//!
//! Only differences are written, because every write causes a notification and with it another pass.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use ipnet::IpNet;
use keelson_hostnet::{interfaces, routes};
use rtnetlink::packet_route::address::AddressHeaderFlags;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::neighbour::NeighbourFlags;
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, RouteMessageBuilder};

use crate::plan::{Desired, Link, Tunnel, Via};
use crate::render::{PROTOCOL, VXLAN};

/// Linux's default port, which Flannel also uses. IANA's 4789 stays free for other tunnels.
const VXLAN_PORT: u16 = 8472;
const VXLAN_ID: u32 = 75;
/// Loopback reports an MTU that a veth device does not accept.
const MTU_MAX: u32 = 65_000;

/// An rtnetlink connection.
pub struct Netlink(Handle);

impl Netlink {
    pub fn connect() -> Result<Self> {
        Ok(Self(interfaces::connect()?))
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

    /// Deletes a device if it exists.
    pub async fn delete_link(&self, name: &str) -> Result<()> {
        let Some(link) = self.link(name).await? else {
            return Ok(());
        };
        let deleted = self.0.link().del(link.header.index).execute().await;
        deleted.with_context(|| format!("cannot delete {name}"))
    }

    /// Brings the tunnel and the routes to `desired`. `applied` is the argument of the last successful call.
    pub async fn apply(&self, desired: &Desired, applied: Option<&Desired>) -> Result<()> {
        let device = match &desired.tunnel {
            Some(tunnel) => self
                .set_up_tunnel(tunnel, desired)
                .await
                .context("cannot set up VXLAN")?,
            None => self.delete_link(VXLAN).await.map(|()| 0)?,
        };
        let wanted = |net, gateway| desired.routes.get(&net).map(Via::gateway) == Some(gateway);
        let present = self.retain_routes(wanted).await?;
        let mut outcome = Ok(());
        for (net, via) in &desired.routes {
            if !present.contains(net) || applied.and_then(|applied| applied.routes.get(net)) != Some(via) {
                // One bad Node must not cut off the others.
                let added = self.add_route(*net, via, device).await;
                outcome = outcome.and(added.with_context(|| format!("cannot add the route to {net}")));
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
        let link = self.link(VXLAN).await?.context("the device was deleted")?;
        let index = link.header.index;
        if mtu(&link) != Some(desired.mtu) || !link.header.flags.contains(LinkFlags::Up) {
            let change = LinkUnspec::new_with_index(index).mtu(desired.mtu).up();
            self.0.link().set(change.build()).execute().await?;
        }
        // The host's own packets get this source address, so that replies return through the tunnel.
        let present = interfaces::addresses(&self.0).await?;
        for cidr in &desired.pod_cidrs {
            if !present.contains(&(cidr.network().into(), index)) {
                let mut request = self.0.address().add(index, cidr.network(), cidr.max_prefix_len());
                request.message_mut().header.flags |= AddressHeaderFlags::Nodad;
                request.execute().await?;
            }
        }
        Ok(index)
    }

    async fn add_route(&self, net: IpNet, via: &Via, device: u32) -> Result<()> {
        let mut route = RouteMessageBuilder::<IpAddr>::new()
            .destination_prefix(net.addr(), net.prefix_len())?
            .gateway(via.gateway())?
            .protocol(PROTOCOL.into());
        if let Via::Tunnel { gateway, mac, remote } = via {
            let neighbour = self.0.neighbours().add(device, *gateway).link_layer_address(mac);
            neighbour.replace().execute().await?;
            let forwarding = self.0.neighbours().add_bridge(device, mac).destination(*remote);
            forwarding.flags(NeighbourFlags::Own).replace().execute().await?;
            route = route.output_interface(device).onlink();
        }
        Ok(self.0.route().add(route.build()).replace().execute().await?)
    }

    /// Deletes our routes unless `keep` accepts their destination and gateway. Returns the remaining destinations.
    pub async fn retain_routes(&self, keep: impl Fn(IpNet, IpAddr) -> bool) -> Result<BTreeSet<IpNet>> {
        let mut kept = BTreeSet::new();
        for route in routes::with_protocol(&self.0, PROTOCOL).await? {
            match routes::destination_and_gateway(&route) {
                Some((net, gateway)) if keep(net, gateway) => _ = kept.insert(net),
                _ => self
                    .0
                    .route()
                    .del(route)
                    .execute()
                    .await
                    .context("cannot delete a route")?,
            }
        }
        Ok(kept)
    }
}

fn mtu(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}
