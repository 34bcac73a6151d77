//! Checks the `caBundle` of a CRD's conversion webhook.
//!
//! A new CRD may have a placeholder that an injector replaces later. It is not established until then.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machinery::{FieldErrors, Path, Value};

use super::lifecycle;

/// The texts are those of client-go.
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("unable to parse bytes as PEM block")]
    NoPem,
    #[error("failed to parse certificate: x509: malformed certificate")]
    Malformed,
    #[error("no valid certificate authority data seen")]
    NoCertificate,
}

fn bundle(definition: &Value) -> &str {
    definition["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"]
        .as_str()
        .unwrap_or("")
}

/// A bundle must be empty or hold at least one certificate.
pub(super) fn check(definition: &Value) -> Result<(), Problem> {
    let text = STANDARD.decode(bundle(definition)).map_err(|_| Problem::NoPem)?;
    let blocks = pem::parse_many(&text).unwrap_or_default();
    let certificates = || blocks.iter().filter(|block| block.tag() == "CERTIFICATE");
    if text.is_empty()
        || certificates().any(|block| x509_parser::parse_x509_certificate(block.contents()).is_ok())
    {
        return Ok(());
    }
    Err(match certificates().next() {
        Some(_) => Problem::Malformed,
        None if blocks.is_empty() => Problem::NoPem,
        None => Problem::NoCertificate,
    })
}

/// An update may not break the bundle of an established CRD.
pub(super) fn validate_update(e: &mut FieldErrors, new: &Value, old: &Value) {
    if let Err(problem) = check(new)
        && new["spec"]["conversion"]["strategy"] == "Webhook"
        && lifecycle::is_true(old, "Established")
        && check(old).is_ok()
    {
        let path = Path::new("spec.conversion.webhookClientConfig.caBundle");
        e.invalid(
            &path,
            bundle(new),
            format!("unable to load root certificates: {problem}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    #[test]
    fn placeholder_delays_establishment() {
        let now = Timestamp::UNIX_EPOCH;
        let conversion = json!({"strategy": "Webhook", "webhook": {"clientConfig": {"caBundle": "Cg=="}}});
        let created = json!({"spec": {"names": {"plural": "things"}, "conversion": conversion}});
        let mut stored = lifecycle::named(&created, &[], now).unwrap();
        assert_eq!(stored["status"]["conditions"][1]["reason"], "InvalidCABundle");
        assert_eq!(lifecycle::named(&stored, &[], now), None);
        assert_eq!(lifecycle::established(&stored, now), None);

        stored["spec"]["conversion"]["webhook"]["clientConfig"] = json!({});
        let established = lifecycle::established(&stored, now).unwrap();
        let mut errors = FieldErrors::default();
        validate_update(&mut errors, &created, &stored);
        assert!(errors.is_empty());
        validate_update(&mut errors, &created, &established);
        assert_eq!(errors.0.len(), 1);
    }
}
