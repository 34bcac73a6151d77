//! Serves one client connection: TLS, HTTP/1.1 or HTTP/2, and the tunnel of a protocol upgrade or of TLS passthrough.

use std::sync::Arc;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use keelson_base::listener::Escaping;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client_certificate::ClientCertificate;
use super::connection::{Connection, Failure, relay};
use super::error::Error;
use super::frontend::{self, Opened};
use super::headers::Origin;
use super::linger::{self, Lent};
use super::pipeline::{Upstream, Verdict};
use super::preface::Buffered;
use super::request;
use crate::limits::{HEAD_BYTES_MAX, HEADERS_MAX, STREAMS_PER_CONNECTION_MAX, TUNNEL_IDLE_TIMEOUT};
use crate::routing::Route;

#[derive(Clone)]
pub struct Acceptors {
    pub usual: TlsAcceptor,
    /// Browsers show a dialog when they are asked for a certificate, so only some hosts do.
    pub asking: TlsAcceptor,
}

impl Connection {
    /// Once `close` fires, open requests finish and no new ones are read. A restart waits for `awaited`.
    pub async fn serve(
        mut self,
        stream: std::net::TcpStream,
        tls: Option<Acceptors>,
        close: oneshot::Receiver<()>,
        awaited: Option<TaskTrackerToken>,
    ) -> Result<(), Failure> {
        let (stream, activity) = (Buffered::new(TcpStream::from_std(stream)?), self.activity.clone());
        let Some(opened) = activity.admitted.handshake(self.open(stream, tls)).await else {
            return Ok(());
        };
        let connection = Arc::new(self);
        match opened {
            Opened::Plain(stream) => connection.clone().serve_http(stream, close).await?,
            Opened::Tls(stream) => connection.clone().serve_http(stream, close).await?,
            Opened::Passthrough(stream, route) => return connection.pass_through(stream, route).await,
            Opened::Stream(rule, stream) => return Box::pin(rule.serve(&connection, stream, false)).await,
            Opened::TerminatedStream(rule, stream) => {
                return Box::pin(rule.serve(&connection, stream, true)).await;
            }
        }
        let Some(tunnel) = connection.tunnel.lock().take() else {
            return Ok(());
        };
        let (client, backend) = tokio::try_join!(tunnel.client, tunnel.backend)?;
        // A WebSocket does not end by itself.
        drop(awaited);
        tokio::select! {
            outcome = relay(TokioIo::new(client), TokioIo::new(backend), &tunnel.exchange) => outcome,
            () = connection.shared.paused.wait() => Ok(()),
        }
    }

    /// Reads the PROXY protocol header and completes the TLS handshake, as far as they apply.
    async fn open(&mut self, mut stream: Buffered, tls: Option<Acceptors>) -> std::io::Result<Opened> {
        // A slow client must not keep an outdated table in memory.
        let settings = self.shared.table().settings.clone();
        if settings.proxy_protocol
            && settings
                .trusted_proxies
                .iter()
                .any(|network| network.contains(&self.peer.ip))
            && let Some(client) = stream.proxy_header().await?
        {
            self.peer = Origin::new(client, self.peer.https);
        }
        if let Some(entry) = self.entry.take() {
            return Box::pin(frontend::open(
                self,
                entry,
                stream,
                tls.as_ref().map(|tls| &tls.usual),
            ))
            .await;
        }
        let Some(tls) = tls else {
            return Ok(Opened::Plain(stream));
        };
        let has_tls_options = self.shared.table().has_tls_options;
        if has_tls_options
            && let Some(name) = stream.server_name().await?
            && let Some(site) = self.shared.table().site(&name)
        {
            if let Some(route) = &site.passthrough {
                return Ok(Opened::Passthrough(stream, route.clone()));
            }
            self.asked_for_certificate = site.asks_for_certificate;
        }
        let acceptor = if self.asked_for_certificate {
            tls.asking
        } else {
            tls.usual
        };
        let stream = acceptor.accept(stream).await?;
        self.certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(ClientCertificate::new);
        Ok(Opened::Tls(Box::new(stream)))
    }

    async fn pass_through(&self, client: Buffered, route: Arc<Route>) -> Result<(), Failure> {
        let verdict = Verdict::for_stream(&self.shared, route.clone(), self.peer.ip)?;
        let timeout = route.options.read_timeout.max(TUNNEL_IDLE_TIMEOUT);
        let exchange = self.activity.begin(timeout, verdict.requester())?;
        let upstream = Upstream::of_rule(
            &self.shared,
            &verdict,
            route.action.backend().ok_or(Error::NoEndpoint)?,
        )?;
        relay(client, self.pool.open(&upstream).await?, &exchange).await
    }

    async fn serve_http(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        mut close: oneshot::Receiver<()>,
    ) -> Result<(), Failure> {
        let keeps_case = self.entry.is_none() && self.shared.table().settings.defaults.like_nginx;
        let mut builder = auto::Builder::new(TokioExecutor::new());
        // `Activity` limits the time for reading a head, without a timer per request.
        builder
            .http1()
            .max_buf_size(HEAD_BYTES_MAX)
            .max_headers(HEADERS_MAX)
            .preserve_header_case(keeps_case)
            .title_case_headers(keeps_case)
            .header_read_timeout(None);
        builder
            .http2()
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .max_send_buf_size(HEAD_BYTES_MAX);
        let service = service_fn(move |request| request::handle(self.clone(), request));
        let (stream, mut returned) = Lent::new(stream);
        let outcome = {
            let stream = TokioIo::new(Escaping::new(stream));
            let mut http = std::pin::pin!(builder.serve_connection_with_upgrades(stream, service));
            tokio::select! {
                biased;
                outcome = http.as_mut() => outcome,
                _ = &mut close => {
                    http.as_mut().graceful_shutdown();
                    return http.await;
                }
            }
        };
        if let Ok(stream) = returned.try_recv() {
            tokio::select! {
                () = linger::discard_input(stream) => {}
                _ = close => {}
            }
        }
        outcome
    }
}
