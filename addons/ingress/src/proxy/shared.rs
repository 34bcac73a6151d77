//! The state that all workers share.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use keelson_base::Shutdown;
use keelson_base::listener::Policy;
use keelson_base::metrics::Registry;
use keelson_base::self_signed;
use keelson_client::Key;
use rustls::ClientConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::Semaphore;

use super::error::Error;
use super::metrics::{self, Metrics};
use super::{budget, materials, offload, rate, remote, reserve};
use crate::certificate;
use crate::credentials::Credentials;
use crate::flags::Flags;
use crate::ingress::Table;
use crate::limits::COMPRESSIONS_MAX;
use crate::limits::namespace::{BUFFERED_BYTES, MIRROR_BYTES};
use crate::routing::Route;
use crate::routing::options::secrets::{Purpose, Reference};
use crate::state::State;

pub struct Shared {
    pub state: Arc<State>,
    /// The process is about to end, so each HTTP/1 response closes its connection.
    pub(super) is_ending: AtomicBool,
    /// New connections wait for the next process.
    pub(super) paused: Shutdown,
    /// The memory that each namespace's mirrored requests may take.
    pub(super) mirrors: budget::Budgets<MIRROR_BYTES>,
    pub(super) buffers: budget::Budgets<BUFFERED_BYTES>,
    pub(super) udp_ports: AtomicUsize,

    self_signed: Arc<dyn ResolvesServerCert>,

    /// For backends whose certificates are not verified.
    pub(super) any_server: Arc<ClientConfig>,
    pub(super) remotes: Arc<remote::Remotes>,
    pub(super) offload: offload::Offload,
    pub(super) compressions: Arc<Semaphore>,
    pub(super) metrics: Metrics,
    pub(super) rate_limiter: rate::RateLimiter,
    pub(super) policy: Policy,
    pub(super) requests_max: i64,
    pub(super) reserve: Arc<reserve::Reserve>,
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
            mirrors: budget::Budgets::default(),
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

    pub(super) fn materials(&self) -> materials::Materials<'_> {
        materials::Materials(&self.state)
    }

    pub(super) fn credentials(&self, reference: &Reference) -> Result<Arc<Credentials>, Error> {
        self.state.credentials(reference).ok_or(Error::NoCredentials)
    }

    pub(super) fn limit_rate(&self, route: &Route, client: IpAddr) -> Result<Option<rate::Permit>, Error> {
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

    pub(super) fn certificate_for(&self, host: &str) -> Option<Arc<CertifiedKey>> {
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
