//! Serves one client connection with hyper, over HTTP/1.1 or HTTP/2.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ::http::{Request, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use keelson_base::Shutdown;
use tokio::io::{AsyncRead, AsyncWrite};

use super::backpressure::Backpressure;
use super::{Services, http2};
use crate::limits::REQUEST_HEADERS_BYTES_MAX;
use crate::service::Connection;

/// Time that running requests get at shutdown. Watches never finish on their own.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves a connection until it closes or the server shuts down.
pub async fn serve<S>(stream: S, services: Arc<Services>, connection: Connection, shutdown: Shutdown)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let api = services.api.clone();
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(REQUEST_HEADERS_BYTES_MAX);
    http2::configure(&mut builder, &api.options);
    let connection = Arc::new(connection);
    let service = service_fn(move |request: Request<Incoming>| {
        let (services, connection) = (services.clone(), connection.clone());
        // Boxed so that a long-lived stream does not keep the handler's memory.
        Box::pin(async move {
            Ok::<_, Infallible>(match request.version() {
                Version::HTTP_2 => http2::answer(&services, request, connection).await,
                _ => services.answer(request, &connection).await,
            })
        })
    });
    let stream = Backpressure::new(stream, api.shared.metrics.held_at("send_queue_bytes"));
    let mut served = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let outcome = tokio::select! {
        outcome = served.as_mut() => outcome,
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
