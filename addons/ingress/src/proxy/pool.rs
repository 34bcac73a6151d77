//! One worker's connections to backends: endpoint selection, reuse and retries.
//!
//! A connection carries one request at a time, also over HTTP/2. Streams on one connection share its stream limit and
//! its flow-control windows, one of which the backend chooses, so a client that stops reading would hold up others.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_base::dial;
use keelson_base::tls::TlsError;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::body::Body;
use super::error::Error;
use super::pipeline::Upstream;
use crate::limits::{
    ATTEMPTS_MAX, BACKEND_WINDOW_BYTES, CONNECT_TIMEOUT, ENDPOINT_PENALTY, HEAD_BYTES_MAX, HEADERS_MAX,
    IDLE_CONNECTIONS_MAX, POOL_IDLE_TIMEOUT,
};
use crate::routing::backend::Protocol;

/// Connections with equal targets are interchangeable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    address: SocketAddr,
    protocol: Protocol,
    tls_id: Option<u128>,
    keeps_case: bool,
    /// The connection fails as soon as data goes unacknowledged, so a dead node is noticed within seconds. The kernel
    /// applies that limit to a slow reader too, so uploads and tunnels use other connections.
    fail_fast: bool,
}

struct Http1 {
    target: Target,
    sender: http1::SendRequest<Body>,
}

struct Http2 {
    target: Target,
    sender: http2::SendRequest<Body>,
    /// Shared with the request's body, which can outlast the response.
    upload: Arc<()>,
}

impl Http2 {
    /// Keeps the connection from being reused while `body` is being sent.
    fn track(&self, body: Body) -> Body {
        if matches!(body, Body::Empty) {
            return body;
        }
        let upload = self.upload.clone();
        Body::Boxed(Box::pin(body.map_err(move |error| {
            let _held = &upload;
            error
        })))
    }
}

enum Sender {
    Http1(Box<Http1>),
    Http2(Box<Http2>),
}

impl Sender {
    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(connection) => connection.sender.is_ready(),
            Self::Http2(connection) => {
                connection.sender.is_ready() && Arc::strong_count(&connection.upload) == 1
            }
        }
    }
}

struct Idle {
    sender: Sender,
    /// Unused since the last sweep.
    stale: bool,
}

pub struct Pool {
    idle: Mutex<BTreeMap<Target, Vec<Idle>>>,
    /// When each endpoint was last found unreachable.
    unreachable: Mutex<BTreeMap<SocketAddr, Instant>>,
    tls_http1: TlsConnector,
    tls_http2: TlsConnector,
    retries: Counter,
}

/// A connection that returns to the pool when dropped.
pub struct Lease {
    pool: Arc<Pool>,
    /// `None` only while it is dropped.
    connection: Option<Sender>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(sender) = self.connection.take() else {
            return;
        };
        let (target, is_closed) = match &sender {
            Sender::Http2(connection) => (connection.target, connection.sender.is_closed()),
            Sender::Http1(connection) => (connection.target, connection.sender.is_closed()),
        };
        if !is_closed {
            self.pool.put(target, sender);
        }
    }
}

impl Pool {
    pub fn new(retries: Counter) -> Result<Self, TlsError> {
        let connector = |alpn: &str| {
            let mut config = keelson_base::any_server_config(None)?;
            config.alpn_protocols = vec![alpn.into()];
            Ok::<_, TlsError>(TlsConnector::from(Arc::new(config)))
        };
        Ok(Self {
            idle: Mutex::default(),
            unreachable: Mutex::default(),
            tls_http1: connector("http/1.1")?,
            tls_http2: connector("h2")?,
            retries,
        })
    }

    /// Sends a request, starting with the endpoint whose `turn` it is.
    ///
    /// A request that may have reached a backend is repeated only if it is idempotent and has no body.
    pub async fn send(
        self: &Arc<Self>,
        mut request: Request<Body>,
        upstream: &Upstream,
    ) -> Result<(Response<Incoming>, Option<Lease>), Error> {
        let repeatable = request.method().is_idempotent() && matches!(request.body(), Body::Empty);
        let fail_fast = repeatable && !request.headers().contains_key(http::header::UPGRADE);
        let mut failure = Error::NoEndpoint;
        for attempt in 0..ATTEMPTS_MAX {
            let target = Target {
                address: self.choose(upstream, attempt),
                protocol: upstream.protocol,
                keeps_case: upstream.keeps_case,
                tls_id: upstream.tls.as_ref().map(|tls| tls.id),
                fail_fast,
            };
            // After a failure, other idle connections are likely to be broken too.
            let idle = if attempt == 0 {
                self.take(target)
            } else {
                self.retries.inc();
                None
            };
            let sender = match idle {
                Some(sender) => sender,
                // Boxed to keep the future small in the common case.
                None => match Box::pin(self.connect(target, upstream)).await {
                    Ok(sender) => sender,
                    Err(error) => {
                        failure = error;
                        continue;
                    }
                },
            };
            let (head, body) = request.into_parts();
            let spare = (repeatable && upstream.may_repeat).then(|| head.clone());
            request = Request::from_parts(head, body);
            let mut lease = Lease {
                pool: self.clone(),
                connection: None,
            };
            let sent = match lease.connection.insert(sender) {
                Sender::Http2(connection) => {
                    let request = request.map(|body| connection.track(body));
                    Box::pin(connection.sender.try_send_request(request)).await
                }
                Sender::Http1(connection) => connection.sender.try_send_request(request).await,
            };
            let mut error = match sent {
                Ok(response) => return Ok((response, Some(lease))),
                Err(error) => error,
            };
            let again = error
                .take_message()
                .or_else(|| Some(Request::from_parts(spare?, Body::Empty)));
            failure = error.into_error().into();
            if is_unacknowledged(&failure) {
                self.penalize(target.address, &failure);
            }
            let Some(again) = again else { break };
            request = again;
        }
        Err(failure)
    }

