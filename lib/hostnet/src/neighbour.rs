//! Encodes and parses the Ethernet frames of ARP (RFC 826, 5227) and Neighbor Discovery (RFC 4861). No I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub type Mac = [u8; 6];

pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;
pub(crate) const ETHERTYPE_IPV6: u16 = 0x86dd;
pub(crate) const ICMPV6: u8 = 58;
const BROADCAST: Mac = [0xff; 6];
/// Hardware type, protocol type and their lengths, and the operation's high byte.
const ARP_ETHERNET_IPV4: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Proves that no router forwarded the packet.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];

/// What the host with MAC address `sender` asks or states about `address`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    pub kind: Kind,
    pub sender: Mac,
    pub address: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Asks who has the address, in order to send to it.
    Query { from: IpAddr },
    /// Asks whether the address is in use.
    Probe,
    /// Tells everyone that the sender has the address.
    Announcement,
    /// Tells one host that the sender has the address.
    Reply,
}

impl Message {
    /// Returns `None` for any other or malformed frame.
    pub fn parse(frame: &[u8]) -> Option<Self> {
        match u16::from_be_bytes(field(frame, 12)?) {
            ETHERTYPE_ARP => parse_arp(&frame[14..]),
            ETHERTYPE_IPV6 => parse_discovery(field(frame, 6)?, &frame[14..]),
            _ => None,
        }
    }

    /// If this is a query, the frame that answers it with `own`.
    pub fn reply(&self, own: Mac) -> Option<Vec<u8>> {
        let Kind::Query { from } = self.kind else {
            return None;
        };
        match (self.address, from) {
            (IpAddr::V4(ip), IpAddr::V4(from)) => Some(arp(ARP_REPLY, (own, ip), (self.sender, from))),
            (IpAddr::V6(ip), IpAddr::V6(from)) => Some(advertisement(
                SOLICITED | OVERRIDE,
                (own, ip),
                (self.sender, from),
            )),
            _ => None,
        }
    }
}

/// The frame that makes neighbours update their cache entry for `address`.
pub fn announcement(own: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(ip) => arp(ARP_REQUEST, (own, ip), (BROADCAST, ip)),
        IpAddr::V6(ip) => advertisement(OVERRIDE, (own, ip), multicast(ALL_NODES)),
    }
}

/// The frame that asks whether `address` is in use, without changing any cache.
pub fn probe(own: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(ip) => arp(ARP_REQUEST, (own, Ipv4Addr::UNSPECIFIED), (BROADCAST, ip)),
        IpAddr::V6(ip) => {
            let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()].concat();
            icmpv6(
                (own, Ipv6Addr::UNSPECIFIED),
                multicast(solicited_node_group(ip)),
                message,
            )
        }
    }
}

/// The multicast group that queries for `address` are sent to.
pub(crate) fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn parse_arp(packet: &[u8]) -> Option<Message> {
    let (from, target) = (
        IpAddr::from(field::<4>(packet, 14)?),
        IpAddr::from(field::<4>(packet, 24)?),
    );
    let (kind, address) = match *packet.strip_prefix(&ARP_ETHERNET_IPV4)?.first()? {
        ARP_REQUEST | ARP_REPLY if from == target => (Kind::Announcement, from),
        ARP_REQUEST if from.is_unspecified() => (Kind::Probe, target),
        ARP_REQUEST => (Kind::Query { from }, target),
        ARP_REPLY => (Kind::Reply, from),
        _ => return None,
    };
    Some(Message {
        kind,
        sender: field(packet, 8)?,
        address,
    })
}

fn parse_discovery(sender: Mac, packet: &[u8]) -> Option<Message> {
    if field(packet, 6)? != [ICMPV6, HOP_LIMIT] {
        return None;
    }
    let from = IpAddr::from(field::<16>(packet, 8)?);
    let kind = match field::<5>(packet, 40)? {
        [SOLICITATION, 0, ..] if from.is_unspecified() => Kind::Probe,
        [SOLICITATION, 0, ..] => Kind::Query { from },
        [ADVERTISEMENT, 0, _, _, flags] if flags & SOLICITED == 0 => Kind::Announcement,
        [ADVERTISEMENT, 0, ..] => Kind::Reply,
        _ => return None,
    };
    Some(Message {
        kind,
        sender,
        address: field::<16>(packet, 48)?.into(),
    })
}

fn arp(operation: u8, from: (Mac, Ipv4Addr), to: (Mac, Ipv4Addr)) -> Vec<u8> {
    let target_mac = if operation == ARP_REPLY { to.0 } else { [0; 6] };
    let mut frame = [
        &to.0[..],
        &from.0,
        &ETHERTYPE_ARP.to_be_bytes(),
        &ARP_ETHERNET_IPV4,
    ]
    .concat();
    frame.push(operation);
    frame.extend([&from.0[..], &from.1.octets(), &target_mac, &to.1.octets()].concat());
    frame
}

fn multicast(group: Ipv6Addr) -> (Mac, Ipv6Addr) {
    let [.., a, b, c, d] = group.octets();
    ([0x33, 0x33, a, b, c, d], group)
}

fn advertisement(flags: u8, from: (Mac, Ipv6Addr), to: (Mac, Ipv6Addr)) -> Vec<u8> {
    let header = [ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
    icmpv6(
        from,
        to,
        [&header[..], &from.1.octets(), &TARGET_MAC_OPTION, &from.0].concat(),
    )
}

/// The Internet checksum of RFC 1071.
pub fn checksum(bytes: &[u8]) -> u16 {
    !bytes.chunks(2).fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([word[0], *word.get(1).unwrap_or(&0)]));
        sum + u16::from(carry)
    })
}

/// Adds the checksum and the IPv6 and Ethernet headers to a message of even length below 256.
fn icmpv6(from: (Mac, Ipv6Addr), to: (Mac, Ipv6Addr), mut message: Vec<u8>) -> Vec<u8> {
    let addresses = [from.1.octets(), to.1.octets()].concat();
    let length = message.len() as u8;
    let checked = [&addresses[..], &[0, length, 0, ICMPV6], &message].concat();
    message[2..4].copy_from_slice(&checksum(&checked).to_be_bytes());
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, HOP_LIMIT];
    [
        &to.0[..],
        &from.0,
        &ETHERTYPE_IPV6.to_be_bytes(),
        &header,
        &addresses,
        &message,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_truncated_ones_are_rejected() {
        let sender = [2, 0, 0, 0, 0, 1];
        for (address, from, shortest) in [("192.0.2.1", "192.0.2.2", 42), ("2001:db8::1", "fe80::2", 78)] {
            let (address, from) = (address.parse().unwrap(), from.parse().unwrap());
            let message = |kind| Message {
                kind,
                sender,
                address,
            };
            for (kind, frame) in [
                (Kind::Probe, probe(sender, address)),
                (Kind::Announcement, announcement(sender, address)),
                (Kind::Reply, message(Kind::Query { from }).reply(sender).unwrap()),
            ] {
                assert_eq!(Message::parse(&frame), Some(message(kind)));
                assert!((0..shortest).all(|length| Message::parse(&frame[..length]).is_none()));
            }
        }
    }
}
