//! Serves a connection to a Gateway: chooses its listener, and carries out the rule that each request matches.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use http::StatusCode;
use keelson_base::tls::{self, Offer};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::activity::Requester;
use super::client_certificate::{ClientCertificate, ClientVerifier};
use super::connection::{Connection, Failure, Opened, relay};
use super::decision::{Additions, Admission, Changes, Destination};
use super::preface::Buffered;
use super::upstream::Upstream;
use super::{Error, Shared};
use crate::routing::Route;
use crate::routing::action::ServicePort;
use crate::routing::backend::BackendError;
use crate::routing::cross_origin::is_preflight;
use crate::routing::frontend::{ClientValidation, Frontend, Listener, ListenerProtocol, Transport};
use crate::routing::settings::Settings;
use crate::routing::template::Facts;

/// The port of a Gateway that a connection came to.
pub struct Entry {
    pub frontend: watch::Receiver<Arc<Frontend>>,
    /// Empty without TLS, or if the client sent none.
    pub server_name: String,
}

/// The rule for a connection that carries no HTTP of ours.
pub struct Stream {
    frontend: Arc<Frontend>,
    route: Arc<Route>,
}

/// Completes the TLS handshake, if the listener terminates TLS. `base` has the ingress's own TLS settings.
pub async fn open(
    connection: &mut Connection,
    mut entry: Entry,
    mut stream: Buffered,
    base: Option<&TlsAcceptor>,
) -> io::Result<Opened> {
    if base.is_some() {
        entry.server_name = stream.server_name().await?.unwrap_or_default();
    }
    let frontend = entry.frontend.borrow().clone();
    let name = &connection.entry.insert(entry).server_name;
    if frontend.transport == Transport::Http {
        return Ok(Opened::Plain(stream));
    }
    let missing = |what| io::Error::new(ErrorKind::NotFound, format!("no {what} for the connection"));
    let listener = frontend.listener(name).ok_or_else(|| missing("listener"))?;
    let rule = || {
        let route = frontend.route(listener, name, None, &connection.shared.table().settings);
        route
            .map(|route| Stream {
                frontend: frontend.clone(),
                route,
            })
            .map_err(|_| missing("route"))
    };
    let acceptor = || {
        let config = base.and_then(|base| server_config(&connection.shared, listener, base.config()));
        config
            .map(|config| TlsAcceptor::from(Arc::new(config)))
            .ok_or_else(|| missing("certificate"))
    };
    match listener.protocol {
        ListenerProtocol::Https => {
            let stream = acceptor()?.accept(stream).await?;
            connection.certificate = stream
                .get_ref()
                .1
                .peer_certificates()
                .and_then(ClientCertificate::new);
            Ok(Opened::Tls(Box::new(stream)))
        }
        ListenerProtocol::TlsTerminate => Ok(Opened::TerminatedStream(
            rule()?,
            Box::new(acceptor()?.accept(stream).await?),
        )),
        _ => Ok(Opened::Stream(rule()?, stream)),
    }
}

fn server_config(shared: &Shared, listener: &Listener, base: &ServerConfig) -> Option<ServerConfig> {
    let certificates = shared.materials.server_certificates(&listener.certificates)?;
    let mut config = match &listener.client_validation {
        None => base.clone(),
        Some(validation) => {
            let verifier = Arc::new(client_verifier(shared, validation)?);
            Arc::unwrap_or_clone(
                tls::server_config(certificates.clone(), verifier, &[], &Offer::default()).ok()?,
            )
        }
    };
    config.cert_resolver = certificates;
    config.alpn_protocols = match listener.protocol {
        ListenerProtocol::Https => base.alpn_protocols.clone(),
        _ => Vec::new(),
    };
    Some(config)
}

/// `None` if no CA is usable.
fn client_verifier(shared: &Shared, validation: &ClientValidation) -> Option<ClientVerifier> {
    let authorities = shared.materials.authorities(&validation.authorities);
    (!authorities.is_empty()).then(|| ClientVerifier::new(validation.is_required.then_some(authorities)))
}

impl Stream {
    /// A BackendTLSPolicy applies only if the client's TLS ends here.
    pub async fn serve(
        self,
        connection: &Connection,
        client: impl AsyncRead + AsyncWrite + Unpin,
        is_terminated: bool,
    ) -> Result<(), Failure> {
        let (Self { frontend, route }, shared) = (self, &connection.shared);
        let requester = Requester {
            client: connection.peer.ip,
            namespace: route.namespace(),
            permit: None,
        };
        let exchange = connection.activity.begin(route.options.read_timeout, requester)?;
        let service = route.next_service().ok_or(Error::InvalidBackend)?;
        let upstream = match is_terminated {
            true => upstream(shared, &frontend, &route, service)?,
            false => Upstream::next(shared, &service.backend, &route.options)?,
        };
        // A long connection must not keep outdated routes in memory.
        drop(frontend);
        let backend = connection.pool.open(&upstream).await?;
        let Some(tls) = upstream.tls else {
            return relay(client, backend, &exchange).await;
        };
        let handshake = tokio_rustls::TlsConnector::from(tls.config).connect(tls.name, backend);
        relay(
            client,
            tokio::time::timeout(shared.policy.handshake_timeout, handshake).await??,
            &exchange,
        )
        .await
    }
}

