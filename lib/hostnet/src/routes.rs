//! Routes, read through rtnetlink. Each program marks its routes with a protocol number of its own.

use std::net::IpAddr;

use futures::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::Handle;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage};

use crate::Error;

/// The IPv4 and IPv6 routes that are marked with `protocol`.
pub async fn with_protocol(netlink: &Handle, protocol: u8) -> Result<Vec<RouteMessage>, Error> {
    let mut marked = main_table(netlink).await?;
    marked.retain(|route| u8::from(route.header.protocol) == protocol);
    Ok(marked)
}

/// The IPv4 and IPv6 routes of the main table.
pub async fn main_table(netlink: &Handle) -> Result<Vec<RouteMessage>, Error> {
    let all = netlink.route().get(RouteMessage::default()).execute();
    let main = all.try_filter(|route| std::future::ready(route.header.table == RouteHeader::RT_TABLE_MAIN));
    Ok(main.try_collect().await?)
}

/// `None` for a default route and for one without a gateway.
pub fn destination_and_gateway(route: &RouteMessage) -> Option<(IpNet, IpAddr)> {
    destination(route).zip(gateway(route))
}

/// `None` for a default route.
pub fn destination(route: &RouteMessage) -> Option<IpNet> {
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(address) => ip(address),
        _ => None,
    });
    IpNet::new(address?, route.header.destination_prefix_length).ok()
}

pub fn gateway(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(address) => ip(address),
        _ => None,
    })
}

fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(ip) => Some((*ip).into()),
        RouteAddress::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}
