//! HTTP/2 settings for hyper, and the accounting of streams and bytes on a connection.

use std::sync::Arc;

use ::http::{HeaderMap, Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use prometheus_client::metrics::counter::Counter;
use tonic::body::Body;

use super::Services;
use crate::api::Options;
use crate::limits::{REQUEST_HEADERS_BYTES_MAX, SEND_QUEUE_BYTES_MAX};
use crate::service::Connection;

/// The first bytes that an HTTP/2 client sends.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Large so that a few stalled streams cannot block the others. h2 also derives from it how many small frames may be
/// unread before it closes the connection: about 130,000, more than the watchers one stream may create in a burst.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// What each header counts beyond its name and value (RFC 9113, section 6.5.2).
const HEADER_OVERHEAD_BYTES: usize = 32;

/// Whether a request is a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

pub(super) fn configure(builder: &mut Builder<TokioExecutor>, options: &Options) {
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(options.streams_max)
        // An API server may cancel all its requests at once.
        .max_pending_accept_reset_streams(options.streams_max as usize)
        // This limit counts over a connection's lifetime, which may be months. `Backpressure` bounds queued resets.
        .max_local_error_reset_streams(None)
        // hyper does not report the requests it rejects, so `answer` enforces the limit and this is the backstop.
        .max_header_list_size(2 * REQUEST_HEADERS_BYTES_MAX as u32)
        .max_send_buf_size(SEND_QUEUE_BYTES_MAX)
        .keep_alive_interval(options.keepalive_interval)
        .keep_alive_timeout(options.keepalive_timeout);
}

/// Answers the request of one stream. The connection's task and each open stream hold one reference to `connection`.
pub(super) async fn answer(
    services: &Services,
    request: Request<Incoming>,
    connection: Arc<Connection>,
) -> Response<Body> {
    let metrics = &services.api.shared.metrics;
    if Arc::strong_count(&connection) > services.api.options.streams_max as usize {
        metrics.held_at("streams").inc();
    }
    let sizes = request
        .headers()
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
    if sizes.sum::<usize>() > REQUEST_HEADERS_BYTES_MAX {
        metrics.refuse("header_bytes");
        return super::http::text(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "text/plain",
            String::new(),
        );
    }
    let is_head = request.method() == Method::HEAD;
    let received = metrics.client_bytes_received.clone();
    let request = request.map(|body| body.map_frame(move |frame| count(frame, &received)));
    let response = services.answer(request, &connection).await;
    if is_head {
        return response.map(|_| Body::empty());
    }
    let sent = metrics.client_bytes_sent.clone();
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _open_until_sent = &connection;
            count(frame, &sent)
        }))
    })
}

fn count(frame: Frame<Bytes>, bytes: &Counter) -> Frame<Bytes> {
    bytes.inc_by(frame.data_ref().map_or(0, Bytes::len) as u64);
    frame
}
