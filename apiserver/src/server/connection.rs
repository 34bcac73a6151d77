//! Accepts connections: TLS, HTTP/1.1 or HTTP/2, upgrades, the idle timeout and draining at shutdown.

mod limit;
mod low_priority;
mod streams;
mod wakeups;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use keelson_auth::authn::client_ca::not_after_s;
use keelson_base::listener::{Connection, ConnectionLimiter, Escaping, http_builder};
use keelson_base::{Shutdown, files, socket};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

pub use keelson_base::listener::{Activity, OpenRequest as Asked};
pub use limit::Place;

use crate::handlers::streams::KUBELET_PROTOCOL;
use crate::limits::{
    DRAIN_TIMEOUT, HEADER_BYTES_MAX, HTTP2_STREAM_WINDOW, IDLE_TIMEOUT, LOW_PRIORITY_START_WAIT,
};
use crate::request::context::Peer;
use crate::server::Server;
use crate::server::coalescing::{Coalesced, coalesce_writes};
use crate::server::departure;
use crate::server::routing::{handle, no_room};
use low_priority::Hello;

/// State shared by all connections.
struct Listening {
    server: Arc<Server>,
    tls: Arc<ServerConfig>,
    http2_streams_max: u32,
    connections_max: usize,
    served: ConnectionLimiter,
    refused: ConnectionLimiter,
    /// Has one receiver for each request that has no response yet.
    handling: watch::Sender<()>,
    shutdown: Shutdown,
}

/// Serves until shutdown, then lets running requests end.
pub async fn serve(
    server: Arc<Server>,
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    http2_streams_max: u32,
    shutdown: Shutdown,
) {
    let policy = limit::served(files::raise_limit());
    let listening = Arc::new(Listening {
        server,
        tls,
        http2_streams_max,
        connections_max: policy.connections_max,
        served: ConnectionLimiter::new(policy),
        refused: ConnectionLimiter::new(limit::refused()),
        handling: watch::Sender::new(()),
        shutdown,
    });
    // Closed once every connection has let go of it.
    let (open, mut closed) = mpsc::channel::<Infallible>(1);
    tokio::select! {
        () = listening.shutdown.wait() => {}
        never = accept(&listening, &listener, &open) => match never {},
    }
    drop((listener, open));
    for hub in listening.server.api.registry.hubs() {
        hub.cache.end_watches();
    }
    // Requests get their full timeout. Streams that never end by themselves are cut shortly after.
    let grace = async {
        let timeout = listening.server.api.options.request_timeout;
        let _ = tokio::time::timeout(timeout, listening.handling.closed()).await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        _ = closed.recv() => {}
        () = grace => tracing::info!("drain timed out; closing the remaining connections"),
    }
}

