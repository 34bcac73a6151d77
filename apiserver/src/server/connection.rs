//! Accepts connections: TLS, HTTP/1.1 or HTTP/2, upgrades, the idle timeout and draining at shutdown.

mod activity;
mod limit;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use keelson_auth::authn::client_ca::not_after_s;
use keelson_base::{Shutdown, socket};
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio_rustls::TlsAcceptor;

pub use activity::{Activity, Asked};
pub use limit::Place;

use crate::limits::{
    DRAIN_TIMEOUT, HANDSHAKE_TIMEOUT, HEADER_BYTES_MAX, HTTP2_STREAM_WINDOW, IDLE_TIMEOUT,
    REFUSED_IDLE_TIMEOUT,
};
use crate::request::context::Peer;
use crate::server::Server;
use crate::server::coalescing::{Coalesced, coalesce_writes};
use crate::server::routing::{handle, no_room};
use limit::ConnectionLimit;

/// State shared by all connections.
struct Listening {
    server: Arc<Server>,
    acceptor: TlsAcceptor,
    builder: auto::Builder<TokioExecutor>,
    limit: ConnectionLimit,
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
    let listening = Arc::new(Listening {
        server,
        acceptor: TlsAcceptor::from(tls),
        builder: builder(http2_streams_max),
        limit: ConnectionLimit::new(),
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
        let waited = listening.limit.wait().await;
        match listener.accept().await {
            Ok((stream, address)) => {
                let place = listening.limit.take(waited);
                let (listening, open) = (listening.clone(), open.clone());
                tokio::spawn(async move {
                    connection(&listening, stream, address, place).await;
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

fn builder(http2_streams_max: u32) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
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
        .max_header_list_size(HEADER_BYTES_MAX)
        .keep_alive_interval(Some(Duration::from_secs(30)))
        .keep_alive_timeout(Duration::from_secs(15));
    builder
}

async fn connection(listening: &Listening, stream: TcpStream, address: SocketAddr, place: Place) {
    socket::long_lived(&stream);
    let accepting = listening.acceptor.accept(stream);
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(%error, peer = %address, "TLS handshake failed");
            return;
        }
        Err(_) => return,
    };
    let certificates = stream.get_ref().1.peer_certificates();
    let certificates = certificates.map(<[_]>::to_vec).unwrap_or_default();
    let peer = Peer {
        address,
        certificate_ends_s: certificates.first().and_then(not_after_s),
        certificates: certificates.into(),
    };
    let refused = matches!(place, Place::Refused(_));
    let patience = if refused {
        REFUSED_IDLE_TIMEOUT
    } else {
        IDLE_TIMEOUT
    };
    let (activity, most) = (Activity::default(), listening.limit.most());
    let requests = activity.clone();
    let goaway = &Notify::new();
    let chance = listening.server.api.lifecycle.goaway_chance;
    let service = service_fn(move |request: http::Request<_>| {
        if request.version() == http::Version::HTTP_2 && rand::random_bool(chance) {
            goaway.notify_one();
        }
        let handling = listening.handling.subscribe();
        let (server, peer, asked) = (listening.server.clone(), peer.clone(), requests.asked());
        async move {
            let _handling = handling;
            match refused {
                true => Ok(no_room(&request, most, asked)),
                // Boxed, or the stream's task would keep the handler's memory for as long as a watch runs.
                false => Box::pin(handle(server, peer, asked, request)).await,
            }
        }
    });
    let stream = Coalesced::new(stream, place);
    let serving = listening
        .builder
        .serve_connection_with_upgrades(TokioIo::new(stream.clone()), service);
    let serving = async {
        let mut serving = std::pin::pin!(serving);
        tokio::select! {
            biased;
            outcome = serving.as_mut() => return outcome,
            () = activity.idle_for(patience) => {}
            () = goaway.notified() => {}
            () = listening.shutdown.wait() => {}
        }
        serving.as_mut().graceful_shutdown();
        serving.await
    };
    if let Err(error) = coalesce_writes(serving, stream).await {
        tracing::debug!(%error, peer = %address, "connection ended");
    }
}
