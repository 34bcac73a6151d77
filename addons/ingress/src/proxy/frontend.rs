//! Serves a connection to a Gateway: chooses its listener, and relays the streams that carry no HTTP.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use keelson_base::tls::{self, Offer, Verifier};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::client_certificate::{ClientCertificate, ClientVerifier};
use super::connection::{Connection, Failure, Opened, relay};
use super::pipeline::{Client, Verdict};
use super::preface::Buffered;
use super::upstream::Upstream;
use super::{Error, Shared};
use crate::routing::Route;
use crate::routing::frontend::{ClientValidation, Frontend, Listener, ListenerProtocol, Transport};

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
    let certificates = shared.materials().server_certificates(&listener.certificates)?;
    let mut config = match &listener.client_validation {
        None => base.clone(),
        Some(validation) => {
            let verifier = Arc::new(Verifier::new(client_verifier(shared, validation)?));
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
    let authorities = shared.materials().authorities(&validation.authorities);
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

/// The listener of a request. It must be the one whose TLS settings the connection has passed.
pub(super) fn listener<'a>(
    client: &Client,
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
        let verifier = client_verifier(client.shared, validation);
        if !verifier
            .zip(client.certificate)
            .is_some_and(|(verifier, shown)| verifier.accepts(shown))
        {
            return Err(Error::ClientCertificate);
        }
    }
    Ok(listener)
}
