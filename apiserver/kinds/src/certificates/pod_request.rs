//! PodCertificateRequest: a kubelet asks a signer for a pod's certificate.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::{issuance, stub};
use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, set};

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;
const UID_BYTES_MAX: usize = 128;
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("PodName", "The pod that will mount the certificate."),
    cells::text("ServiceAccountName", "The service account of the pod."),
    cells::text("NodeName", "The node that the pod runs on."),
    cells::text("SignerName", "The requested signer."),
    cells::text("State", "Pending, Issued, Denied or Failed."),
    cells::text(
        "UnverifiedUserAnnotations",
        "What the pod's author passes to the signer.",
    ),
];

const FIELDS: &[Name] = &[
    Name::Borrowed("spec.signerName"),
    Name::Borrowed("spec.podName"),
    Name::Borrowed("spec.nodeName"),
];

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::USER_METADATA,
    validate: issuance::validate,
};

pub struct PodCertificateRequest;

impl Kind for PodCertificateRequest {
    resource!("certificates.k8s.io", "v1", "podcertificaterequests");

    fn set_defaults(&self, obj: &mut Value) {
        set::absent(set::object(obj, "spec"), "maxExpirationSeconds", DAY_S);
    }

    fn prepare_create(&self, obj: &mut Value) {
        set::remove(obj, "status");
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        match old {
            None => request(&mut e, &spec),
            Some(old) => check::immutable_as(
                &mut e,
                "certificates.v1.PodCertificateRequestSpec",
                &spec,
                &Cursor::root(old).child("spec"),
            ),
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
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
        let spec = &obj["spec"];
        let mut row = vec![cells::name(obj)];
        row.extend(
            ["podName", "serviceAccountName", "nodeName", "signerName"]
                .map(|field| cells::string(&spec[field])),
        );
        row.push(issuance::outcome(obj).unwrap_or("Pending").into());
        row.push(cells::labels(&spec["unverifiedUserAnnotations"]).into());
        row
    }
}

fn request(e: &mut FieldErrors, spec: &Cursor) {
    let signer = spec.child("signerName");
    super::signer_name(e, &signer);
    user_annotations(e, &spec.child("unverifiedUserAnnotations"));
    for subject in ["pod", "serviceAccount", "node"] {
        check::named(
            e,
            &spec.child(&format!("{subject}Name")),
            names::is_dns1123_subdomain,
        );
        let uid = spec.child(&format!("{subject}UID"));
        if uid.str().is_empty() {
            check::invalid_str(e, &uid, "must not be empty");
        } else if uid.str().len() > UID_BYTES_MAX {
            e.too_long(uid.path(), UID_BYTES_MAX);
        }
    }
    let (expiration, range) = (spec.child("maxExpirationSeconds"), lifetimes_s(signer.str()));
    if !range.contains(&expiration.i64().unwrap_or(0)) {
        let detail = format!("must be in the range [{}, {}]", range.start(), range.end());
        check::invalid_int(e, &expiration, detail);
    }
    stub::validate(e, &spec.child("stubPKCS10Request"));
}

/// The lifetimes that may be asked of a signer.
pub fn lifetimes_s(signer: &str) -> RangeInclusive<i64> {
    let domain = signer.split('/').next().unwrap_or("");
    match domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") {
        true => HOUR_S..=DAY_S,
        false => HOUR_S..=91 * DAY_S,
    }
}

/// Annotations for the signer. Each key needs a domain.
pub fn user_annotations(e: &mut FieldErrors, annotations: &Cursor) {
    let mut bytes = 0;
    for (key, value) in annotations.entries() {
        bytes += key.len() + value.str().len();
        let key = key.to_lowercase();
        if key.is_empty() {
            e.required(annotations.path(), "");
            continue;
        }
        let mut faults = names::is_qualified_name(&key);
        if faults.is_empty() && !key.contains('/') {
            faults.push("must be a domain-prefixed key (such as \"acme.io/foo\")".to_owned());
        }
        for fault in faults {
            e.invalid(annotations.path(), key.as_str(), fault);
        }
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        e.too_long(annotations.path(), ANNOTATIONS_BYTES_MAX);
    }
}
