//! The reasons for which the proxy answers a request itself, and their statuses.

use http::{HeaderValue, StatusCode};

use crate::routing::Miss;

/// Why a request was not proxied. Clients see the message, but not its source.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid host or path")]
    BadRequest,
    #[error("Host, Authorization or Transfer-Encoding occurs twice")]
    RepeatedHeader,
    #[error("the request body is malformed or incomplete")]
    BrokenBody,
    #[error("the only supported transfer coding is chunked")]
    RequestCoding,
    #[error("the backend used an unsupported transfer coding")]
    ResponseCoding,
    #[error("see the Location header")]
    Redirect(StatusCode, HeaderValue),
    /// With the value of `WWW-Authenticate`.
    #[error("authentication is required")]
    Unauthorized(Option<HeaderValue>),
    #[error("a valid client certificate is required")]
    ClientCertificate,
    #[error("this host needs a TLS connection for its own name")]
    Misdirected,
    #[error("a Secret of the Ingress is missing or unusable")]
    NoCredentials,
    #[error("the authenticator failed")]
    Authenticator(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("access denied")]
    Forbidden,
    #[error("no Ingress or route matches this request")]
    NoRoute,
    #[error("the path is too long for this host's rules")]
    PathTooLong,
    #[error("the request body is too large")]
    TooLarge,
    #[error("the Service has no available endpoint")]
    NoEndpoint,
    #[error("the route has an invalid backend or filter")]
    InvalidBackend,
    #[error("the routes for this request form a loop")]
    Loop,
    #[error("too many requests in progress")]
    Overloaded,
    #[error("too many requests from this client")]
    RateLimited,
    #[error("cannot connect to the backend")]
    Connect(#[from] std::io::Error),
    #[error("the request to the backend failed")]
    Http(#[from] hyper::Error),
    #[error("the backend switched protocols without being asked")]
    UnexpectedUpgrade,
    #[error("the request timed out")]
    Timeout,
}

impl From<Miss> for Error {
    fn from(miss: Miss) -> Self {
        match miss {
            Miss::NoRoute => Self::NoRoute,
            Miss::Ambiguous => Self::Forbidden,
            Miss::TooCostly => Self::PathTooLong,
        }
    }
}

impl Error {
    pub(super) fn authenticator(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Authenticator(cause.into())
    }

    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Redirect(status, _) => *status,
            Self::BadRequest | Self::RepeatedHeader | Self::BrokenBody | Self::ClientCertificate => {
                StatusCode::BAD_REQUEST
            }
            Self::RequestCoding => StatusCode::NOT_IMPLEMENTED,
            Self::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::Authenticator(_) | Self::InvalidBackend => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::PathTooLong => StatusCode::URI_TOO_LONG,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoEndpoint | Self::NoCredentials | Self::Overloaded | Self::RateLimited => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::Connect(_) | Self::Http(_) | Self::UnexpectedUpgrade | Self::ResponseCoding => {
                StatusCode::BAD_GATEWAY
            }
            Self::Loop => StatusCode::LOOP_DETECTED,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}
