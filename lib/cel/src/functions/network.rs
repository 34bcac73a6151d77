//! Addresses and networks.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use super::{Cost, Row, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    ("ip(string) net.IP", Cost::Parse, |args, _| {
        parse_ip(text(&args[0])?).map(Value::Ip)
    }),
    ("isIP(string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(parse_ip(text(&args[0])?).is_ok()))
    }),
    ("ip.isCanonical(string) bool", Cost::Parse, |args, _| {
        let given = text(&args[0])?;
        Ok(Value::Bool(parse_ip(given)?.to_string() == given))
    }),
    (".family(net.IP) int", Cost::Step, |args, _| {
        Ok(Value::Int(if ip(&args[0])?.is_ipv4() { 4 } else { 6 }))
    }),
    (".isUnspecified(net.IP) bool", Cost::Step, |args, _| {
        is(args, |ip| ip.is_unspecified())
    }),
    (".isLoopback(net.IP) bool", Cost::Step, |args, _| {
        is(args, |ip| ip.is_loopback())
    }),
    (".isLinkLocalMulticast(net.IP) bool", Cost::Step, |args, _| {
        is(args, is_link_local_multicast)
    }),
    (".isLinkLocalUnicast(net.IP) bool", Cost::Step, |args, _| {
        is(args, is_link_local_unicast)
    }),
    (".isGlobalUnicast(net.IP) bool", Cost::Step, |args, _| {
        is(args, |ip| {
            let broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
            !(broadcast
                || ip.is_unspecified()
                || ip.is_loopback()
                || ip.is_multicast()
                || is_link_local_unicast(ip))
        })
    }),
    ("cidr(string) net.CIDR", Cost::Parse, |args, _| {
        parse_cidr(text(&args[0])?).map(Value::Cidr)
    }),
    ("isCIDR(string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(parse_cidr(text(&args[0])?).is_ok()))
    }),
    (".containsIP(net.CIDR, string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(cidr(&args[0])?.contains(&parse_ip(text(&args[1])?)?)))
    }),
    (".containsIP(net.CIDR, net.IP) bool", Cost::Step, |args, _| {
        Ok(Value::Bool(cidr(&args[0])?.contains(&ip(&args[1])?)))
    }),
    (".containsCIDR(net.CIDR, string) bool", Cost::Parse, |args, _| {
        Ok(Value::Bool(
            cidr(&args[0])?.contains(&parse_cidr(text(&args[1])?)?),
        ))
    }),
    (".containsCIDR(net.CIDR, net.CIDR) bool", Cost::Step, |args, _| {
        Ok(Value::Bool(cidr(&args[0])?.contains(&cidr(&args[1])?)))
    }),
    (".ip(net.CIDR) net.IP", Cost::Step, |args, _| {
        Ok(Value::Ip(cidr(&args[0])?.addr()))
    }),
    (".masked(net.CIDR) net.CIDR", Cost::Step, |args, _| {
        Ok(Value::Cidr(cidr(&args[0])?.trunc()))
    }),
    (".prefixLength(net.CIDR) int", Cost::Step, |args, _| {
        Ok(Value::Int(cidr(&args[0])?.prefix_len().into()))
    }),
];

fn ip(value: &Value) -> Result<IpAddr, EvaluateError> {
    match value {
        Value::Ip(address) => Ok(*address),
        _ => Err(no_overload()),
    }
}

fn cidr(value: &Value) -> Result<IpNet, EvaluateError> {
    match value {
        Value::Cidr(network) => Ok(*network),
        _ => Err(no_overload()),
    }
}

fn is(args: &[Value], what: fn(IpAddr) -> bool) -> Outcome {
    Ok(Value::Bool(what(ip(&args[0])?)))
}

fn is_link_local_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn is_link_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

/// Zones and IPv4 written as IPv6 are refused, as upstream.
fn parse_ip(text: &str) -> Result<IpAddr, EvaluateError> {
    let mapped = |ip: &Ipv6Addr| ip.to_ipv4_mapped().is_some();
    match text.parse() {
        Ok(IpAddr::V6(ip)) if mapped(&ip) => Err(EvaluateError::new(format!(
            "IPv4-mapped IPv6 address {text:?} is not allowed"
        ))),
        Ok(address) => Ok(address),
        Err(_) => Err(EvaluateError::new(format!(
            "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"
        ))),
    }
}

fn parse_cidr(text: &str) -> Result<IpNet, EvaluateError> {
    let failed = |why: &str| {
        EvaluateError::new(format!(
            "network address parse error during conversion from string: {why}"
        ))
    };
    let malformed = |why: &str| failed(&format!("netip.ParsePrefix({text:?}): {why}"));
    let (address, length) = text.rsplit_once('/').ok_or_else(|| malformed("no '/'"))?;
    let address = parse_ip(address).map_err(|error| failed(&error.to_string()))?;
    let bits = length.parse().ok().filter(|bits: &u8| bits.to_string() == length);
    let bits = bits.ok_or_else(|| malformed(&format!("bad bits after slash: {length:?}")))?;
    IpNet::new(address, bits).map_err(|_| malformed("prefix length out of range"))
}
