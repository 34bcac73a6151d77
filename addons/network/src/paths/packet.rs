//! The format of path probes, which is a protocol between nodes of different versions. Pure.
//!
//! A probe is a UDP packet to the VXLAN port, so firewalls need no other opening. Its payload is [`MAGIC`], a byte for
//! its kind, a 16-byte nonce and padding. Replies go to that port too, so a stateful firewall treats them as new flows.

use std::net::IpAddr;

use crate::render::{PROBE_MAGIC as MAGIC, VXLAN_PORT};

pub const UDP: u8 = 17;
const SOURCE_PORT: u16 = 8471;
const HOPS: u8 = 64;
/// The size of an IP packet that holds a message in either family.
pub const SMALL_BYTES: u32 = 72;

/// The addresses of the probes to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lane {
    pub local: IpAddr,
    pub remote: IpAddr,
    /// The probe takes the route to this address, whatever the route to `remote` is.
    pub next_hop: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    Request(u128),
    Reply(u128),
    /// The sender has changed its route, so the receiver should measure again.
    Notice,
}

/// A packet to send.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    pub lane: Lane,
    pub message: Message,
    pub bytes: u32,
}

/// A packet that has arrived. Anyone may have sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    pub remote: IpAddr,
    pub local: IpAddr,
    pub message: Message,
}

impl Probe {
    pub fn small(lane: Lane, message: Message) -> Self {
        Self {
            lane,
            message,
            bytes: SMALL_BYTES,
        }
    }

    /// The IP packet, which may not be fragmented. The kernel adds the checksum of an IPv4 header.
    pub fn encode(&self) -> Vec<u8> {
        let is_ipv6 = self.lane.remote.is_ipv6();
        let total = self.bytes.clamp(SMALL_BYTES, u16::MAX.into()) as u16;
        let length = total - header_bytes(is_ipv6) as u16;
        let (kind, nonce) = match self.message {
            Message::Request(nonce) => (1, nonce),
            Message::Reply(nonce) => (2, nonce),
            Message::Notice => (3, 0),
        };
        let addresses = [self.lane.local, self.lane.remote].map(octets).concat();
        let mut udp = [SOURCE_PORT, VXLAN_PORT, length, 0]
            .map(u16::to_be_bytes)
            .concat();
        udp.extend([&MAGIC.to_be_bytes()[..], &[kind], &nonce.to_be_bytes(), &[0]].concat());
        let sum = keelson_hostnet::neighbour::checksum(
            &[&addresses[..], &[0, UDP], &length.to_be_bytes(), &udp].concat(),
        );
        // Zero would mean that there is no checksum.
        udp[6..8].copy_from_slice(&if sum == 0 { [0xff; 2] } else { sum.to_be_bytes() });
        udp.resize(length.into(), 0);
        let header = if is_ipv6 {
            [&[0x60, 0, 0, 0][..], &length.to_be_bytes(), &[UDP, HOPS]].concat()
        } else {
            [
                &[0x45, 0][..],
                &total.to_be_bytes(),
                &[0, 0, 0x40, 0, HOPS, UDP, 0, 0],
            ]
            .concat()
        };
        [header, addresses, udp].concat()
    }
}

impl Received {
    /// Reads the first [`SMALL_BYTES`] of an IP packet. A shorter one is refused, so no reply exceeds its request.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let packet = packet.get(..SMALL_BYTES as usize)?;
        let (remote, local): (IpAddr, IpAddr) = match packet[0] >> 4 {
            4 => (field::<4>(packet, 12)?.into(), field::<4>(packet, 16)?.into()),
            6 => (field::<16>(packet, 8)?.into(), field::<16>(packet, 24)?.into()),
            _ => return None,
        };
        let payload = packet[header_bytes(remote.is_ipv6()) + 8..].strip_prefix(&MAGIC.to_be_bytes())?;
        let nonce = u128::from_be_bytes(field(payload, 1)?);
        let message = match payload[0] {
            1 => Message::Request(nonce),
            2 => Message::Reply(nonce),
            3 => Message::Notice,
            _ => return None,
        };
        Some(Self {
            remote,
            local,
            message,
        })
    }
}

pub fn header_bytes(is_ipv6: bool) -> usize {
    if is_ipv6 { 40 } else { 20 }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}