fn upstream(
    shared: &Shared,
    frontend: &Frontend,
    route: &Route,
    service: &ServicePort,
) -> Result<Upstream, Error> {
    let mut upstream =
        Upstream::next(shared, &service.backend, &route.options).map_err(|error| {
            match service.backend.endpoints() {
                Ok(_) | Err(BackendError::NoEndpoints) => error,
                Err(_) => invalid_backend(route),
            }
        })?;
    upstream.protocol.http2 |= route.is_grpc();
    if let Some(verification) = &*service.verification.read() {
        let tls = shared.materials.backend_tls(
            &shared.any_server,
            verification,
            frontend.client_certificate.as_ref(),
        );
        (upstream.tls, upstream.protocol.tls) = (Some(tls.ok_or_else(|| invalid_backend(route))?), true);
    }
    Ok(upstream)
}

/// gRPC clients read 503 as `UNAVAILABLE`.
fn invalid_backend(route: &Route) -> Error {
    if route.is_grpc() {
        Error::NoEndpoint
    } else {
        Error::InvalidBackend
    }
}

/// The listener of a request. It must be the one whose TLS settings the connection has passed.
fn listener<'a>(
    connection: &Connection,
    entry: &Entry,
    frontend: &'a Frontend,
    host: &str,
) -> Result<&'a Listener, Error> {
    let listener = frontend.listener(host).ok_or(Error::NoRoute)?;
    match listener.protocol {
        ListenerProtocol::Http => return Ok(listener),
        ListenerProtocol::Https
            if frontend
                .listener(&entry.server_name)
                .is_some_and(|own| own.id == listener.id) => {}
        _ => return Err(Error::Misdirected),
    }
    // The CAs may have changed since the handshake.
    if let Some(validation) = listener
        .client_validation
        .as_ref()
        .filter(|validation| validation.is_required)
    {
        let verifier = client_verifier(&connection.shared, validation);
        if !verifier
            .zip(connection.certificate.as_deref())
            .is_some_and(|(verifier, shown)| verifier.accepts(shown))
        {
            return Err(Error::ClientCertificate);
        }
    }
    Ok(listener)
}

pub fn admit(
    connection: &Connection,
    entry: &Entry,
    settings: &Settings,
    facts: &Facts,
    additions: &mut Additions,
) -> Result<Admission, Error> {
    let (frontend, shared) = (entry.frontend.borrow().clone(), &connection.shared);
    let listener = listener(connection, entry, &frontend, facts.host)?;
    let route = frontend.route(listener, facts.host, Some(facts), settings)?;
    additions.route = Some(route.clone());
    let action = route.action.as_ref().ok_or(Error::NoRoute)?;
    let (target, prefix) = (action.next_target(), route.matcher.literal());
    let mut changes = Changes::default();
    for filters in action
        .filters
        .iter()
        .chain(target.and_then(|target| target.filters.as_ref()))
    {
        additions.filters.push(filters.clone());
        if let Some(cross_origin) = &filters.cross_origin {
            (additions.cors, additions.varies_by_origin) =
                (cross_origin.grant(&facts.head.headers).map(Box::new), true);
            if is_preflight(facts.head) {
                return Ok(Admission::Preflight(StatusCode::OK));
            }
        }
        if let Some(redirect) = &filters.redirect {
            let location = redirect
                .location(facts, frontend.port, prefix)
                .ok_or(Error::BadRequest)?;
            return Err(Error::Redirect(redirect.status, location));
        }
        if let Some(path) = &filters.path {
            changes.uri = Some(
                path.apply(&facts.head.uri, prefix)
                    .parse()
                    .map_err(|_| Error::BadRequest)?,
            );
        }
        changes.host = filters.host.clone().or(changes.host);
        let mirrors = filters.mirrors.iter().filter(|mirror| mirror.takes_next());
        changes
            .mirrors
            .extend(mirrors.filter_map(|mirror| upstream(shared, &frontend, &route, &mirror.service).ok()));
    }
    let service = target
        .and_then(|target| target.service.as_ref())
        .ok_or_else(|| invalid_backend(&route))?;
    let upstream = upstream(shared, &frontend, &route, service);
    Ok(Admission::Forward(
        Destination::new(route, facts.client, upstream),
        changes,
    ))
}
