//! Reads a signer's answer, and decides a credential's files and when to renew it. Pure.

use crate::resources::volumes::payload;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PodCertificateProjection;
use keelson_rules::kinds::PodCertificateRequestStatus;
use sha2::{Digest, Sha256};

const JITTER_MAX: SignedDuration = SignedDuration::from_mins(5);
/// Keeps a signer with a wrong clock from causing a flood of requests.
const RENEWAL_INTERVAL_MIN: SignedDuration = SignedDuration::from_mins(1);
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// The contents of a projection's files, by path.
pub(crate) type Files = Vec<(String, Vec<u8>)>;

/// The paths that a projection writes.
pub(super) fn paths(source: &PodCertificateProjection) -> [Option<&String>; 3] {
    [
        &source.credential_bundle_path,
        &source.key_path,
        &source.certificate_chain_path,
    ]
    .map(|path| path.as_ref().filter(|path| !path.is_empty()))
}

pub(super) fn render_files(source: &PodCertificateProjection, key: &[u8], chain: &[u8]) -> Files {
    let contents = [[key, chain].concat(), key.to_vec(), chain.to_vec()];
    let files = paths(source).into_iter().zip(contents);
    files
        .filter_map(|(path, data)| Some((path?.clone(), data)))
        .collect()
}

/// When a credential needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Times {
    pub renew_at: Timestamp,
    pub not_after: Timestamp,
}

impl Times {
    pub(super) fn overdue_at(self) -> Timestamp {
        self.renew_at.checked_add(OVERDUE_AFTER).unwrap_or(Timestamp::MAX)
    }
}

/// A signer's final word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Issued { chain: Vec<u8>, times: Times },
    Refused(Refusal),
}

/// A `Denied` or `Failed` condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("PodCertificateRequest was permanently {}: reason={reason:?} message={message:?}", self.state())]
pub(crate) struct Refusal {
    is_denied: bool,
    reason: String,
    message: String,
}

impl Refusal {
    pub(super) fn state(&self) -> &'static str {
        if self.is_denied { "denied" } else { "failed" }
    }

    /// The reason and message of the pod's event.
    pub(super) fn event(&self, request: &str) -> (&'static str, String) {
        let (type_, verb) = if self.is_denied {
            ("Denied", "was denied")
        } else {
            ("Failed", "failed")
        };
        let Self { reason, message, .. } = self;
        (
            type_,
            format!("PodCertificateRequest {request} {verb}, reason={reason:?}, message={message:?}"),
        )
    }
}

/// `None` while the request is pending.
pub(super) fn answer(status: &PodCertificateRequestStatus, now: Timestamp) -> Option<Answer> {
    let mut conditions = status.conditions.iter().flatten();
    let last_word = conditions.find(|one| matches!(one.type_.as_str(), "Issued" | "Denied" | "Failed"))?;
    if last_word.type_ != "Issued" {
        return Some(Answer::Refused(Refusal {
            is_denied: last_word.type_ == "Denied",
            reason: last_word.reason.clone(),
            message: last_word.message.clone(),
        }));
    }
    Some(issued(status, now).unwrap_or_else(|| {
        Answer::Refused(Refusal {
            is_denied: false,
            reason: "InvalidStatus".into(),
            message: "the request is issued, but lacks a readable certificate chain or its times".into(),
        })
    }))
}

fn issued(status: &PodCertificateRequestStatus, now: Timestamp) -> Option<Answer> {
    let certificates = payload::decode_certificates(status.certificate_chain.as_ref()?)?;
    let wait = status
        .begin_refresh_at
        .as_ref()?
        .0
        .duration_since(now)
        .max(RENEWAL_INTERVAL_MIN);
    // The leaf's hash spreads the renewals of certificates that were issued together.
    let share = i32::from(Sha256::digest(certificates.first()?)[0]);
    let jitter = (wait / 10).min(JITTER_MAX) * share / 256;
    Some(Answer::Issued {
        chain: payload::encode_certificates(&certificates),
        times: Times {
            renew_at: now.checked_add(wait + jitter).ok()?,
            not_after: status.not_after.as_ref()?.0,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    const LEAF: &str = "-----BEGIN CERTIFICATE-----\nAQ==\n-----END CERTIFICATE-----\n";

    fn read(type_: &str, mut status: Value) -> Option<Answer> {
        let condition = json!({"type": type_, "status": "True", "reason": "R", "message": "m",
            "lastTransitionTime": "1970-01-01T00:00:00Z"});
        status["conditions"] = json!([condition]);
        answer(&from_value(status).unwrap(), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn renews_soon_after_begin_refresh_at_but_never_at_once() {
        for (refresh, seconds) in [
            ("1970-01-01T12:00:00Z", 43_200..43_500),
            ("1969-01-01T00:00:00Z", 60..66),
        ] {
            let status = json!({"certificateChain": format!("comment\n{LEAF}"), "beginRefreshAt": refresh,
                "notAfter": "1970-01-02T00:00:00Z"});
            let Some(Answer::Issued { chain, times }) = read("Issued", status) else {
                panic!("not issued");
            };
            assert_eq!(chain, LEAF.as_bytes());
            assert!(seconds.contains(&times.renew_at.as_second()), "{times:?}");
        }
    }

    #[test]
    fn tells_pending_denied_and_failed_requests_apart() {
        let state = |type_| match read(type_, json!({}))? {
            Answer::Refused(refusal) => Some(refusal.state()),
            Answer::Issued { .. } => Some("issued"),
        };
        assert_eq!(
            ["Other", "Denied", "Failed", "Issued"].map(state),
            [None, Some("denied"), Some("failed"), Some("failed")]
        );
    }

    #[test]
    fn bundle_has_the_key_before_the_chain() {
        let source = from_value(json!({"credentialBundlePath": "both", "keyPath": "key"})).unwrap();
        assert_eq!(
            render_files(&source, b"K", b"C"),
            [("both".into(), b"KC".to_vec()), ("key".into(), b"K".to_vec())]
        );
    }
}
