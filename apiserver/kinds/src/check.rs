//! Common field checks, with upstream's error texts.

use std::collections::HashSet;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_machinery::field::ErrorType;
use keelson_machinery::names;
use keelson_machinery::quantity::Quantity;
use keelson_machinery::{Cursor, FieldErrors, Path, Value};

use crate::equal;

/// `apimachinery/pkg/api/validation.FieldImmutableErrorMsg`.
pub const IMMUTABLE: &str = "field is immutable";
/// `apimachinery/pkg/api/validation.IsNegativeErrorMsg`.
pub const NOT_NEGATIVE: &str = "must be greater than or equal to 0";

const NOT_QUANTITY: &str = "must be a valid quantity";
/// A text that should have been a CIDR.
const NOT_CIDR: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// A name rule: every message that applies.
pub type NameRule = fn(&str) -> Vec<String>;

/// The path of an error about a built-in object as a whole, which upstream prints as `[]`.
pub(crate) fn whole_object() -> Path {
    Path::default().key("")
}

/// The value itself is wrong.
pub fn invalid(e: &mut FieldErrors, c: &Cursor, detail: impl Into<String>) {
    if !e.is_full() {
        e.invalid(c.path(), c.value().clone(), detail);
    }
}

/// What stands there is wrong, and the text does not show it.
pub fn invalid_unshown(e: &mut FieldErrors, c: &Cursor, detail: impl Into<String>) {
    e.push(ErrorType::Invalid, c.path(), None, detail);
}

/// How often errors may show a whole collection. Upstream shows it again for each item that is wrong.
pub fn repeats_max(shown: &Value) -> usize {
    const REPEATED_BYTES_MAX: usize = 16 * 1024;
    (REPEATED_BYTES_MAX / shown.to_string().len()).max(1)
}

/// The start of a text that errors or warnings repeat for many items. A valid name fits.
pub fn shortened(text: &str) -> &str {
    const SHOWN_CHARS_MAX: usize = 320;
    text.char_indices()
        .nth(SHOWN_CHARS_MAX)
        .map_or(text, |(end, _)| &text[..end])
}

/// The string is wrong; absent prints as `""`.
pub fn invalid_str(e: &mut FieldErrors, c: &Cursor, detail: impl Into<String>) {
    e.invalid(c.path(), c.str(), detail);
}

/// The integer is wrong; absent prints as `0`.
pub fn invalid_int(e: &mut FieldErrors, c: &Cursor, detail: impl Into<String>) {
    e.invalid(c.path(), c.i64().unwrap_or(0), detail);
}

/// The string, against a name rule, empty included.
pub fn named(e: &mut FieldErrors, c: &Cursor, rule: NameRule) {
    for message in rule(c.str()) {
        invalid_str(e, c, message);
    }
}

/// The string is there.
pub fn required(e: &mut FieldErrors, c: &Cursor) -> bool {
    let missing = c.is_zero();
    if missing {
        e.required(c.path(), "");
    }
    !missing
}

/// There, and by the rule.
pub fn required_name(e: &mut FieldErrors, c: &Cursor, rule: NameRule) {
    if required(e, c) {
        named(e, c, rule);
    }
}

/// Absent counts as 0.
pub fn non_negative(e: &mut FieldErrors, c: &Cursor) {
    if c.i64().is_some_and(|value| value < 0) {
        invalid_int(e, c, NOT_NEGATIVE);
    }
}

/// An absent field is not judged.
pub fn positive(e: &mut FieldErrors, c: &Cursor) {
    if c.i64().is_some_and(|value| value <= 0) {
        invalid_int(e, c, "must be greater than 0");
    }
}

/// One of the listed values; absent is an error too. `supported` is sorted.
pub fn one_of(e: &mut FieldErrors, c: &Cursor, supported: &[&str]) {
    if c.str().is_empty() {
        e.required(c.path(), "");
    } else {
        one_of_or_absent(e, c, supported);
    }
}