async fn accept(
    listening: &Arc<Listening>,
    listener: &TcpListener,
    open: &mpsc::Sender<Infallible>,
) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let served = listening.served.admit(address);
                let refused = served.is_none();
                let Some(connection) = served.or_else(|| listening.refused.admit(address)) else {
                    continue;
                };
                let (listening, open) = (listening.clone(), open.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        () = begin(&listening, stream, &connection, refused) => {}
                        () = connection.evicted() => {}
                        never = close_at_shutdown(&listening.shutdown, &connection) => match never {},
                    }
                    drop(open);
                });
            }
            Err(error) => {
                // Out of descriptors, mostly: wait for connections to end.
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

fn builder(executor: streams::Executor, http2_streams_max: u32) -> auto::Builder<streams::Executor> {
    let mut builder = http_builder(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX as usize * 2);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(http2_streams_max)
        // Every stream needs its own share, or the unread bodies of queued requests stall the executing ones.
        .initial_stream_window_size(HTTP2_STREAM_WINDOW)
        .initial_connection_window_size(
            HTTP2_STREAM_WINDOW
                .saturating_mul(http2_streams_max)
                .min(u32::MAX / 2),
        )
        .keep_alive_interval(Some(Duration::from_secs(30)))
        .keep_alive_timeout(Duration::from_secs(15));
    builder
}

async fn close_at_shutdown(shutdown: &Shutdown, connection: &Connection) -> Infallible {
    shutdown.wait().await;
    connection.close();
    std::future::pending().await
}

/// Reads the ClientHello, which says on which threads the connection is served.
async fn begin(listening: &Arc<Listening>, stream: TcpStream, connection: &Connection, refused: bool) {
    socket::long_lived(&stream);
    let (own, own_connection) = (listening.clone(), connection.clone());
    let serve = move |hello| serve_connection(own, hello, own_connection, refused);
    // The futures are boxed, so that an idle connection does not keep the memory of the ClientHello or the handshake.
    let choice = Box::pin(async {
        let hello = LazyConfigAcceptor::new(Default::default(), stream);
        let hello = Box::new(connection.handshake(hello).await?);
        if !low_priority::is_requested(&hello) {
            return Some(serve(hello).map(Ok).boxed());
        }
        // Kubelets and controllers wait for the caches, whose load these clients would slow down.
        _ = tokio::time::timeout(LOW_PRIORITY_START_WAIT, listening.server.api.feed.wait_loaded()).await;
        Some(low_priority::run(hello, serve).boxed())
    });
    let Some(serving) = choice.await else { return };
    if let Err(error) = serving.await {
        tracing::debug!(%error, peer = %connection.peer(), "connection ended before its handshake");
    }
}

async fn serve_connection(listening: Arc<Listening>, hello: Hello, connection: Connection, refused: bool) {
    let (listening, connection, address) = (&listening, &connection, connection.peer());
    let handshake = Box::pin(async move {
        let hello = *hello;
        let hello = StartHandshake::from_parts(hello.accepted, connection.hold(hello.io));
        connection
            .handshake(hello.into_stream(listening.tls.clone()))
            .await
    });
    let Some(stream) = handshake.await else {
        return;
    };
    if stream.get_ref().1.alpn_protocol() == Some(KUBELET_PROTOCOL) {
        tracing::info!(peer = %address, "refused a connection meant for a kubelet: a Node names this server's address");
        return;
    }
    let certificates = stream.get_ref().1.peer_certificates();
    let certificates = certificates.map(<[_]>::to_vec).unwrap_or_default();
    let peer = Peer {
        address,
        certificate_ends_s: certificates.first().and_then(not_after_s),
        certificates: certificates.into(),
    };
    let (most, chance) = (
        listening.connections_max,
        listening.server.api.lifecycle.goaway_chance,
    );
    let service = service_fn(move |mut request: http::Request<_>| {
        let version = request.version();
        if version == http::Version::HTTP_2 && rand::random_bool(chance) {
            connection.close();
        }
        // For the authentication filter.
        request.extensions_mut().insert(connection.clone());
        let handling = listening.handling.subscribe();
        let (server, peer, connection) = (listening.server.clone(), peer.clone(), connection.clone());
        let asked = connection.request();
        async move {
            let _handling = handling;
            let Ok(mut response) = match refused {
                true => Ok(no_room(&request, most, asked)),
                false => departure::watch(request, |request| handle(server, peer, asked, request)).await,
            };
            connection.close_if_unauthorized(version, &mut response);
            Ok::<_, Infallible>(response)
        }
    });
    let stream = Coalesced::new(stream, None);
    let (executor, idle_streams) = streams::new();
    let builder = builder(executor, listening.http2_streams_max);
    let io = TokioIo::new(Escaping::new(stream.clone()));
    let serving = std::pin::pin!(builder.serve_connection_with_upgrades(io, service));
    let serving = connection.drive(serving, |serving| serving.graceful_shutdown());
    if let Some(Err(error)) = idle_streams.run_with(coalesce_writes(serving, stream)).await {
        tracing::debug!(%error, peer = %address, "connection ended");
    }
}
