//! Chooses the backend, the endpoint and the TLS settings for a request.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use jiff::Timestamp;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use sha2::{Digest, Sha256};

use super::pipeline::Verdict;
use super::{Error, Shared};
use crate::credentials::Credentials;
use crate::limits::CONNECT_TIMEOUT;
use crate::routing::backend::{Backend, Endpoints, Protocol};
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
    _seal: Seal,
}

/// Keeps other modules from making an `Upstream`.
struct Seal;

pub struct Tls {
    pub config: Arc<ClientConfig>,
    pub name: ServerName<'static>,
    pub sends_name: bool,
    /// Connections are shared only between equal ids, so that none is used without the checks that a request needs.
    pub id: u128,
}

impl Tls {
    /// `config_id` must be different for each `config`.
    pub fn new(
        config: Arc<ClientConfig>,
        config_id: (u128, bool),
        name: ServerName<'static>,
        sends_name: bool,
    ) -> Box<Self> {
        let digest = Sha256::new()
            .chain_update(config_id.0.to_le_bytes())
            .chain_update([config_id.1.into(), sends_name.into()])
            .chain_update(name.to_str().as_bytes());
        let id = digest
            .finalize()
            .iter()
            .fold(0, |id: u128, byte| id << 8 | u128::from(*byte));
        Box::new(Self {
            config,
            name,
            sends_name,
            id,
        })
    }
}

impl Upstream {
    pub(super) fn of_rule(shared: &Shared, verdict: &Verdict, backend: &Backend) -> Result<Self, Error> {
        Self::next(shared, backend, &verdict.route().options)
    }

    /// An authenticator that is named directly.
    pub(super) fn of_authenticator(endpoints: Arc<Endpoints>, turn: usize, https: bool) -> Self {
        Self {
            endpoints,
            turn,
            protocol: Protocol {
                http2: false,
                tls: https,
            },
            connect_timeout: CONNECT_TIMEOUT,
            tls: None,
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

    /// Applies the canary and the affinity. Also returns the cookie that a client without a valid one gets.
    pub(super) fn choose(
        shared: &Shared,
        verdict: &Verdict,
        facts: &Facts,
    ) -> Result<(Self, Option<HeaderValue>), Error> {
        let route = verdict.route();
        let (options, affinity) = (&route.options, &route.options.affinity);
        let canary = route.canary.as_ref();
        if let Some(id) = affinity.requested(facts) {
            for backend in route.backend.iter().chain(canary.map(|canary| &canary.backend)) {
                let Ok(mut upstream) = Self::next(shared, backend, options) else {
                    continue;
                };
                if let Some(turn) = upstream.endpoints.ids().iter().position(|other| *other == id) {
                    upstream.turn = turn;
                    return Ok((upstream, None));
                }
            }
        }
        let canary = canary
            .filter(|canary| canary.backend.endpoints().is_ok() && canary.rule.takes(facts, rand::random()));
        let backend = canary.map(|canary| &canary.backend).or(route.backend.as_ref());
        let mut upstream = Self::next(shared, backend.ok_or(Error::NoEndpoint)?, options)?;
        if let Some(key) = affinity.hash_key(facts) {
            upstream.turn = upstream.endpoints.position_for(&key);
        }
        let cookie = affinity.uses_cookie().then(|| {
            let ids = upstream.endpoints.ids();
            affinity.cookie(
                ids[upstream.turn % ids.len()],
                route.matcher.literal(),
                facts.https,
                Timestamp::now(),
            )
        });
        Ok((upstream, cookie.flatten()))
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