/// One of the listed values, where there is one. `supported` is sorted.
pub fn one_of_or_absent(e: &mut FieldErrors, c: &Cursor, supported: &[&str]) {
    if !c.is_absent() && !supported.contains(&c.str()) {
        e.not_supported(c.path(), c.str(), supported);
    }
}

/// One of the listed values; empty is unsupported like any other.
pub fn supported(e: &mut FieldErrors, c: &Cursor, supported: &[&str]) {
    if !supported.contains(&c.str()) {
        e.not_supported(c.path(), c.str(), supported);
    }
}

/// The same as it was.
pub fn immutable(e: &mut FieldErrors, new: &Cursor, old: &Cursor) {
    if !equal::same_map(new.value(), old.value()) {
        // An omitted field is reported with its zero value.
        match old.value() {
            Value::String(_) => invalid_str(e, new, IMMUTABLE),
            _ => invalid(e, new, IMMUTABLE),
        }
    }
}

/// [`immutable`] for an optional field, where zero differs from absent.
pub fn immutable_option(e: &mut FieldErrors, new: &Cursor, old: &Cursor) {
    if new.value() != old.value() {
        invalid(e, new, IMMUTABLE);
    }
}

/// [`immutable`] for a struct; see [`equal::same_as`].
pub fn immutable_as(e: &mut FieldErrors, definition: &str, new: &Cursor, old: &Cursor) {
    if !equal::same_as(definition, new.value(), old.value()) {
        invalid(e, new, IMMUTABLE);
    }
}

/// A port number.
pub fn port(e: &mut FieldErrors, c: &Cursor) {
    for message in names::is_valid_port_num(c.i64().unwrap_or(0)) {
        invalid_int(e, c, message);
    }
}

/// An IP address that no reader takes for another; whether it is one.
pub fn ip(e: &mut FieldErrors, c: &Cursor) -> bool {
    let detail = match (names::parse_ip_sloppy(c.str()), c.str().parse::<IpAddr>()) {
        (None, _) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        (_, Err(_)) => "must not have leading 0s",
        (_, Ok(ip)) if is_mapped(&ip) => "must not be an IPv4-mapped IPv6 address",
        _ => return true,
    };
    invalid_str(e, c, detail);
    false
}

/// An IP network in CIDR form that no reader takes for another; whether it is one.
pub fn cidr(e: &mut FieldErrors, c: &Cursor) -> bool {
    let fault = cidr_fault(c.str());
    if let Some(detail) = fault {
        invalid_str(e, c, detail);
    }
    fault.is_none()
}

/// Reads a CIDR as Go's lenient parser does, which allows leading zeros and host bits.
pub(crate) fn loose_cidr(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let bits = length.parse().ok().filter(|_| !length.starts_with('+'))?;
    IpNet::new(names::parse_ip_sloppy(address)?, bits).ok()
}

fn is_mapped(ip: &IpAddr) -> bool {
    matches!(ip, IpAddr::V6(six) if six.to_ipv4_mapped().is_some())
}

fn cidr_fault(text: &str) -> Option<&'static str> {
    let Some((net, (address, length))) = loose_cidr(text).zip(text.split_once('/')) else {
        return Some(NOT_CIDR);
    };
    if address.parse::<IpAddr>().is_err() || length.len() > 1 && length.starts_with('0') {
        Some("must not have leading 0s in IP or prefix length")
    } else if is_mapped(&net.addr()) {
        Some("must not have an IPv4-mapped IPv6 address")
    } else if net.trunc() != net {
        Some("must not have bits set beyond the prefix length")
    } else {
        None
    }
}

/// A port number or an IANA service name.
pub fn port_or_name(e: &mut FieldErrors, c: &Cursor) {
    match c.value() {
        Value::String(name) => {
            for message in names::is_valid_port_name(name) {
                invalid_str(e, c, message);
            }
        }
        _ => port(e, c),
    }
}

/// A label key.
pub fn label_name(e: &mut FieldErrors, c: &Cursor) {
    named(e, c, names::is_qualified_name);
}

