//! Kinds of `certificates.k8s.io`. This file has CertificateSigningRequest.

mod content;
mod issuance;
pub mod pod_request;
mod stub;
pub mod trust_bundle;

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names, time};

use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::{cells, check, equal, metadata, set, strategy};

pub use pod_request::PodCertificateRequest;
pub use trust_bundle::ClusterTrustBundle;

const EXPIRATION_S_MIN: i64 = 600;
/// Who signed requests of the first versions, whatever they were for.
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
const SIGNER_BYTES_MAX: usize = 571;
const SIGNER_DOMAIN_BYTES_MAX: usize = 253;

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::AGE,
    cells::text(
        "SignerName",
        "signerName indicates the requested signer, and is a qualified name.",
    ),
    cells::text(
        "Requestor",
        "username contains the name of the user that created the CertificateSigningRequest.",
    ),
    cells::text(
        "RequestedDuration",
        "expirationSeconds is the requested duration of validity of the issued certificate.",
    ),
    cells::text(
        "Condition",
        "conditions applied to the request. Known conditions are \"Approved\", \"Denied\", and \"Failed\".",
    ),
];
const FIELDS: &[Name] = &[Name::Borrowed("spec.signerName")];

/// CertificateSigningRequest. Who asks (`spec.username`, `uid`, `groups`, `extra`) is the server's to fill.
pub struct CertificateSigningRequest;

impl Kind for CertificateSigningRequest {
    resource!("certificates.k8s.io", "v1", "certificatesigningrequests");

    fn prepare_create(&self, obj: &mut Value) {
        set::put(obj, "status", serde_json::Map::new());
    }

    /// The request never changes, nor does a plain update touch the status.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "spec");
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, metadata::path_segment_name);
        if old.is_none() {
            request(&mut e, &Cursor::root(new).child("spec"));
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        match name {
            "status" => Some(&Part::Status),
            "approval" => Some(&Part::Approval),
            _ => None,
        }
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

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let duration = spec["expirationSeconds"].as_i64().map(time::human_duration);
        vec![
            cells::name(obj),
            cells::age(obj, now),
            cells::or_none(spec["signerName"].as_str().unwrap_or("")).into(),
            spec["username"].as_str().unwrap_or("").into(),
            duration.unwrap_or_else(|| "<none>".to_owned()).into(),
            condition_text(&obj["status"]).into(),
        ]
    }
}

fn condition_text(status: &Value) -> String {
    let is = |kind: &str| {
        cells::list(&status["conditions"])
            .iter()
            .any(|c| c["type"] == kind)
    };
    let mut text = match (is("Denied"), is("Approved")) {
        (true, _) => "Denied".to_owned(),
        (false, true) => "Approved".to_owned(),
        (false, false) => "Pending".to_owned(),
    };
    if is("Failed") {
        text.push_str(",Failed");
    }
    if !set::is_zero(&status["certificate"]) {
        text.push_str(",Issued");
    }
    text
}

fn request(e: &mut FieldErrors, spec: &Cursor) {
    let request = spec.child("request");
    let pem = STANDARD.decode(request.str()).unwrap_or_default();
    if let Some(fault) = content::request_fault(&pem) {
        check::invalid(e, &request, fault);
    }
    let usages = spec.child("usages");
    if usages.is_empty() {
        e.required(usages.path(), "");
    }
    let mut seen = HashSet::new();
    for usage in usages.items() {
        check::supported(e, &usage, USAGES);
        if !seen.insert(usage.str()) {
            e.duplicate(usage.path(), usage.str());
        }
    }
    let signer = spec.child("signerName");
    match signer.str() {
        LEGACY_SIGNER => {
            let detail = "the legacy signerName is not allowed via this API version";
            check::invalid_str(e, &signer, detail);
        }
        _ => signer_name(e, &signer),
    }
    let expiration = spec.child("expirationSeconds");
    if expiration.i64().is_some_and(|seconds| seconds < EXPIRATION_S_MIN) {
        check::invalid_int(
            e,
            &expiration,
            "may not specify a duration less than 600 seconds (10 minutes)",
        );
    }
}