    /// Opens a connection that carries no HTTP of ours.
    pub async fn open(&self, upstream: &Upstream) -> Result<TcpStream, Error> {
        let mut outcome = Err(Error::NoEndpoint);
        for attempt in 0..ATTEMPTS_MAX {
            outcome = self.dial(self.choose(upstream, attempt), upstream).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome.inspect(keelson_base::socket::long_lived)
    }

    async fn dial(&self, address: SocketAddr, upstream: &Upstream) -> Result<TcpStream, Error> {
        let connecting = async {
            if !upstream.is_named_host {
                return dial::connect_any(&[address]).await;
            }
            let mut addresses = upstream.endpoints.addresses.clone();
            addresses.sort_by_key(|other| *other != address);
            dial::connect_any(&addresses).await
        };
        let connected = tokio::time::timeout(upstream.connect_timeout, connecting).await;
        let connected = connected
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(Error::from);
        connected.inspect_err(|error| self.penalize(address, error))
    }

    fn choose(&self, upstream: &Upstream, attempt: usize) -> SocketAddr {
        let (addresses, turn) = (&upstream.endpoints.addresses, upstream.turn.wrapping_add(attempt));
        let unreachable = self.unreachable.lock();
        let (before, from) = addresses.split_at(turn % addresses.len());
        let usable = |address: &&SocketAddr| {
            unreachable
                .get(address)
                .is_none_or(|at| at.elapsed() > ENDPOINT_PENALTY)
        };
        *from.iter().chain(before).find(usable).unwrap_or(&from[0])
    }

    fn penalize(&self, address: SocketAddr, error: &Error) {
        if self.unreachable.lock().insert(address, Instant::now()).is_none() {
            tracing::warn!(%address, error = keelson_base::error::chain(error), "endpoint is unreachable");
        }
    }

    fn take(&self, target: Target) -> Option<Sender> {
        let mut pools = self.idle.lock();
        let idle = pools.get_mut(&target)?;
        let position = idle.iter().rposition(|idle| idle.sender.is_ready())?;
        Some(idle.remove(position).sender)
    }

    fn put(&self, target: Target, sender: Sender) {
        let mut pools = self.idle.lock();
        let idle = pools.entry(target).or_default();
        if idle.len() == IDLE_CONNECTIONS_MAX {
            idle.remove(0);
        }
        idle.push(Idle { sender, stale: false });
    }

    /// Closes unused connections. Never returns.
    pub async fn sweep(&self) {
        loop {
            tokio::time::sleep(POOL_IDLE_TIMEOUT / 2).await;
            self.unreachable
                .lock()
                .retain(|_, at| at.elapsed() <= ENDPOINT_PENALTY);
            self.idle.lock().retain(|_, idle| {
                idle.retain_mut(|idle| !std::mem::replace(&mut idle.stale, true));
                !idle.is_empty()
            });
        }
    }

    async fn connect(&self, target: Target, upstream: &Upstream) -> Result<Sender, Error> {
        let stream = self.dial(target.address, upstream).await?;
        let sender = self.set_up(target, stream, upstream).await;
        // A failure under one Ingress's own TLS settings says nothing about the endpoint.
        sender.inspect_err(|error| match upstream.tls {
            Some(_) => tracing::debug!(address = %target.address, error = keelson_base::error::chain(error),
                "TLS failed"),
            None => self.penalize(target.address, error),
        })
    }

    async fn set_up(&self, target: Target, stream: TcpStream, upstream: &Upstream) -> Result<Sender, Error> {
        if target.fail_fast {
            stream.set_nodelay(true)?;
            socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(CONNECT_TIMEOUT))?;
        } else {
            keelson_base::socket::long_lived(&stream);
        }
        if !target.protocol.tls {
            return self.handshake(target, stream).await;
        }
        let (alpn, usual) = match target.protocol.http2 {
            true => ("h2", &self.tls_http2),
            false => ("http/1.1", &self.tls_http1),
        };
        let connecting = match &upstream.tls {
            None => usual.connect(target.address.ip().into(), stream),
            Some(tls) => {
                let mut config = rustls::ClientConfig::clone(&tls.config);
                (config.alpn_protocols, config.enable_sni) = (vec![alpn.into()], tls.sends_name);
                TlsConnector::from(Arc::new(config)).connect(tls.name.clone(), stream)
            }
        };
        self.handshake(target, connecting.await?).await
    }

    async fn handshake(
        &self,
        target: Target,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Sender, Error> {
        let stream = TokioIo::new(stream);
        if target.protocol.http2 {
            let (sender, connection) = http2::Builder::new(TokioExecutor::new())
                .initial_stream_window_size(BACKEND_WINDOW_BYTES)
                .max_send_buf_size(HEAD_BYTES_MAX)
                .max_header_list_size(HEAD_BYTES_MAX as u32)
                .handshake(stream)
                .await?;
            tokio::spawn(connection);
            return Ok(Sender::Http2(Box::new(Http2 {
                target,
                sender,
                upload: Arc::default(),
            })));
        }
        let (sender, connection) = http1::Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .max_headers(HEADERS_MAX)
            .preserve_header_case(target.keeps_case)
            .title_case_headers(target.keeps_case)
            // Requests without a body are one piece, and `send` costs less than `writev`.
            .writev(!target.fail_fast)
            .handshake(stream)
            .await?;
        tokio::spawn(connection.with_upgrades());
        Ok(Sender::Http1(Box::new(Http1 { target, sender })))
    }
}

fn is_unacknowledged(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<std::io::Error>() {
        Some(error) => matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable),
        None => error.source().is_some_and(is_unacknowledged),
    }
}
