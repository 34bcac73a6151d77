//! The WireGuard link, and the routing tables that lead to it.
//!
//! Their rules come before the main table, so no route of another program takes encrypted traffic elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use ipnet::IpNet;
use keelson_hostnet::routes;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use rtnetlink::packet_route::{AddressFamily, IpProtocol};
use rtnetlink::{LinkWireguard, RouteMessageBuilder};

use super::{FALLBACK_METRIC, Netlink, route_mtu, with_mtu};
use crate::paths::Path;
use crate::render::{KUBELET_PORT, PROTOCOL, WIREGUARD};

/// The table of other nodes' pod ranges.
pub const PODS: u32 = 8473;
/// The table of nodes behind NAT. It serves only the kubelet's port, so the API never depends on the tunnel.
pub const KUBELETS: u32 = 8474;
const RULE_PRIORITY: u32 = 75;

/// MTUs by table and destination.
pub type DeviceRoutes = BTreeMap<(u32, IpNet), Option<u32>>;

impl Netlink {
    /// Returns the link's index.
    pub async fn apply_wireguard(&self, own: &[IpNet], mtu: u32) -> Result<u32> {
        if self.link(WIREGUARD).await?.is_none() {
            let added = self
                .0
                .link()
                .add(LinkWireguard::new(WIREGUARD).build())
                .execute()
                .await;
            added.with_context(|| {
                format!("cannot create {WIREGUARD}; check that `modprobe wireguard` works")
            })?;
        }
        self.bring_up(WIREGUARD, own, mtu)
            .await
            .with_context(|| format!("cannot set up {WIREGUARD}"))
    }

    pub async fn route_through(&self, link: u32, wanted: DeviceRoutes) -> Result<()> {
        self.set_table_routes(RouteType::Unicast, RouteAttribute::Oif(link), wanted)
            .await
    }

    /// Makes `ranges` unreachable except through the link, and has the families of `own` use the tables.
    pub async fn close_ranges(&self, ranges: &BTreeSet<IpNet>, own: &[IpNet]) -> Result<()> {
        let wanted = ranges.iter().map(|range| ((PODS, *range), None)).collect();
        let metric = RouteAttribute::Priority(FALLBACK_METRIC);
        let outcome = self
            .set_table_routes(RouteType::Unreachable, metric, wanted)
            .await;
        for rule in own.iter().flat_map(|range| rules(range.addr().is_ipv6())) {
            let mut request = self.0.rule().add();
            *request.message_mut() = rule;
            match request.execute().await {
                Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::EEXIST => {}
                added => added.context("cannot add a routing rule")?,
            }
        }
        outcome
    }

    /// The other routes go with the link.
    pub async fn remove_tables(&self) -> Result<()> {
        for rule in [false, true].into_iter().flat_map(rules) {
            // The rule or its family may not exist.
            _ = self.0.rule().del(rule).execute().await;
        }
        self.close_ranges(&BTreeSet::new(), &[]).await
    }

    pub async fn encrypted_paths(&self) -> Result<BTreeMap<IpNet, Path>> {
        let routes = self.table_routes(RouteType::Unicast).await?.into_iter();
        Ok(routes
            .map(|((_, range), route)| {
                (
                    range,
                    Path {
                        is_tunnelled: false,
                        mtu: route_mtu(&route),
                    },
                )
            })
            .collect())
    }

    /// Brings the routes of one kind to `wanted`, and returns the first error.
    async fn set_table_routes(
        &self,
        kind: RouteType,
        attribute: RouteAttribute,
        wanted: DeviceRoutes,
    ) -> Result<()> {
        let (mut present, mut outcome) = (self.table_routes(kind).await?, Ok(()));
        for ((table, net), mtu) in wanted {
            if present
                .remove(&(table, net))
                .is_some_and(|route| route_mtu(&route) == mtu)
            {
                continue;
            }
            let route =
                RouteMessageBuilder::<IpAddr>::new().destination_prefix(net.addr(), net.prefix_len())?;
            let mut route = route.table_id(table).kind(kind).protocol(PROTOCOL.into()).build();
            route.attributes.push(attribute.clone());
            let set = self.0.route().add(with_mtu(route, mtu)).replace().execute().await;
            outcome = outcome.and(set.with_context(|| format!("cannot add the route to {net}")));
        }
        for route in present.into_values() {
            outcome = outcome.and(
                self.0
                    .route()
                    .del(route)
                    .execute()
                    .await
                    .context("cannot delete a route"),
            );
        }
        outcome
    }

    async fn table_routes(&self, kind: RouteType) -> Result<BTreeMap<(u32, IpNet), RouteMessage>> {
        let mut all = self.0.route().get(RouteMessage::default()).execute();
        let mut ours = BTreeMap::new();
        while let Some(route) = all.try_next().await? {
            if route.header.kind == kind && u8::from(route.header.protocol) == PROTOCOL {
                let table = [PODS, KUBELETS]
                    .into_iter()
                    .find(|table| route.attributes.contains(&RouteAttribute::Table(*table)));
                ours.extend(table.zip(routes::destination(&route)).zip(Some(route)));
            }
        }
        Ok(ours)
    }
}

fn rules(is_ipv6: bool) -> [RuleMessage; 2] {
    let port = RulePortRange {
        start: KUBELET_PORT,
        end: KUBELET_PORT,
    };
    let to_kubelet = vec![
        RuleAttribute::IpProtocol(IpProtocol::Tcp),
        RuleAttribute::DestinationPortRange(port),
    ];
    [(PODS, Vec::new()), (KUBELETS, to_kubelet)].map(|(table, selectors)| {
        let mut rule = RuleMessage::default();
        rule.header.family = if is_ipv6 {
            AddressFamily::Inet6
        } else {
            AddressFamily::Inet
        };
        rule.header.action = RuleAction::ToTable;
        rule.attributes = selectors;
        // systemd-networkd deletes the rules of any other protocol.
        let protocol = RuleAttribute::Protocol(RouteProtocol::Kernel);
        rule.attributes.extend([
            RuleAttribute::Table(table),
            RuleAttribute::Priority(RULE_PRIORITY),
            protocol,
        ]);
        rule
    })
}
