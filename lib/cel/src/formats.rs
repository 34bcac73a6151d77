//! The OpenAPI string formats that Kubernetes validates, shared by CRD schemas and CEL's `format` library.

use std::net::Ipv6Addr;
use std::sync::LazyLock;

use keelson_machinery::{names, time};
use regex::Regex;

pub use crate::functions::url::is_url;
use crate::timestamp::Time;

/// A regular expression compiled on first use.
macro_rules! pattern {
    ($source:expr) => {{
        static COMPILED: LazyLock<Regex> = LazyLock::new(|| Regex::new($source).expect("a constant pattern"));
        &*COMPILED
    }};
}

/// The check for a format, or `None` if the format is unknown. Dashes in its name are ignored.
pub fn validator(format: &str) -> Option<fn(&str) -> bool> {
    Some(match format.replace('-', "").as_str() {
        "bsonobjectid" => |text| is_hex(text, 24),
        "byte" => is_base64,
        "cidr" => is_cidr,
        "creditcard" => is_credit_card,
        "date" => |text| parse_date(text).is_some(),
        "datetime" => is_date_time,
        "duration" => |text| parse_duration(text).is_some(),
        "email" => is_email,
        "hexcolor" => |text| pattern!("^#?([[:xdigit:]]{3}){1,2}$").is_match(text),
        "hostname" => is_hostname,
        "ipv4" => |text| text.contains('.') && names::parse_ip_sloppy(text).is_some(),
        "ipv6" => |text| text.parse::<Ipv6Addr>().is_ok(),
        "isbn" => |text| is_isbn(text, 10) || is_isbn(text, 13),
        "isbn10" => |text| is_isbn(text, 10),
        "isbn13" => |text| is_isbn(text, 13),
        "k8slongname" => |text| names::is_dns1123_subdomain(text).is_empty(),
        "k8sshortname" => |text| names::is_dns1123_label(text).is_empty(),
        "mac" => is_mac,
        "password" => |_| true,
        "rgbcolor" => is_rgb_color,
        "ssn" => |text| pattern!("^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$").is_match(text),
        "uri" => is_url,
        "uuid" => is_uuid,
        "uuid3" => |text| is_uuid_version(text, b'3'),
        "uuid4" => |text| is_uuid_version(text, b'4'),
        "uuid5" => |text| is_uuid_version(text, b'5'),
        _ => return None,
    })
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn is_base64(text: &str) -> bool {
    text.len().is_multiple_of(4) && pattern!("^[A-Za-z0-9+/]+={0,2}$").is_match(text)
}

fn is_cidr(text: &str) -> bool {
    let (address, length) = text.split_once('/').unwrap_or_default();
    let bits = if address.contains(':') { 128 } else { 32 };
    names::parse_ip_sloppy(address).is_some()
        && !length.starts_with('+')
        && length.parse().is_ok_and(|length: u8| length <= bits)
}

/// A known issuer prefix and length, and the Luhn checksum.
fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let issuer = match digits.len() {
        13 => pattern!("^4"),
        14 => pattern!("^3(0[0-5]|[68])"),
        15 => pattern!("^(3[47]|2131|1800)"),
        16 => pattern!("^(4|5[1-5]|6011|65|35)"),
        _ => return false,
    };
    let weighted = digits.bytes().rev().zip([1, 2].into_iter().cycle());
    let products = weighted.map(|(digit, weight)| u32::from(digit - b'0') * weight);
    issuer.is_match(&digits)
        && products
            .map(|product| product / 10 + product % 10)
            .sum::<u32>()
            .is_multiple_of(10)
}

/// Midnight UTC of a `YYYY-MM-DD` date.
pub(crate) fn parse_date(text: &str) -> Option<Time> {
    let is_date = text.len() == "2006-01-02".len();
    is_date
        .then(|| Time::parse(&format!("{text}T00:00:00Z")))
        .flatten()
}

pub(crate) fn is_date_time(text: &str) -> bool {
    let (date, clock) = text.split_once(['T', 't']).unwrap_or_default();
    let valid = pattern!("^([01][0-9]|2[0-3])(:[0-5][0-9]){2}(.[0-9]+)?([zZ]|[+-][0-9]{2}:[0-9]{2})$");
    parse_date(date).is_some() && valid.is_match(clock)
}

/// Nanoseconds of a Go duration, or of a text with amounts such as `1d` or `3 weeks`.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    const SECOND: i64 = 1_000_000_000;
    /// Abbreviations, the stem of the full word, nanoseconds.
    const UNITS: &[(&[&str], &str, i64)] = &[
        (&["ns"], "nano", 1),
        (&["us", "µs"], "micro", 1_000),
        (&["ms"], "milli", 1_000_000),
        (&["s"], "sec", SECOND),
        (&["m"], "min", 60 * SECOND),
        (&["h", "hr"], "hour", 3_600 * SECOND),
        (&["d"], "day", 86_400 * SECOND),
        (&["w", "wk"], "week", 604_800 * SECOND),
    ];
    if let Ok(nanos) = time::parse_duration(text) {
        return Some(nanos);
    }
    let mut total: Option<i64> = None;
    for part in pattern!("([0-9]+)[[:space:]]*([A-Za-zµ]+)").captures_iter(text) {
        let (amount, name): (i64, _) = (part[1].parse().ok()?, part[2].to_ascii_lowercase());
        let unit = UNITS
            .iter()
            .find(|(short, stem, _)| short.contains(&name.as_str()) || name.starts_with(stem));
        if let Some((.., nanos)) = unit {
            total = Some(total.unwrap_or(0).saturating_add(amount.saturating_mul(*nanos)));
        }
    }
    total
}

