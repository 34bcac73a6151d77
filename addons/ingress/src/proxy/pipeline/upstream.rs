//! Chooses the backend, the endpoint and the TLS settings for a request.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use jiff::Timestamp;

use super::protect::Verdict;
use crate::credentials::Credentials;
use crate::limits::CONNECT_TIMEOUT;
use crate::proxy::error::Error;
use crate::proxy::materials::Tls;
use crate::proxy::shared::Shared;
use crate::routing::Route;
use crate::routing::backend::{Backend, BackendError, Endpoints, Protocol};
use crate::routing::frontend::Frontend;
use crate::routing::options::Options;
use crate::routing::template::Facts;

/// Where the pool may send a request: to an authenticator, or with a `Verdict` to the backends of a rule.
pub struct Upstream {
    pub endpoints: Arc<Endpoints>,
    /// Selects the endpoint to try first.
    pub turn: usize,
    pub protocol: Protocol,
    pub connect_timeout: Duration,
    /// Without it, TLS accepts any certificate and sends no name.
    pub tls: Option<Box<Tls>>,
    /// Header names keep their spelling over HTTP/1.
    pub keeps_case: bool,
    /// Whether the pool may repeat a request that a backend may have received.
    pub may_repeat: bool,
    /// The endpoints are the addresses of one name, so a connection to any of them serves for the chosen one.
    pub is_named_host: bool,
    _seal: Seal,
}

/// Keeps other modules from making an `Upstream`.
struct Seal;

impl Upstream {
    pub(in crate::proxy) fn of_rule(
        shared: &Shared,
        verdict: &Verdict,
        backend: &Backend,
    ) -> Result<Self, Error> {
        Self::next(shared, backend, &verdict.route().options)
    }

    /// An authenticator that is named directly.
    pub(in crate::proxy) fn of_authenticator(endpoints: Arc<Endpoints>, turn: usize, https: bool) -> Self {
        Self {
            endpoints,
            turn,
            protocol: Protocol {
                http2: false,
                tls: https,
            },
            connect_timeout: CONNECT_TIMEOUT,
            tls: None,
            keeps_case: false,
            may_repeat: true,
            is_named_host: false,
            _seal: Seal,
        }
    }

    /// The next endpoint of `backend`, with the protocol and TLS settings of `options`.
    fn next(shared: &Shared, backend: &Backend, options: &Options) -> Result<Self, Error> {
        let endpoints = backend.endpoints().map_err(|_| Error::NoEndpoint)?;
        let mut protocol = options.protocol.unwrap_or(endpoints.protocol);
        protocol.tls |= options.backend_tls.verify;
        Ok(Self {
            _seal: Seal,
            turn: backend.next_turn(),
            keeps_case: options.like_nginx,
            may_repeat: true,
            is_named_host: false,
            endpoints,
            protocol,
            connect_timeout: options.connect_timeout,
            tls: if protocol.tls {
                tls(shared, backend, options)?
            } else {
                None
            },
        })
    }

    /// Like `of_rule`, with the backend's TLS policy and the error that the kind of the rule calls for.
    pub(in crate::proxy) fn of_target(
        shared: &Shared,
        frontend: Option<&Frontend>,
        verdict: &Verdict,
        backend: Option<&Arc<Backend>>,
    ) -> Result<Self, Error> {
        let is_grpc = verdict.route().is_grpc();
        // gRPC clients read 503 as `UNAVAILABLE`.
        let invalid = || match is_grpc || frontend.is_none() {
            true => Error::NoEndpoint,
            false => Error::InvalidBackend,
        };
        let backend = backend.ok_or_else(invalid)?;
        let mut upstream =
            Self::of_rule(shared, verdict, backend).map_err(|error| match backend.endpoints() {
                Ok(_) | Err(BackendError::NoEndpoints) => error,
                Err(_) => invalid(),
            })?;
        upstream.protocol.http2 |= is_grpc;
        upstream
            .with_policy(shared, frontend, backend)
            .ok_or_else(invalid)
    }

    /// `None` if the backend has a BackendTLSPolicy that cannot be enforced.
    pub(super) fn with_policy(
        mut self,
        shared: &Shared,
        frontend: Option<&Frontend>,
        backend: &Backend,
    ) -> Option<Self> {
        if let Some(frontend) = frontend
            && let Some(verification) = &*backend.verification.read()
        {
            let own = frontend.client_certificate.as_ref();
            self.tls = Some(
                shared
                    .materials()
                    .backend_tls(&shared.any_server, verification, own)?,
            );
            self.protocol.tls = true;
        }
        Some(self)
    }

    /// Chooses the endpoint by the rule's affinity. Returns the cookie that a client without a valid one gets.
    pub(super) fn apply_affinity(
        &mut self,
        route: &Route,
        facts: &Facts,
        pinned: Option<u64>,
    ) -> Option<HeaderValue> {
        let affinity = &route.options.affinity;
        if let Some(turn) = pinned.and_then(|id| self.endpoints.ids().iter().position(|other| *other == id)) {
            self.turn = turn;
            return None;
        }
        if let Some(key) = affinity.hash_key(facts) {
            self.turn = self.endpoints.position_for(&key);
        }
        let ids = affinity.uses_cookie().then(|| self.endpoints.ids())?;
        affinity.cookie(
            ids[self.turn % ids.len()],
            route.matcher.literal(),
            facts.https,
            Timestamp::now(),
        )
    }
}

fn tls(shared: &Shared, backend: &Backend, options: &Options) -> Result<Option<Box<Tls>>, Error> {
    let wanted = &options.backend_tls;
    let (config, version) = match &wanted.secret {
        None if !wanted.sends_name => return Ok(None),
        None => (shared.any_server.clone(), 0),
        Some(reference) => match &*shared.credentials(reference)? {
            Credentials::Backend {
                verifying: Some(config),
                version,
                ..
            } if wanted.verify => (config.clone(), *version),
            Credentials::Backend {
                trusting, version, ..
            } if !wanted.verify => (trusting.clone(), *version),
            _ => return Err(Error::NoCredentials),
        },
    };
    let service = || {
        format!("{}.{}.svc", backend.service.name, backend.service.namespace)
            .try_into()
            .ok()
    };
    let name = wanted.name.clone().or_else(service).ok_or(Error::NoEndpoint)?;
    Ok(Some(Tls::new(
        config,
        (version, wanted.verify),
        name,
        wanted.sends_name,
    )))
}
