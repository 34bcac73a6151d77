//! Derives what to measure from the Nodes, and the routes from what was measured. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::packet::Lane;
use super::{Path, Target, Way};
use crate::host::bridge_address;
use crate::plan::{self, Backend, Desired, Link, Member, Via};

/// The least that each family guarantees. No measurement lowers a route further.
const MTU_MIN_IPV4: u32 = 576;
pub const MTU_MIN_IPV6: u32 = 1280;
/// The most that a tunnel adds to a packet.
pub const OVERHEAD_MAX: u32 = 80;

/// The routes that the subnets suggest, and those through the tunnel.
pub struct Candidates {
    pub preferred: Desired,
    tunnelled: Desired,
    pub link_mtu: u32,
}

impl Candidates {
    /// `None` if there is no link.
    pub fn new(own: &Member, members: &[Member], links: &[Link], backend: Backend) -> Option<Self> {
        Some(Self {
            preferred: plan::plan(own, members, links, backend)?,
            tunnelled: plan::plan(own, members, links, Backend::Vxlan)?,
            link_mtu: links.iter().map(|link| link.mtu).min()?,
        })
    }

    pub fn targets(&self) -> BTreeMap<IpNet, Target> {
        let target = |(range, via): (&IpNet, &Via)| {
            let direct = match via {
                Via::Direct { gateway } => Some(between_pods(
                    &self.preferred.pod_cidrs,
                    *range,
                    *gateway,
                    self.link_mtu,
                )?),
                Via::Tunnel { .. } => None,
            };
            Some((
                *range,
                Target {
                    direct,
                    tunnel: self.between_nodes(range),
                    mtu_min: mtu_min(*range),
                },
            ))
        };
        self.preferred.routes.iter().filter_map(target).collect()
    }

    fn between_nodes(&self, range: &IpNet) -> Option<Way> {
        let Via::Tunnel { remote, .. } = *self.tunnelled.routes.get(range)? else {
            return None;
        };
        Some(Way {
            lane: Lane {
                local: self.tunnelled.tunnel.as_ref()?.local,
                remote,
                next_hop: remote,
            },
            mtu_max: self.tunnelled.mtu,
            overhead: self.link_mtu - self.tunnelled.mtu,
        })
    }

    /// `has_fallen_back` remembers that the tunnel has replaced a direct route. Its device then stays, because the
    /// host's connections use its address, and the other node may still send through it.
    pub fn choose(mut self, paths: &BTreeMap<IpNet, Path>, has_fallen_back: &mut bool) -> Desired {
        let mut desired = self.preferred;
        *has_fallen_back &= !desired.routes.is_empty();
        for (range, via) in &mut desired.routes {
            if paths.get(range).is_some_and(|path| path.is_tunnelled)
                && let Some(tunnel) = self.tunnelled.routes.remove(range).filter(|tunnel| tunnel != via)
            {
                (*via, *has_fallen_back) = (tunnel, true);
            }
        }
        if *has_fallen_back {
            (desired.tunnel, desired.mtu) = (self.tunnelled.tunnel, self.tunnelled.mtu);
        }
        desired
    }
}

/// The way between the two nodes' bridge addresses. `None` if this node has no range of that family.
pub fn between_pods(own: &[IpNet], range: IpNet, next_hop: IpAddr, mtu_max: u32) -> Option<Way> {
    let own = own
        .iter()
        .find(|own| own.addr().is_ipv6() == range.addr().is_ipv6())?;
    let [local, remote] = [*own, range].map(|range| bridge_address(range).addr());
    Some(Way {
        lane: Lane {
            local,
            remote,
            next_hop,
        },
        mtu_max,
        overhead: 0,
    })
}

pub fn mtu_min(range: IpNet) -> u32 {
    if range.addr().is_ipv6() {
        MTU_MIN_IPV6
    } else {
        MTU_MIN_IPV4
    }
}

/// The MTU of new pods.
pub struct PodMtu {
    /// What fits the routes' devices.
    pub wanted: u32,
    pub configured: Option<u32>,
    pub link: u32,
    pub has_pods: bool,
    pub is_settled: bool,
}

impl PodMtu {
    /// A bridge silently drops what exceeds the receiving pod's MTU. So while pods run, a tunnel that comes or goes
    /// changes nothing for new ones, and the routes limit the packets that leave the node.
    pub fn choose(&self) -> u32 {
        let fits_link = |mtu: &u32| (self.link.saturating_sub(OVERHEAD_MAX)..=self.link).contains(mtu);
        let stays = |mtu: &u32| self.has_pods || (!self.is_settled && *mtu < self.wanted);
        self.configured
            .filter(fits_link)
            .filter(stays)
            .unwrap_or(self.wanted)
    }
}
