//! ClusterTrustBundle: CA certificates that pods can mount.

use std::collections::BTreeMap;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::content::CERTIFICATE;
use crate::kind::{Column, Kind, Name, resource};
use crate::{cells, check, metadata, strategy};

const BUNDLE_BYTES_MAX: usize = 1024 * 1024;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("SignerName", "The signer that the bundle belongs to, if any."),
];

const FIELDS: &[Name] = &[Name::Borrowed("spec.signerName")];

pub struct ClusterTrustBundle;

impl Kind for ClusterTrustBundle {
    resource!("certificates.k8s.io", "v1", "clustertrustbundles");

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        // The rule for the name depends on the signer.
        let mut e = strategy::metadata_errors(self, new, old, |_| Vec::new());
        let root = Cursor::root(new);
        let spec = root.child("spec");
        let (signer, bundle) = (spec.child("signerName"), spec.child("trustBundle"));
        for field in ["generateName", "name"] {
            let name = root.child("metadata").child(field);
            let text = match field {
                "name" => name.str().to_owned(),
                _ => metadata::mask_trailing_dash(name.str()),
            };
            if !text.is_empty() {
                for message in name_faults(&text, signer.str()) {
                    check::invalid_str(&mut e, &name, message);
                }
            }
        }
        if !signer.str().is_empty() {
            super::signer_name(&mut e, &signer);
        }
        if old.is_none_or(|old| old["spec"]["trustBundle"] != *bundle.value()) {
            anchors(&mut e, &bundle);
        }
        if old.is_some_and(|old| old["spec"]["signerName"].as_str().unwrap_or("") != signer.str()) {
            check::invalid_str(&mut e, &signer, check::IMMUTABLE);
        }
        e
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn selectable_field_names(&self) -> &[Name] {
        FIELDS
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        strategy::text_fields(self, obj)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, _now: Timestamp) -> Vec<Value> {
        let signer = obj["spec"]["signerName"].as_str().unwrap_or("");
        vec![cells::name(obj), cells::or_none(signer).into()]
    }
}

/// The bundles of the signer `example.com/x` are named `example.com:x:NAME`. Others have no colon in their name.
pub fn name_faults(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() {
        return match name.contains(':') {
            true => vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()],
            false => names::is_dns1123_subdomain(name),
        };
    }
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::is_dns1123_subdomain(rest),
        None => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}

fn anchors(e: &mut FieldErrors, bundle: &Cursor) {
    if bundle.str().len() > BUNDLE_BYTES_MAX {
        return e.too_long(bundle.path(), BUNDLE_BYTES_MAX);
    }
    let blocks = pem::parse_many(bundle.str()).unwrap_or_default();
    let mut faults = Vec::new();
    let mut positions: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        faults.extend(anchor_fault(block).map(|fault| format!("entry {index} {fault}")));
        positions
            .entry(block.contents())
            .or_default()
            .push(index.to_string());
    }
    if blocks.is_empty() {
        faults.push("at least one trust anchor must be provided".to_owned());
    } else if faults.is_empty() {
        let repeated = positions.values().filter(|indices| indices.len() > 1);
        faults.extend(
            repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))),
        );
    }
    for fault in faults {
        e.invalid(bundle.path(), "<value omitted>", fault);
    }
}

fn anchor_fault(block: &pem::Pem) -> Option<String> {
    if block.tag() != CERTIFICATE {
        return Some(format!("has bad block type: {}", block.tag()));
    }
    let fault = match x509_parser::parse_x509_certificate(block.contents()) {
        _ if block.headers().iter().next().is_some() => "has PEM block headers",
        Ok(([], certificate)) if certificate.is_ca() => return None,
        Ok(([], _)) => "does not have the CA bit set",
        _ => "does not parse as X.509",
    };
    Some(fault.to_owned())
}