/// A domain with at least one dot, then a path of one part.
pub fn signer_name(e: &mut FieldErrors, c: &Cursor) {
    if c.str().is_empty() {
        e.required(c.path(), "");
        return;
    }
    let parts: Vec<&str> = c.str().split('/').collect();
    let [domain, path] = parts.as_slice() else {
        check::invalid_str(
            e,
            c,
            "must be a fully qualified domain and path of the form 'example.com/signer-name'",
        );
        return;
    };
    if domain.len() > SIGNER_DOMAIN_BYTES_MAX {
        e.too_long(c.path(), SIGNER_DOMAIN_BYTES_MAX);
    }
    for (text, rule) in [
        (*domain, names::is_dns1123_label as check::NameRule),
        (*path, names::is_dns1123_subdomain),
    ] {
        if let Some(label) = text.split('.').find(|label| !rule(label).is_empty()) {
            for message in rule(label) {
                e.invalid(c.path(), text, format!("validating label {label:?}: {message}"));
            }
        }
    }
    if !domain.contains('.') {
        e.invalid(
            c.path(),
            *domain,
            "should be a domain with at least two segments separated by dots",
        );
    }
    if c.str().len() > SIGNER_BYTES_MAX {
        e.too_long(c.path(), SIGNER_BYTES_MAX);
    }
}

/// Approvers decide, signers issue: each may write only its own conditions.
enum Part {
    Status,
    Approval,
}

const DECISIONS: &[&str] = &["Approved", "Denied"];

impl Subresource for Part {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "spec");
        match self {
            // A signer cannot modify a decision. Validation refuses one that it adds or removes.
            Part::Status => {
                for kind in DECISIONS {
                    let stored: Vec<&Value> = of_type(old, kind).collect();
                    if stored.len() == of_type(new, kind).count() {
                        let sent = set::items(set::object(new, "status"), "conditions");
                        for (sent, stored) in sent.filter(|c| c["type"] == *kind).zip(stored) {
                            sent.clone_from(stored);
                        }
                    }
                }
            }
            Part::Approval => {
                let status = set::object(new, "status");
                let certificate = old["status"].get("certificate").cloned();
                match certificate {
                    Some(certificate) => set::put(status, "certificate", certificate),
                    None => drop(set::remove(status, "certificate")),
                }
            }
        }
        set::remove_if_zero(set::object(new, "status"), "conditions");
    }

    /// A condition of the same status keeps the time it came.
    fn stamp(&self, new: &mut Value, old: &Value, now: Timestamp) {
        let now = time::format_rfc3339(now);
        let key = |condition: &Value| [condition["type"].clone(), condition["status"].clone()];
        let stored = cells::list(&old["status"]["conditions"]).iter().rev();
        let times: HashMap<_, _> = stored
            .filter_map(|c| Some((key(c), c["lastTransitionTime"].as_str()?)))
            .collect();
        for condition in set::items(set::object(new, "status"), "conditions") {
            set::zero(condition, "lastUpdateTime", now.clone());
            let since = times.get(&key(condition)).copied().unwrap_or(&now);
            set::zero(condition, "lastTransitionTime", since);
        }
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        let mut e = metadata::validate_update(new, old);
        metadata::added_finalizers(&mut e, new, Some(old));
        let status = Cursor::root(new).child("status");
        let list = status.child("conditions");
        conditions(&mut e, &list, old);
        for kind in ["Approved", "Denied", "Failed"] {
            let change = match of_type(new, kind).count().cmp(&of_type(old, kind).count()) {
                Ordering::Less => "remove",
                Ordering::Greater if matches!(self, Part::Status) && DECISIONS.contains(&kind) => "add",
                _ => continue,
            };
            e.forbidden(
                list.path(),
                format!("updates may not {change} a condition of type {kind:?}"),
            );
        }
        let (certificate, issued) = (status.child("certificate"), &old["status"]["certificate"]);
        if !equal::same(certificate.value(), issued) {
            issuance(&mut e, &certificate, issued);
        }
        e
    }
}