/// A map of labels.
pub fn labels(e: &mut FieldErrors, c: &Cursor) {
    for (key, value) in c.entries() {
        for message in names::is_qualified_name(key) {
            e.invalid(c.path(), key, message);
        }
        for message in names::is_valid_label_value(value.str()) {
            e.invalid(c.path(), value.str(), message);
        }
    }
}

/// A map of annotations, with the limit of their total size.
pub fn annotations(e: &mut FieldErrors, c: &Cursor) {
    const TOTAL_BYTES_MAX: usize = 256 * 1024;
    let mut total = 0;
    for (key, value) in c.entries() {
        total += key.len() + value.str().len();
        for message in names::is_qualified_name(&key.to_lowercase()) {
            e.invalid(c.path(), key, message);
        }
    }
    if total > TOTAL_BYTES_MAX {
        e.too_long(c.path(), TOTAL_BYTES_MAX);
    }
}

/// A `meta.v1.LabelSelector`.
pub fn label_selector(e: &mut FieldErrors, c: &Cursor) {
    labels(e, &c.child("matchLabels"));
    for expression in c.child("matchExpressions").items() {
        let values = expression.child("values");
        if !selector_operator(e, &expression) {
            invalid_str(e, &expression.child("operator"), "not a valid selector operator");
        }
        label_name(e, &expression.child("key"));
        for value in values.items() {
            for message in names::is_valid_label_value(value.str()) {
                invalid_str(e, &value, message);
            }
        }
    }
}

/// Neither `matchLabels` nor `matchExpressions`.
pub fn selects_everything(c: &Cursor) -> bool {
    c.child("matchLabels").is_empty() && c.child("matchExpressions").is_empty()
}

/// A quantity that can be read and is not below zero; returns it where it parses.
pub fn quantity(e: &mut FieldErrors, c: &Cursor) -> Option<Quantity> {
    let parsed = parse_quantity(c.value());
    match parsed {
        Some(amount) if amount.sign() < 0 => e.invalid(c.path(), amount.to_string(), NOT_NEGATIVE),
        // The decoder refuses these, but admission can copy one from a stored object.
        None if !c.value().is_null() => invalid(e, c, NOT_QUANTITY),
        _ => {}
    }
    parsed
}

/// A quantity as clients write it: a string, or a bare number.
pub fn parse_quantity(value: &Value) -> Option<Quantity> {
    Quantity::from_json(value)
}

/// A quantity in its canonical form.
pub fn amount_text(value: &Value) -> String {
    parse_quantity(value).map_or_else(|| value.to_string(), |amount| amount.to_string())
}

/// `meta.v1.Condition` lists.
pub fn conditions(e: &mut FieldErrors, c: &Cursor) {
    let mut seen = HashSet::new();
    for one in c.items() {
        let type_ = one.child("type");
        if !seen.insert(type_.str()) {
            e.duplicate(type_.path(), type_.str());
        }
        condition(e, &one);
    }
}

fn condition(e: &mut FieldErrors, c: &Cursor) {
    const REASON_BYTES_MAX: usize = 1024;
    const MESSAGE_BYTES_MAX: usize = 32 * 1024;
    label_name(e, &c.child("type"));
    supported(e, &c.child("status"), &["False", "True", "Unknown"]);
    let observed = c.child("observedGeneration");
    if observed.i64().is_some_and(|value| value < 0) {
        invalid_int(e, &observed, "must be greater than or equal to zero");
    }
    if c.child("lastTransitionTime").is_zero() {
        e.required(c.child("lastTransitionTime").path(), "");
    }
    let reason = c.child("reason");
    if reason.str().is_empty() {
        e.required(reason.path(), "");
    } else {
        if !is_condition_reason(reason.str()) {
            invalid_str(e, &reason, CONDITION_REASON);
        }
        if reason.str().len() > REASON_BYTES_MAX {
            e.too_long(reason.path(), REASON_BYTES_MAX);
        }
    }
    if c.child("message").str().len() > MESSAGE_BYTES_MAX {
        e.too_long(c.child("message").path(), MESSAGE_BYTES_MAX);
    }
}

