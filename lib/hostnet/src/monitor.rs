//! Kernel notifications about changes to nftables, addresses and routes.
//!
//! The messages are discarded unparsed. Callers read the current state afterwards, so an overflowing socket loses nothing.

use rtnetlink::MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Ipv6Ifaddr, Ipv6Route, Ipv6Rule, Link};
use rtnetlink::sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};

use crate::Error;

const NFNLGRP_NFTABLES: u32 = 7;

/// A subscription to netlink multicast groups.
pub struct Monitor(TokioSocket);

impl Monitor {
    /// Follows every nftables transaction, including the caller's own.
    pub fn nftables() -> Result<Self, Error> {
        Self::new(NETLINK_NETFILTER, &[NFNLGRP_NFTABLES])
    }

    /// Follows interface addresses.
    pub fn addresses() -> Result<Self, Error> {
        Self::new(NETLINK_ROUTE, &[Ipv4Ifaddr as u32, Ipv6Ifaddr as u32])
    }

    /// Follows routes and rules, and also links and addresses, whose removal deletes routes without a notification.
    pub fn routes() -> Result<Self, Error> {
        let groups = [
            Link, Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route, Ipv4Rule, Ipv6Rule,
        ];
        Self::new(NETLINK_ROUTE, &groups.map(|group| group as u32))
    }

    fn new(protocol: isize, groups: &[u32]) -> Result<Self, Error> {
        let mut socket = TokioSocket::new(protocol)?;
        socket.socket_mut().bind_auto()?;
        for group in groups {
            socket.socket_ref().add_membership(*group)?;
        }
        Ok(Self(socket))
    }

    /// Waits until something has changed since the last call. Cancel safe.
    pub async fn changed(&self) {
        let mut discarded = [0; 16];
        // An error reports an overflow, which also means a change.
        _ = self.0.recv(&mut &mut discarded[..]).await;
        while self.0.socket_ref().recv(&mut &mut discarded[..], 0).is_ok() {}
    }
}
