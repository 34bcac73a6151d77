//! Gateway routes, read through rtnetlink. Each program marks its routes with a protocol number of its own.

use std::net::IpAddr;

use futures::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::Handle;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};

use crate::Error;

/// The IPv4 and IPv6 routes that are marked with `protocol`.
pub async fn with_protocol(netlink: &Handle, protocol: u8) -> Result<Vec<RouteMessage>, Error> {
    let all = netlink.route().get(RouteMessage::default()).execute();
    let marked = all.try_filter(|route| std::future::ready(u8::from(route.header.protocol) == protocol));
    Ok(marked.try_collect().await?)
}

pub fn destination_and_gateway(route: &RouteMessage) -> Option<(IpNet, IpAddr)> {
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(ip) => Some(IpAddr::from(*ip)),
        RouteAddress::Inet6(ip) => Some(IpAddr::from(*ip)),
        _ => None,
    };
    let (mut destination, mut gateway) = (None, None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address),
            RouteAttribute::Gateway(address) => gateway = ip(address),
            _ => {}
        }
    }
    IpNet::new(destination?, route.header.destination_prefix_length)
        .ok()
        .zip(gateway)
}
