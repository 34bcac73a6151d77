//! Serves a connection to a Gateway: chooses its listener, and relays the streams that carry no HTTP.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use keelson_base::tls::{self, Offer, Verifier};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::client_certificate::{ClientCertificate, ClientVerifier};
use super::connection::{Connection, Failure, relay};
use super::error::Error;
use super::pipeline::{Entry, Upstream, Verdict};
use super::preface::Buffered;
use super::shared::Shared;
use crate::routing::Route;
use crate::routing::frontend::{Frontend, Listener, ListenerProtocol, Transport};

/// What a connection carries after its handshake.
pub enum Opened {
    Plain(Buffered),
    Tls(Box<TlsStream<Buffered>>),
    Passthrough(Buffered, Arc<Route>),
    Stream(Stream, Buffered),
    TerminatedStream(Stream, Box<TlsStream<Buffered>>),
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
    let certificates = shared.materials().server_certificates(&listener.certificates)?;
    let mut config = match &listener.client_validation {
        None => base.clone(),
        Some(validation) => {
            let verifier = Arc::new(Verifier::new(ClientVerifier::of_listener(shared, validation)?));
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

impl Stream {
    /// A BackendTLSPolicy applies only if the client's TLS ends here.
    pub async fn serve(
        self,
        connection: &Connection,
        client: impl AsyncRead + AsyncWrite + Unpin,
        is_terminated: bool,
    ) -> Result<(), Failure> {
        let (Self { frontend, route }, shared) = (self, &connection.shared);
        let verdict = Verdict::for_stream(shared, route.clone(), connection.peer.ip)?;
        let exchange = connection
            .activity
            .begin(route.options.read_timeout, verdict.requester())?;
        let backend = route.action.next_backend().ok_or(Error::InvalidBackend)?;
        let upstream = match is_terminated {
            true => Upstream::of_target(shared, Some(&frontend), &verdict, Some(backend))?,
            false => Upstream::of_rule(shared, &verdict, backend)?,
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
