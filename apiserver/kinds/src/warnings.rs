//! Warnings that several kinds share: deprecated labels, annotations and volume sources, odd amounts and addresses.

use std::fmt::Display;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_machinery::{Cursor, Quantity, names};

const VOLUMES: &[(&str, &str)] = &[
    (
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    (
        "gitRepo",
        "deprecated in v1.11, and disabled by default in v1.33+",
    ),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

const NODE_LABELS: &[(&str, &str)] = &[
    (
        "beta.kubernetes.io/arch",
        "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
    ),
    (
        "beta.kubernetes.io/os",
        "deprecated since v1.14; use \"kubernetes.io/os\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    (
        "node-role.kubernetes.io/master",
        "use \"node-role.kubernetes.io/control-plane\" instead",
    ),
];

/// Adds a warning about a field.
pub fn add(out: &mut Vec<String>, field: &Cursor, text: impl Display) {
    out.push(format!("{}: {text}", field.path()));
}

/// Warns of each `deprecated` annotation that an object or template has.
pub fn annotations(out: &mut Vec<String>, object: &Cursor, deprecated: &[(&str, &str)]) {
    let annotations = object.child("metadata").child("annotations");
    for (key, text) in deprecated {
        if annotations.value().get(key).is_some() {
            out.push(format!("{}: {text}", annotations.path().key(key)));
        }
    }
}

/// What to use instead of a deprecated node label.
pub fn node_label_advice(key: &str) -> Option<&'static str> {
    NODE_LABELS
        .iter()
        .find(|(label, _)| *label == key)
        .map(|(_, text)| *text)
}

pub fn node_selector(out: &mut Vec<String>, labels: &Cursor) {
    for (key, entry) in labels.entries() {
        if let Some(text) = node_label_advice(key) {
            add(out, &entry, text);
        }
    }
}

pub fn node_label_key(out: &mut Vec<String>, key: &Cursor) {
    if let Some(text) = node_label_advice(key.str()) {
        add(out, key, format!("{} is {text}", key.str()));
    }
}

pub fn node_selector_term(out: &mut Vec<String>, term: &Cursor) {
    for expression in term.child("matchExpressions").items() {
        node_label_key(out, &expression.child("key"));
    }
}

pub fn volume_source(out: &mut Vec<String>, volume: &Cursor) {
    for (source, text) in VOLUMES {
        if volume.value().get(source).is_some() {
            add(
                out,
                &volume.child(&source.replace("storageos", "storageOS")),
                text,
            );
        }
    }
}

pub fn claim_spec(out: &mut Vec<String>, spec: &Cursor) {
    for list in ["requests", "limits"] {
        fractional_bytes(out, &spec.child("resources").child(list), &["storage"]);
    }
}

pub fn fractional_bytes(out: &mut Vec<String>, amounts: &Cursor, resources: &[&str]) {
    for (_, amount) in amounts.entries().filter(|(name, _)| resources.contains(name)) {
        if Quantity::from_json(amount.value())
            .is_some_and(|parsed| parsed.as_i64().is_none() && parsed.value() < i64::MAX)
        {
            add(
                out,
                &amount,
                format!(
                    "fractional byte value {} is invalid, must be an integer",
                    amount.value()
                ),
            );
        }
    }
}

/// Warns of an address that is readable but not in its standard form.
pub fn ip(out: &mut Vec<String>, field: &Cursor) {
    let text = field.str();
    let Some(standard) = names::parse_ip_sloppy(text).map(|ip| ip.to_canonical()) else {
        return;
    };
    let warning = match standard {
        _ if standard.to_string() == text => return,
        IpAddr::V4(_) => format!("non-standard IP address {text:?} is invalid: use \"{standard}\""),
        IpAddr::V6(_) => {
            format!("IPv6 address {text:?} should be in RFC 5952 canonical format (\"{standard}\")")
        }
    };
    add(out, field, warning);
}

/// As [`ip`], for a CIDR.
pub fn cidr(out: &mut Vec<String>, field: &Cursor) {
    let text = field.str();
    let warning = match crate::check::loose_cidr(text) {
        Some(net) if net.trunc() != net => format!(
            "CIDR value {text:?} is ambiguous in this context (should be \"{}\" or \"{}\"?)",
            net.trunc(),
            IpNet::from(net.addr())
        ),
        Some(IpNet::V4(net)) if net.to_string() != text => {
            format!("non-standard CIDR value {text:?} is invalid: use \"{net}\"")
        }
        Some(IpNet::V6(net)) if net.to_string() != text => {
            format!("IPv6 CIDR value {text:?} should be in RFC 5952 canonical format (\"{net}\")")
        }
        _ => return,
    };
    add(out, field, warning);
}
