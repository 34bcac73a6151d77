//! The reverse proxy.
//!
//! `server` hands each connection to a worker thread, which has its own runtime and its own `pool` of backend
//! connections, so a request never changes threads. `connection` speaks to the client and `request` handles one
//! request, as `pipeline` decides. Each request reads the current table, so configuration changes close no connection.

mod activity;
mod body;
mod budget;
mod buffering;
mod client_certificate;
mod connection;
mod datagrams;
mod escape;
mod frontend;
mod gzip;
mod headers;
mod linger;
mod login;
mod materials;
mod metrics;
mod mirror;
mod offload;
mod pipeline;
mod pool;
pub mod ports;
mod preface;
mod rate;
mod remote;
mod request;
mod reserve;
mod retry;
mod server;
pub mod sockets;
mod syntax;
mod upstream;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use http::{HeaderValue, StatusCode};
use keelson_base::Shutdown;
use keelson_base::listener::Policy;
use keelson_base::metrics::Registry;
use keelson_base::self_signed;
use keelson_client::Key;
use rustls::ClientConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::Semaphore;

use crate::certificate;
use crate::credentials::Credentials;
use crate::flags::Flags;
use crate::ingress::Table;
use crate::limits::COMPRESSIONS_MAX;
use crate::limits::namespace::BUFFERED_BYTES;
use crate::routing::options::secrets::{Purpose, Reference};
use crate::routing::{Miss, Route};
use crate::state::State;
use metrics::Metrics;
pub use server::Server;

/// The state that all workers read.
pub struct Shared {
    pub state: Arc<State>,
    /// The process is about to end, so each HTTP/1 response closes its connection.
    is_ending: AtomicBool,
    /// New connections wait for the next process.
    paused: Shutdown,
    mirrors: mirror::Mirrors,
    buffers: budget::Budgets<BUFFERED_BYTES>,
    udp_ports: AtomicUsize,

    self_signed: Arc<dyn ResolvesServerCert>,

    /// For backends whose certificates are not verified.
    any_server: Arc<ClientConfig>,
    remotes: Arc<remote::Remotes>,
    offload: offload::Offload,
    compressions: Arc<Semaphore>,
    metrics: Metrics,
    rate_limiter: rate::RateLimiter,
    policy: Policy,
    requests_max: i64,
    reserve: Arc<reserve::Reserve>,
}

impl Shared {
    pub fn new(flags: &Flags, registry: &Registry) -> anyhow::Result<Self> {
        let mut policy = Policy::new(flags.max_connections.get() as usize);
        // All clients may come from one load balancer, and a 401 is part of many sites' login.
        (policy.per_source_max, policy.close_after_401) = (policy.connections_max, false);
        policy.idle_timeout = flags.idle_timeout;
        Ok(Self {
            state: Arc::default(),
            is_ending: AtomicBool::new(false),
            paused: Shutdown::default(),
            mirrors: mirror::Mirrors::default(),
            buffers: budget::Budgets::default(),
            udp_ports: AtomicUsize::new(0),
            self_signed: self_signed::certificate(vec!["ingress.local".to_owned()])?,
            any_server: Arc::new(keelson_base::any_server_config(None)?),
            remotes: Arc::default(),
            offload: offload::Offload::default(),
            compressions: Arc::new(Semaphore::new(COMPRESSIONS_MAX)),
            metrics: Metrics::new(registry),
            rate_limiter: rate::RateLimiter::default(),
            policy,
            requests_max: flags.max_requests.get().into(),
            reserve: reserve::Reserve::new(flags.max_requests.get() as usize),
        })
    }

    pub fn register_certificate_metrics(self: Arc<Self>, registry: &Registry) {
        metrics::certificates::register(registry, move || self.state.certificates());
    }

    pub fn table(&self) -> Arc<Table> {
        self.state.table()
    }

    fn materials(&self) -> materials::Materials<'_> {
        materials::Materials(&self.state)
    }

    fn credentials(&self, reference: &Reference) -> Result<Arc<Credentials>, Error> {
        self.state.credentials(reference).ok_or(Error::NoCredentials)
    }

    fn limit_rate(&self, route: &Route, client: IpAddr) -> Result<Option<rate::Permit>, Error> {
        let limits = &route.options.rate;
        let admit = || {
            self.rate_limiter.admit(
                route.source.as_ref(),
                client,
                limits,
                tokio::time::Instant::now().into_std(),
            )
        };
        limits
            .apply_to(client)
            .then(|| admit().ok_or(Error::RateLimited))
            .transpose()
    }

    fn certificate_for(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let (table, load) = (self.table(), |key: &Key| {
            Some(
                self.state
                    .credentials(&Purpose::Certificate.of(key))?
                    .certificate()?
                    .0,
            )
        });
        let spare = table.site(host).into_iter().flat_map(|site| &site.spare_secrets);
        let covering = spare
            .filter_map(load)
            .find(|key| certificate::check(key, host, jiff::Timestamp::now()).is_ok());
        covering.or_else(|| table.secrets_for(host).find_map(load))
    }
}

impl ResolvesServerCert for Shared {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let found = self.certificate_for(hello.server_name().unwrap_or_default());
        found.or_else(|| self.self_signed.resolve(hello))
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Shared").finish_non_exhaustive()
    }
}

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
    fn status(&self) -> StatusCode {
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
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests;
