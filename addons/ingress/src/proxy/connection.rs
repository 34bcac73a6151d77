//! Serves one client connection: TLS, HTTP/1.1 or HTTP/2, and the tunnel after a protocol upgrade.

use std::sync::Arc;

use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_util::io::InspectReader;

use super::activity::{Activity, Exchange};
use super::escape::Escaping;
use super::headers::Origin;
use super::pool::Pool;
use super::{Shared, request};
use crate::limits::{HEAD_BYTES_MAX, STREAMS_PER_CONNECTION_MAX};

/// hyper-util's error type. These errors are only logged.
type Failure = Box<dyn std::error::Error + Send + Sync>;

pub struct Connection {
    pub shared: Arc<Shared>,
    pub pool: Arc<Pool>,
    pub peer: Origin,
    pub activity: Arc<Activity>,
    /// Set by the request that upgrades the connection. It runs in this task, so it counts as an open connection.
    pub tunnel: Mutex<Option<Tunnel>>,
}

impl Connection {
    /// Once `close` fires, open requests finish and no new ones are read.
    pub async fn serve(
        self,
        stream: std::net::TcpStream,
        tls: Option<TlsAcceptor>,
        close: oneshot::Receiver<()>,
    ) -> Result<(), Failure> {
        let stream = TcpStream::from_std(stream)?;
        let connection = Arc::new(self);
        match tls {
            Some(tls) => {
                let Some(stream) = connection.activity.admitted.handshake(tls.accept(stream)).await else {
                    return Ok(());
                };
                connection.clone().serve_http(stream, close).await?;
            }
            None => connection.clone().serve_http(stream, close).await?,
        }
        let Some(tunnel) = connection.tunnel.lock().take() else {
            return Ok(());
        };
        tunnel.relay().await
    }

    async fn serve_http(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        close: oneshot::Receiver<()>,
    ) -> Result<(), Failure> {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        // `Activity` limits the time for reading a head, without a timer per request.
        builder
            .http1()
            .max_buf_size(HEAD_BYTES_MAX)
            .header_read_timeout(None);
        builder
            .http2()
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .max_send_buf_size(HEAD_BYTES_MAX);
        let service = service_fn(move |request| request::handle(self.clone(), request));
        let stream = TokioIo::new(Escaping::new(stream));
        let mut http = std::pin::pin!(builder.serve_connection_with_upgrades(stream, service));
        tokio::select! {
            biased;
            outcome = http.as_mut() => return outcome,
            _ = close => http.as_mut().graceful_shutdown(),
        }
        http.await
    }
}

pub struct Tunnel {
    pub client: OnUpgrade,
    pub backend: OnUpgrade,
    pub exchange: Arc<Exchange>,
}

impl Tunnel {
    async fn relay(self) -> Result<(), Failure> {
        let exchange = self.exchange;
        let progress = |_: &[u8]| exchange.progress();
        let (client, backend) = tokio::try_join!(self.client, self.backend)?;
        let mut client = InspectReader::new(TokioIo::new(client), progress);
        let mut backend = InspectReader::new(TokioIo::new(backend), progress);
        tokio::select! {
            copied = tokio::io::copy_bidirectional(&mut client, &mut backend) => { copied?; }
            () = exchange.timed_out() => {}
        }
        Ok(())
    }
}
