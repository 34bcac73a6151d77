//! Parses the values of annotations and settings, in the forms that ingress-nginx accepts.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use ipnet::IpNet;

use crate::limits::{GUESTS_MAX, TARGET_BYTES_MAX};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    #[error("is not supported")]
    Unsupported,
    #[error("has no effect, as in ingress-nginx")]
    Obsolete,
    #[error("must be {0}")]
    Invalid(&'static str),
    #[error("contradicts another annotation")]
    Contradiction,
    #[error("needs {0}")]
    Needs(&'static str),
    #[error("counts only up to namespace number {GUESTS_MAX}")]
    TooManyGuests,
    #[error("sets headers from variables, which are left out")]
    HeaderVariables,
}

pub fn boolean(value: &str) -> Result<bool, OptionError> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(OptionError::Invalid("true or false")),
    }
}

pub fn number(value: &str) -> Result<u32, OptionError> {
    value.parse().map_err(|_| OptionError::Invalid("a whole number"))
}

/// nginx's form of a boolean.
pub fn switch(value: &str) -> Result<bool, OptionError> {
    match value {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => boolean(value).map_err(|_| OptionError::Invalid("on or off")),
    }
}

pub fn seconds(value: &str) -> Result<Duration, OptionError> {
    let seconds = value.trim_end_matches('s').parse::<NonZeroU32>();
    let seconds = seconds.map_err(|_| OptionError::Invalid("a positive number of seconds"))?;
    Ok(Duration::from_secs(seconds.get().into()))
}

pub fn header_name(value: &str) -> Result<HeaderName, OptionError> {
    value
        .parse()
        .map_err(|_| OptionError::Invalid("a name without spaces or separators"))
}

/// Text that could name a header, in its original case.
pub fn token(value: &str) -> Result<String, OptionError> {
    header_name(value).map(|_| value.to_owned())
}

pub fn header_value(value: &str) -> Result<HeaderValue, OptionError> {
    let parsed = HeaderValue::from_bytes(value.as_bytes())
        .ok()
        .filter(|_| (1..=TARGET_BYTES_MAX).contains(&value.len()));
    parsed.ok_or(OptionError::Invalid("one line of text"))
}

/// At least one address or CIDR, unless `value` is empty.
pub fn networks(value: &str) -> Result<Arc<[IpNet]>, OptionError> {
    let items = value.split(',').flat_map(str::split_whitespace);
    let network = |item: &str| {
        item.parse()
            .or_else(|_| item.parse::<IpAddr>().map(IpNet::from))
            .ok()
    };
    let networks: Option<Arc<[IpNet]>> = items.map(|item| network(item).map(unmapped)).collect();
    networks
        .filter(|networks| value.is_empty() || !networks.is_empty())
        .ok_or(OptionError::Invalid(
            "a comma-separated list of addresses and CIDRs",
        ))
}

/// Clients' addresses are compared in their canonical form, so `::ffff:10.0.0.1` must become IPv4 too.
fn unmapped(network: IpNet) -> IpNet {
    let address = network.addr().to_canonical();
    let length = network
        .prefix_len()
        .checked_sub(96)
        .filter(|_| address != network.addr());
    length
        .and_then(|length| IpNet::new(address, length).ok())
        .unwrap_or(network)
}

/// nginx's size syntax, in which 0 means no limit. `8Mi` and `8MB` mean `8m`.
pub fn size(value: &str) -> Result<u64, OptionError> {
    let digits = value.trim_end_matches(char::is_alphabetic);
    let power = match value[digits.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => Some(0),
        "k" | "kb" | "ki" | "kib" => Some(1),
        "m" | "mb" | "mi" | "mib" => Some(2),
        "g" | "gb" | "gi" | "gib" => Some(3),
        _ => None,
    };
    let bytes = power
        .zip(digits.trim_end().parse().ok())
        .and_then(|(power, number)| match number {
            0u64 => Some(u64::MAX),
            number => number.checked_mul(1 << (10 * power)),
        });
    bytes.ok_or(OptionError::Invalid("a size such as 8m"))
}
