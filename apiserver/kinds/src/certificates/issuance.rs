//! The status of a PodCertificateRequest: one final condition and, if that is `Issued`, a certificate that fits the request.
//!
//! The checks that need the user or the clock are in `keelson_admission::pod_certificates`.

use keelson_machinery::{Cursor, FieldErrors, Value, time};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::content::CERTIFICATE;
use super::{pod_request, stub};
use crate::{cells, check, equal};

const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const CHAIN_BYTES_MAX: usize = 100 * 1024;
/// How far from both ends of the validity the renewal must begin.
const REFRESH_MARGIN_S: i64 = 600;

/// The final condition, if the request has one.
pub(super) fn outcome(request: &Value) -> Option<&'static str> {
    OUTCOMES
        .into_iter()
        .find(|name| cells::has_condition(request, name))
}

pub(super) fn validate(new: &Value, old: &Value, e: &mut FieldErrors) {
    let condition_errors = |request: &Value| {
        let mut own = FieldErrors::default();
        conditions(
            &mut own,
            &Cursor::root(request).child("status").child("conditions"),
        );
        own
    };
    let mut own = condition_errors(new);
    // Errors that the stored request has too may be excused, so they must not end the validation.
    if own.is_empty() || !condition_errors(old).is_empty() {
        let mut rest = FieldErrors::default();
        transition(new, old, &mut rest);
        own.extend(rest);
    }
    e.extend(own);
}

fn transition(new: &Value, old: &Value, e: &mut FieldErrors) {
    let status = Cursor::root(new).child("status");
    if equal::same(status.value(), &old["status"]) {
        return;
    }
    let fault = match (outcome(old), outcome(new)) {
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
        (None, Some("Issued")) => return issued(e, &status, &old["spec"]),
        _ if status
            .entries()
            .all(|(name, field)| name == "conditions" || field.is_zero()) =>
        {
            return;
        }
        _ => "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
    };
    check::invalid_unshown(e, &status, fault);
}

fn conditions(e: &mut FieldErrors, list: &Cursor) {
    let mut is_decided = false;
    for (index, condition) in list.items().enumerate() {
        // Upstream's path has a dot before the index.
        let condition = Cursor::at(condition.value(), list.path().child(&format!("[{index}]")));
        let name = condition.child("type");
        check::supported(e, &name, &OUTCOMES);
        if OUTCOMES.contains(&name.str()) {
            if std::mem::replace(&mut is_decided, true) {
                let detail =
                    r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
                check::invalid_str(e, &name, detail);
            }
            check::supported(e, &condition.child("status"), &["True"]);
        }
    }
    check::conditions(e, list);
}

fn issued(e: &mut FieldErrors, status: &Cursor, spec: &Value) {
    let chain = status.child("certificateChain");
    if chain.str().len() > CHAIN_BYTES_MAX {
        return e.too_long(chain.path(), CHAIN_BYTES_MAX);
    }
    let blocks = pem::parse_many(chain.str()).unwrap_or_default();
    let parses =
        |block: &pem::Pem| matches!(x509_parser::parse_x509_certificate(block.contents()), Ok(([], _)));
    let leaf = blocks
        .first()
        .map(|block| x509_parser::parse_x509_certificate(block.contents()));
    let fault = match leaf {
        None => "issued certificate chain must contain at least one certificate",
        // The value is left out, since such a block may be a private key.
        _ if blocks.iter().any(|block| block.tag() != CERTIFICATE) => {
            let detail = "issued certificate chain must consist entirely of CERTIFICATE PEM blocks";
            return check::invalid_unshown(e, &chain, detail);
        }
        Some(Ok(([], leaf))) => {
            let key = stub::public_key(spec["stubPKCS10Request"].as_str().unwrap_or(""));
            alternative_names(e, &chain, &leaf);
            if key.as_deref() != Some(&*leaf.public_key().subject_public_key.data) {
                "leaf certificate was not issued to the requested public key"
            } else if !blocks[1..].iter().all(parses) {
                "intermediate certificate does not parse as valid X.509"
            } else {
                return validity(e, status, spec, &leaf);
            }
        }
        Some(_) => "leaf certificate does not parse as valid X.509",
    };
    check::invalid_str(e, &chain, fault);
}

fn alternative_names(e: &mut FieldErrors, chain: &Cursor, leaf: &X509Certificate) {
    let Ok(Some(extension)) = leaf.subject_alternative_name() else {
        return;
    };
    let is_address = |text: &str| {
        let parts = text.rsplit_once('@');
        parts.is_some_and(|(user, domain)| !user.is_empty() && !domain.is_empty())
    };
    for name in &extension.value.general_names {
        let (text, fault) = match *name {
            GeneralName::DNSName("") => ("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(text) if text.contains("..") => {
                (text, "leaf certificate's DNSName should not contain '..'")
            }
            GeneralName::DNSName(text) if text.starts_with('.') || text.ends_with('.') => (
                text,
                "leaf certificate's DNSName should not start or end with '.'",
            ),
            GeneralName::RFC822Name(text) if !is_address(text) => {
                (text, "leaf certificate should not contain invalid EmailAddress")
            }
            _ => continue,
        };
        e.invalid(chain.path(), text, fault);
    }
}

/// The three times must be the leaf's, and its lifetime the requested one or shorter.
fn validity(e: &mut FieldErrors, status: &Cursor, spec: &Value, leaf: &X509Certificate) {
    const CONSISTENT: &str = "must be present and consistent with the issued certificate";
    let [start, end, refresh] = ["notBefore", "notAfter", "beginRefreshAt"].map(|name| status.child(name));
    for (field, detail) in [
        (&start, CONSISTENT),
        (&end, CONSISTENT),
        (
            &refresh,
            "must be present and in the range [notbefore+10min, notafter-10min]",
        ),
    ] {
        if field.is_zero() {
            e.required(field.path(), detail);
        }
    }
    if !e.is_empty() {
        return;
    }
    let seconds = |field: &Cursor| time::parse(field.str()).map_or(0, |at| at.as_second());
    let (start_s, end_s) = (
        leaf.validity().not_before.timestamp(),
        leaf.validity().not_after.timestamp(),
    );
    let shortest_s = *pod_request::lifetimes_s(spec["signerName"].as_str().unwrap_or("")).start();
    let longest_s = spec["maxExpirationSeconds"].as_i64().unwrap_or(0);
    let mut refuse_lifetime = |detail: String| {
        let nanoseconds = (end_s - start_s).saturating_mul(1_000_000_000);
        e.invalid(status.child("certificateChain").path(), nanoseconds, detail);
    };
    let (field, detail) = if seconds(&start) != start_s {
        (
            start,
            "must be set to the NotBefore time encoded in the leaf certificate",
        )
    } else if seconds(&end) != end_s {
        (
            end,
            "must be set to the NotAfter time encoded in the leaf certificate",
        )
    } else if end_s - start_s < shortest_s {
        return refuse_lifetime("leaf certificate lifetime must be >= 1 hour".to_owned());
    } else if end_s - start_s > longest_s {
        return refuse_lifetime(format!(
            "leaf certificate lifetime must be <= spec.maxExpirationSeconds ({longest_s})"
        ));
    } else if seconds(&refresh) < start_s + REFRESH_MARGIN_S {
        (refresh, "must be at least 10 minutes after status.notBefore")
    } else if seconds(&refresh) > end_s - REFRESH_MARGIN_S {
        (refresh, "must be at least 10 minutes before status.notAfter")
    } else {
        return;
    };
    check::invalid_str(e, &field, detail);
}
