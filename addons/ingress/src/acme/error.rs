//! Why an order failed.

use std::time::Duration;

use keelson_base::error::chain;

use crate::certificate::CertificateError;

/// Holds the orders that the CA has yet to sign. The policy `keelson-ingress-secrets` admits names of this form.
pub const PENDING_SECRET: &str = "keelson-ingress-acme-0000000000000000";

/// The messages are for events. None contains a key.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("cannot read or create the account's Secret: {}", chain(.0))]
    AccountSecret(Box<kube::Error>),
    #[error("the account's Secret has no P-256 key in PKCS #8 PEM")]
    AccountKey,
    #[error("Secret kube-system/{0} must exist, with key-id and with hmac-key in base64url")]
    ExternalAccount(String),
    #[error("the CA offers no profile {0:?}")]
    NoProfile(String),
    #[error("cannot set up TLS: {0}")]
    Tls(keelson_base::tls::TlsError),
    #[error("cannot use the account: {}", chain(.0))]
    Account(Box<instant_acme::Error>),
    #[error("cannot place the order: {}", chain(.0))]
    Placement(Box<instant_acme::Error>),
    #[error("the order failed: {}", chain(.0))]
    Order(Box<instant_acme::Error>),
    #[error("the CA offers no HTTP-01 challenge for {0}")]
    NoChallenge(String),
    #[error("the CA asks about a host that was not ordered")]
    OtherHost,
    #[error("the CA would reuse a validation of {0}, which may be another namespace's")]
    Reused(String),
    #[error("cannot publish the challenges: {}", chain(.0))]
    Publication(Box<kube::Error>),
    #[error("the CA could not validate {host}: {detail}")]
    Validation { host: String, detail: String },
    #[error("the CA declared the order invalid")]
    Invalid,
    #[error("the CA refused to sign: {0}")]
    Refused(String),
    #[error("the CA has not signed it yet")]
    Processing { wait: Duration, is_resumed: bool },
    #[error("cannot read Secret kube-system/{}: {}", PENDING_SECRET, chain(.0))]
    LedgerUnread(Box<kube::Error>),
    #[error("cannot write Secret kube-system/{}: {}", PENDING_SECRET, chain(.0))]
    Ledger(Box<kube::Error>),
    #[error("the order's URL is too long")]
    LongUrl,
    #[error("the order took too long")]
    Timeout,
    #[error("cannot make a key and a signing request")]
    SigningRequest,
    #[error("the issued Secret {0}")]
    Unusable(CertificateError),
    #[error("the issued certificate has other hosts or is already due for renewal")]
    Unsuitable,
    #[error("the Secret was taken over or is no longer wanted")]
    Withdrawn,
    #[error("cannot write the Secret: {}", chain(.0))]
    Store(Box<kube::Error>),
}

impl From<instant_acme::Error> for OrderError {
    fn from(error: instant_acme::Error) -> Self {
        Self::Order(Box::new(error))
    }
}

impl OrderError {
    /// Whether the cause has nothing to do with this certificate, so that another attempt may follow soon.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::AccountSecret(_) | Self::AccountKey | Self::Tls(_) | Self::Account(_) => true,
            Self::Publication(_) | Self::ExternalAccount(_) | Self::NoProfile(_) => true,
            Self::Ledger(_) | Self::LedgerUnread(_) => true,
            Self::Placement(error) | Self::Order(error) => match error.as_ref() {
                instant_acme::Error::Api(problem) => {
                    let is_bad_nonce = problem.r#type.as_ref().is_some_and(|t| t.ends_with(":badNonce"));
                    is_bad_nonce || problem.status.is_some_and(|status| status >= 500)
                }
                instant_acme::Error::Timeout(_) => false,
                _ => true,
            },
            _ => false,
        }
    }

    /// Whether the attempt ended before it could count towards the CA's rate limits.
    pub fn is_free(&self) -> bool {
        matches!(self, Self::Processing { is_resumed: true, .. })
            || (self.is_outage() && !matches!(self, Self::Order(_) | Self::Publication(_) | Self::Ledger(_)))
    }

    /// Whether an order that was ready to be signed can still yield its certificate.
    pub fn is_resumable(&self) -> bool {
        let is_rate_limit = matches!(self, Self::Order(error)
            if matches!(&**error, instant_acme::Error::Api(problem) if problem.status == Some(429)));
        is_rate_limit
            || self.is_outage()
            || matches!(self, Self::Processing { .. } | Self::Timeout | Self::Store(_))
    }

    /// Whether any other order would fail too. A limit on some hosts must not let one namespace delay the others.
    pub fn concerns_all(&self) -> bool {
        let Self::Placement(error) = self else {
            return matches!(self, Self::Account(_));
        };
        // ACME has one error type for all limits. Let's Encrypt ends its message with a link that names the limit.
        let is_account_limit = |detail: &String| detail.ends_with("#new-orders-per-account");
        self.is_outage()
            || matches!(&**error, instant_acme::Error::Api(problem) if problem.detail.iter().any(is_account_limit))
    }

    /// Whether `host` may be the cause.
    pub fn concerns(&self, host: &str) -> bool {
        match self {
            Self::Validation { host: failed, .. } | Self::NoChallenge(failed) => failed == host,
            _ => true,
        }
    }
}
