//! Sends and receives [`neighbour`] messages on an Ethernet interface. Needs `CAP_NET_RAW`.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc::{
    ARPHRD_ETHER, BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, PACKET_OTHERHOST, SKF_AD_IFINDEX,
    SKF_AD_OFF, SKF_AD_PKTTYPE,
};
use nix::sys::socket::{LinkAddr, MsgFlags, bind, sendto};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::neighbour::{self, ETHERTYPE_ARP, ETHERTYPE_IPV6, ICMPV6, Mac, Message};

/// Enough for the fields that [`Message::parse`] reads.
const FRAME_BYTES: usize = 128;

/// An Ethernet interface.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Link {
    pub name: String,
    pub index: u32,
    pub mac: Mac,
    address: LinkAddr,
}

impl Link {
    #[allow(clippy::disallowed_methods, reason = "reads link-layer addresses")]
    pub fn all() -> io::Result<Vec<Self>> {
        let links = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
            let address = *interface
                .address?
                .as_link_addr()
                .filter(|link| link.hatype() == ARPHRD_ETHER)?;
            Some(Self {
                name: interface.interface_name,
                index: address.ifindex() as u32,
                mac: address.addr()?,
                address,
            })
        });
        Ok(links.collect())
    }

    /// Tells the neighbours that `address` is on this interface.
    pub fn announce(&self, address: IpAddr) -> io::Result<()> {
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        sendto(
            socket.as_raw_fd(),
            &neighbour::announcement(self.mac, address),
            &self.address,
            MsgFlags::MSG_DONTWAIT,
        )?;
        Ok(())
    }

    /// Has the interface and its switch deliver queries for `address`, until the result is dropped.
    pub fn subscribe(&self, address: Ipv6Addr) -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
        socket.join_multicast_v6(&neighbour::solicited_node_group(address), self.index)?;
        Ok(socket.into())
    }

    /// Opens a socket for Neighbor Discovery if `ipv6`, otherwise for ARP.
    pub fn listen(&self, ipv6: bool) -> io::Result<NeighbourSocket> {
        let ethertype = if ipv6 { ETHERTYPE_IPV6 } else { ETHERTYPE_ARP };
        let socket = Socket::new(
            Domain::PACKET,
            Type::RAW.nonblocking(),
            Some(i32::from(ethertype.to_be()).into()),
        )?;
        socket.attach_filter(&self.filter(ipv6))?;
        bind(socket.as_raw_fd(), &self.address)?;
        #[expect(deprecated, reason = "sound for a Socket, which owns its descriptor")]
        let socket = AsyncFd::new(socket)?;
        Ok(NeighbourSocket(socket))
    }

    /// Has the kernel drop the frames of other VLANs and hosts, and all IPv6 but ICMP.
    fn filter(&self, ipv6: bool) -> Vec<SockFilter> {
        const NEXT_HEADER_OFFSET: i32 = 20;
        let deliver = |bytes| SockFilter::new(BPF_RET as u16, 0, 0, bytes);
        let require = |offset: i32, equal: bool, value: u32| {
            [
                SockFilter::new((BPF_LD | BPF_B | BPF_ABS) as u16, 0, 0, offset as u32),
                SockFilter::new((BPF_JMP | BPF_JEQ) as u16, equal.into(), (!equal).into(), value),
                deliver(0),
            ]
        };
        let mut program = Vec::from(require(SKF_AD_OFF + SKF_AD_IFINDEX, true, self.index));
        program.extend(require(
            SKF_AD_OFF + SKF_AD_PKTTYPE,
            false,
            PACKET_OTHERHOST.into(),
        ));
        if ipv6 {
            program.extend(require(NEXT_HEADER_OFFSET, true, ICMPV6.into()));
        }
        program.push(deliver(FRAME_BYTES as u32));
        program
    }
}

/// A packet socket for one address family on one interface.
pub struct NeighbourSocket(AsyncFd<Socket>);

impl NeighbourSocket {
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.0.get_ref().send(frame).map(drop)
    }

    /// Waits for one frame; `None` if it is not a neighbour message. Cancel safe.
    pub async fn receive(&self) -> io::Result<Option<Message>> {
        let mut frame = [0; FRAME_BYTES];
        let length = self
            .0
            .async_io(Interest::READABLE, |mut socket| socket.read(&mut frame))
            .await?;
        Ok(Message::parse(&frame[..length]))
    }
}
