//! Serves one client connection with hyper, over HTTP/1.1 or HTTP/2.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::http::{Request, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use keelson_base::{Shutdown, listener};
use tokio::io::{AsyncRead, AsyncWrite};

use super::backpressure::Backpressure;
use super::{Services, http2};
use crate::limits::REQUEST_HEADERS_BYTES_MAX;
use crate::service::Connection;

/// Time that running requests get at shutdown. Watches never finish on their own.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves a connection until it closes or the server shuts down.
///
/// etcd's clients keep their connections open between requests. So on a client port, one that has shown a certificate or
/// made a request is exempt from the idle timeout and from the limit per source.
pub async fn serve<S>(
    stream: S,
    slot: listener::Connection,
    services: Arc<Services>,
    connection: Connection,
    shutdown: Shutdown,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let api = services.api.clone();
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(REQUEST_HEADERS_BYTES_MAX);
    http2::configure(&mut builder, &api.options);
    let (admitted, established) = (slot.clone(), OnceLock::new());
    let establish = move || {
        admitted.set_authenticated();
        admitted.request()
    };
    if connection.common_name.is_some() && !services.metrics_only {
        established.get_or_init(&establish);
    }
    let (connection, tracked) = (Arc::new(connection), slot.clone());
    let service = service_fn(move |request: Request<Incoming>| {
        let (services, connection) = (services.clone(), connection.clone());
        let probe = services.metrics_only.then(|| tracked.request());
        if probe.is_none() {
            established.get_or_init(&establish);
        }
        // Boxed so that a long-lived stream does not keep the handler's memory.
        Box::pin(async move {
            let _probe = probe;
            Ok::<_, Infallible>(match request.version() {
                Version::HTTP_2 => http2::answer(&services, request, connection).await,
                _ => services.answer(request, &connection).await,
            })
        })
    });
    let stream = Backpressure::new(stream, api.shared.metrics.held_at("send_queue_bytes"));
    let mut served = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let outcome = tokio::select! {
        outcome = slot.drive(served.as_mut(), |served| served.graceful_shutdown()) => outcome.unwrap_or(Ok(())),
        () = shutdown.wait() => {
            served.as_mut().graceful_shutdown();
            tokio::time::timeout(DRAIN_TIMEOUT, served).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = outcome {
        if error.downcast_ref().is_some_and(hyper::Error::is_parse_too_large) {
            api.shared.metrics.refuse("header_bytes");
        }
        tracing::debug!(%error, "client connection closed");
    }
}