const CONDITION_REASON: &str = "a condition reason must start with alphabetic character, optionally followed by \
a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. \
'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation \
is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

fn is_condition_reason(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ',' || c == ':';
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && text.chars().all(inner)
}

/// Items whose `key` repeats are duplicates.
pub fn unique(e: &mut FieldErrors, list: &Cursor, key: &str) {
    let mut seen = HashSet::new();
    for field in list.items().map(|item| item.child(key)) {
        if !field.str().is_empty() && !seen.insert(field.str()) {
            e.duplicate(field.path(), field.str());
        }
    }
}

/// A path below a domain, such as `example.com/controller`.
pub fn domain_prefixed_path(e: &mut FieldErrors, c: &Cursor) {
    if !required(e, c) {
        return;
    }
    let Err((_, problem)) = names::is_domain_prefixed_path(c.str()) else {
        return;
    };
    let Some((host, path)) = c
        .str()
        .split_once('/')
        .filter(|(host, path)| !host.is_empty() && !path.is_empty())
    else {
        return invalid_str(e, c, problem);
    };
    for message in names::is_dns1123_subdomain(host) {
        e.invalid(c.path(), host, message);
    }
    if let Err((_, message)) = names::is_domain_prefixed_path(&format!("example.com/{path}")) {
        e.invalid(c.path(), path, message);
    }
}

/// Checks that a requirement's values suit its operator. Returns false for an unknown operator.
pub fn selector_operator(e: &mut FieldErrors, requirement: &Cursor) -> bool {
    let values = requirement.child("values");
    match requirement.child("operator").str() {
        "In" | "NotIn" if values.is_empty() => e.required(
            values.path(),
            "must be specified when `operator` is 'In' or 'NotIn'",
        ),
        "Exists" | "DoesNotExist" if !values.is_empty() => e.forbidden(
            values.path(),
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        ),
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_and_networks_read_one_way_only() {
        for (text, expected) in [
            ("10.0.0.0/8", None),
            ("2001:db8::/64", None),
            ("10.0.0.1", Some(NOT_CIDR)),
            ("10.0.0.0/33", Some(NOT_CIDR)),
            ("10.0.0.0/+8", Some(NOT_CIDR)),
            (
                "010.0.0.0/8",
                Some("must not have leading 0s in IP or prefix length"),
            ),
            (
                "10.0.0.0/08",
                Some("must not have leading 0s in IP or prefix length"),
            ),
            (
                "::ffff:10.0.0.0/104",
                Some("must not have an IPv4-mapped IPv6 address"),
            ),
            (
                "10.0.0.1/8",
                Some("must not have bits set beyond the prefix length"),
            ),
        ] {
            assert_eq!(cidr_fault(text), expected, "{text}");
        }
        let ips = json!(["10.0.0.1", "::1", "x", "10.0.0.01", "::ffff:1.2.3.4"]);
        let mut e = FieldErrors::default();
        for ip in Cursor::root(&ips).items() {
            self::ip(&mut e, &ip);
        }
        let details: Vec<&str> = e.0.iter().map(|error| error.detail.as_str()).collect();
        assert_eq!(
            details,
            [
                "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
                "must not have leading 0s",
                "must not be an IPv4-mapped IPv6 address"
            ]
        );
    }

    #[test]
    fn label_selectors() {
        let selector = json!({"matchExpressions": [
            {"key": "a", "operator": "In"}, {"key": "a", "operator": "Exists", "values": ["x"]},
            {"key": "a", "operator": "Is"}]});
        let mut e = FieldErrors::default();
        label_selector(&mut e, &Cursor::root(&selector));
        let texts: Vec<String> = e.0.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "matchExpressions[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'",
                "matchExpressions[1].values: Forbidden: may not be specified when `operator` is 'Exists' or \
                 'DoesNotExist'",
                "matchExpressions[2].operator: Invalid value: \"Is\": not a valid selector operator",
            ]
        );
    }
}