/// One RFC 5322 mailbox, with or without a display name.
fn is_email(text: &str) -> bool {
    fn mailbox() -> String {
        let atom = r#"[^\x00-\x20\x7f()<>\[\]:;@\\,."]+"#;
        let (quoted, comment) = (r#""([^"\\\r\n]|\\.)+""#, r"\([^()]*\)");
        let dotted = format!(r"{atom}(\.{atom})*");
        let address = format!(r"({dotted}|{quoted})@ *({dotted}|\[[[:xdigit:].:]+\])");
        format!(r"^[ \t]*({address}|({atom}|{quoted}|{comment}|[. \t])*< *{address}>)([ \t]|{comment})*$")
    }
    pattern!(&mailbox()).is_match(text)
}

/// Labels may contain Unicode letters and symbols. As upstream, the last of several labels is alphabetic, and a
/// single label may have a dash only in second position.
fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        label.len() <= 63 && !label.starts_with('-') && pattern!(r"^[-0-9\pS\pL]+$").is_match(label)
    };
    match text.rsplit_once('.') {
        None => is_label(text) && text.chars().skip(2).all(|letter| letter != '-'),
        Some((labels, last)) => {
            text.len() <= 255
                && last.len() <= 63
                && pattern!(r"^\pL{2,}$").is_match(last)
                && labels
                    .split('.')
                    .all(|label| is_label(label) && !label.ends_with('-'))
        }
    }
}

fn is_isbn(text: &str, length: usize) -> bool {
    let symbols = text.chars().filter(|c| *c != '-' && !c.is_ascii_whitespace());
    let weighted = symbols
        .take(length + 1)
        .zip(1..)
        .map(|(symbol, position): (char, u32)| match (length, symbol) {
            (10, 'X') if position == 10 => Some(100),
            (10, _) => Some(symbol.to_digit(10)? * position),
            _ => Some(symbol.to_digit(10)? * (3 - 2 * (position % 2))),
        });
    let weighted: Vec<u32> = weighted.collect::<Option<_>>().unwrap_or_default();
    weighted.len() == length
        && weighted
            .iter()
            .sum::<u32>()
            .is_multiple_of(if length == 10 { 11 } else { 10 })
}

fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)]
        .into_iter()
        .any(|(separator, digits)| {
            text.split(separator).all(|group| is_hex(group, digits))
                && matches!(text.split(separator).count() * digits / 2, 6 | 8 | 20)
        })
}

fn is_rgb_color(text: &str) -> bool {
    let inside = text
        .strip_prefix("rgb(")
        .and_then(|rest| rest.strip_suffix(')'))
        .unwrap_or("");
    let is_channel = |text: &str| text.parse::<u8>().is_ok_and(|value| value.to_string() == text);
    inside.split(',').count() == 3 && inside.split(',').map(str::trim_ascii).all(is_channel)
}

pub(crate) fn is_uuid(text: &str) -> bool {
    pattern!("^[[:xdigit:]]{8}(-?[[:xdigit:]]{4}){4}[[:xdigit:]]{8}$").is_match(text)
}

fn is_uuid_version(text: &str, version: u8) -> bool {
    let digits = text.replace('-', "").into_bytes();
    is_uuid(text) && digits[12] == version && (version == b'3' || b"89abAB".contains(&digits[16]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_and_reject() {
        for (format, good, bad) in [
            ("date-time", "2026-01-01T00:00:00Z", "yesterday"),
            ("date", "2026-01-31", "2026-01-32"),
            ("duration", "1h30m", "soon"),
            ("duration", "1d", "1y"),
            ("ipv4", "10.0.0.1", "::1"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0"),
            ("byte", "YQ==", "%"),
            ("hostname", "Example.com", "a_b"),
            ("uri", "mailto:a@example.com", "not a link"),
            ("email", "Team <team@example.com>", "nobody"),
            ("isbn", "978-0321751041", "0321751044"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("mac", "0000.5e00.5301", "00:00:5e"),
            (
                "uuid4",
                "8b0d1f2e-8f7e-4c0a-9a3c-0123456789ab",
                "8b0d1f2e-8f7e-5c0a-9a3c-0123456789ab",
            ),
        ] {
            let check = validator(format).unwrap();
            assert!(check(good) && !check(bad), "{format}");
        }
        assert!(validator("rainbow").is_none());
    }
}