/// A certificate comes once, and stays.
fn issuance(e: &mut FieldErrors, c: &Cursor, before: &Value) {
    let fault = |text: &str| {
        let bytes = STANDARD.decode(text).unwrap_or_default();
        (!bytes.is_empty())
            .then(|| content::certificate_fault(&bytes))
            .flatten()
    };
    let before = before.as_str().unwrap_or("");
    if let Some(fault) = fault(c.str()).filter(|_| fault(before).is_none()) {
        e.invalid(c.path(), "<certificate data>", fault);
    }
    if !before.is_empty() {
        e.forbidden(c.path(), "updates may not modify existing certificate content");
    }
}

fn of_type<'a>(request: &'a Value, kind: &str) -> impl Iterator<Item = &'a Value> {
    let conditions = cells::list(&request["status"]["conditions"]).iter();
    conditions.filter(move |condition| condition["type"] == kind)
}

/// Decisions cannot be removed, so a stored request keeps a repeated or contradicted one however its conditions change.
fn conditions(e: &mut FieldErrors, list: &Cursor, old: &Value) {
    let mut stored: HashMap<&str, usize> = HashMap::new();
    for condition in cells::list(&old["status"]["conditions"]) {
        *stored
            .entry(condition["type"].as_str().unwrap_or(""))
            .or_default() += 1;
    }
    let mut seen: HashMap<&str, usize> = HashMap::new();
    for condition in list.items() {
        let (kind, status) = (condition.child("type"), condition.child("status"));
        check::required(e, &kind);
        match (
            DECISIONS.contains(&kind.str()) || kind.str() == "Failed",
            status.str(),
        ) {
            (_, "") => e.required(status.path(), ""),
            (true, "True") => {}
            (true, other) => e.not_supported(status.path(), other, &["True"]),
            (false, _) => check::supported(e, &status, &["False", "True", "Unknown"]),
        }
        let count = seen.entry(kind.str()).or_default();
        *count += 1;
        if *count > stored.get(kind.str()).copied().unwrap_or(1) {
            e.duplicate(kind.path(), kind.str());
        }
    }
    let has_both = |counts: &HashMap<&str, usize>| DECISIONS.iter().all(|kind| counts.contains_key(kind));
    if has_both(&seen) && !has_both(&stored) {
        let kinds = list.items().map(|condition| condition.child("type").str());
        let second = kinds.filter(|kind| DECISIONS.contains(kind)).last();
        let detail = "Approved and Denied conditions are mutually exclusive";
        e.invalid(list.path(), second.unwrap_or(""), detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{create, errors};
    use serde_json::json;

    const REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----\n\
    MIGLMD8CAQAwDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMhADI344Tn85qYRcWDMerD\n\
    TJP/zuF9LOpfOgY7eyACKGssoAAwBQYDK2VwA0EAPAbTKdzFqGcZfj75Zy7GhCQ4\n\
    O26LflzdAcSOMauqUt5/avOcwbjPwEcrxrYxuTOXf1s+QSQ/AzgDSbwajZWQDA==\n\
    -----END CERTIFICATE REQUEST-----\n";
    /// With a key of the curve P-256, as kubelets make them.
    const OF_A_CURVE: &str = "-----BEGIN CERTIFICATE REQUEST-----\n\
    MIHHMG4CAQAwDDEKMAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IA\n\
    BMdCXqim/6kHhQArmFtERmpa6KJ6pP2Kux9dCVk+pJ1OKiun57rQOMkPak55qr7c\n\
    y690TXy30yr3dzJMKYptVUKgADAKBggqhkjOPQQDAgNJADBGAiEAxpbVh4VldfBb\n\
    zvTsCGijhJrZa8tMgJIpdP8NJZ31Um8CIQC07fGPMHB6nDGh72xIhOPxugCloPFR\n\
    sxbS4jEoAXxUWQ==\n\
    -----END CERTIFICATE REQUEST-----\n";
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\n\
    MIHUMIGHAhRi5/tN3rHYm177TuOj3yLB52fjdTAFBgMrZXAwDDEKMAgGA1UEAwwB\n\
    YTAgFw0yNjEyMTcxMTM5MjJaGA8yMTI2MTEyMzExMzkyMlowDDEKMAgGA1UEAwwB\n\
    YTAqMAUGAytlcAMhADI344Tn85qYRcWDMerDTJP/zuF9LOpfOgY7eyACKGssMAUG\n\
    AytlcANBAPL2WmuZ1vOWXhZ3S9OU6liiqIteiLwm4HpEnPWt1483ZQNdI6KA9bwD\n\
    ZHPEkIDxzyu5/fkL5nMUaOthktjahQE=\n\
    -----END CERTIFICATE-----\n";

    #[test]
    fn requests() {
        let csr = |signer: &str| {
            json!({"metadata": {"name": "c"}, "spec": {"request": STANDARD.encode(REQUEST),
                "usages": ["client auth"], "signerName": signer}})
        };
        let kind = &CertificateSigningRequest;
        assert_eq!(
            create(kind, csr("kubernetes.io/kube-apiserver-client")),
            Vec::<String>::new()
        );
        assert_eq!(
            create(kind, csr("nobody")),
            [
                "spec.signerName: Invalid value: \"nobody\": must be a fully qualified domain and path of the form \
                 'example.com/signer-name'",
            ]
        );
    }

    #[test]
    fn requests_are_signed_with_their_key() {
        for request in [REQUEST, OF_A_CURVE] {
            assert_eq!(content::request_fault(request.as_bytes()), None);
        }
        let forged = REQUEST.replace("PAbTKdzF", "PAbTKdzG");
        let fault = content::request_fault(forged.as_bytes());
        assert_eq!(fault.as_deref(), Some("x509: Ed25519 verification failure"));
        let fault = content::request_fault(CERTIFICATE.as_bytes());
        assert_eq!(
            fault.as_deref(),
            Some("PEM block type must be CERTIFICATE REQUEST")
        );
    }

    #[test]
    fn a_certificate_comes_once() {
        let csr = |certificate: &str| {
            json!({"metadata": {"name": "c", "uid": "u", "resourceVersion": "1"},
                "status": {"certificate": STANDARD.encode(certificate)}})
        };
        let update = |new: &str, old: &str| errors(&Part::Status.validate(&csr(new), &csr(old)));
        assert_eq!(update(CERTIFICATE, ""), [""; 0]);
        assert_eq!(
            update(REQUEST, ""),
            [
                "status.certificate: Invalid value: \"<certificate data>\": only CERTIFICATE PEM blocks are \
                 allowed, found \"CERTIFICATE REQUEST\"",
            ]
        );
        assert_eq!(
            update("", CERTIFICATE),
            ["status.certificate: Forbidden: updates may not modify existing certificate content"]
        );
    }

    #[test]
    fn stored_contradictions_block_no_update() {
        let csr = |kinds: &[&str]| {
            let conditions: Value = kinds
                .iter()
                .map(|kind| json!({"type": kind, "status": "True"}))
                .collect();
            json!({"metadata": {"name": "c", "uid": "u", "resourceVersion": "1"},
                "status": {"conditions": conditions}})
        };
        let update = |new: &[&str], old: &[&str]| errors(&Part::Approval.validate(&csr(new), &csr(old)));
        let stored = ["Denied", "Denied", "Approved"];
        assert_eq!(
            update(&["Failed", "Approved", "Denied", "Denied"], &stored),
            [""; 0]
        );
        assert_eq!(
            update(&["Denied", "Denied", "Approved", "Approved"], &stored),
            ["status.conditions[3].type: Duplicate value: \"Approved\""]
        );
        assert_eq!(update(&["Denied", "Approved"], &["Denied"]).len(), 1);
    }

    #[test]
    fn signer_fails_a_request() {
        let old = json!({"metadata": {"name": "c"}, "status": {}});
        let mut new = json!({"metadata": {"name": "c"}, "status": {"certificate": "eA==",
            "conditions": [{"type": "Failed", "status": "True"}]}});
        Part::Status.prepare_update(&mut new, &old);
        assert_eq!(
            new["status"]["conditions"],
            json!([{"type": "Failed", "status": "True"}])
        );
        assert_eq!(condition_text(&new["status"]), "Pending,Failed,Issued");
        Part::Status.stamp(&mut new, &old, Timestamp::UNIX_EPOCH);
        assert_eq!(
            new["status"]["conditions"][0]["lastTransitionTime"],
            "1970-01-01T00:00:00Z"
        );
    }
}
