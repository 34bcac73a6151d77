//! The HTTP client for requests that the API server sends: webhooks of every kind, token issuers and aggregated API servers.

pub mod dial;
pub mod identities;
pub mod kubeconfig;
pub(crate) mod metrics;
mod own_slices;
pub(crate) mod proxy;
mod rest;
pub mod service;
pub mod trust;
pub mod webhook;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Either, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keelson_base::listener::HEADERS_MAX;

use crate::limits::{RESPONSE_HEAD_BYTES_MAX, WEBHOOK_IDLE_CONNECTIONS, WEBHOOK_IDLE_TIME};
use dial::Dial;
use proxy::ExternalDial;

/// HTTP/2 keep-alive, with client-go's values.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// A request body: streamed from a client, or in memory.
pub type Payload = Either<Incoming, Full<Bytes>>;

/// Why a request got no response. The texts are Go's, because clients see them.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("context deadline exceeded")]
    Timeout,
    #[error("{0}")]
    Transport(String),
    /// An unusable CA bundle, credential or URL.
    #[error("{0}")]
    Configuration(String),
}

/// A connection pool; clones share it.
#[derive(Clone)]
pub struct Client(legacy::Client<Connector, Payload>);

type Connector = tower::util::Either<HttpsConnector<Dial>, HttpsConnector<ExternalDial>>;

impl Client {
    /// A client that connects directly.
    pub fn new(connector: HttpsConnector<Dial>) -> Self {
        Self::pooling(Connector::Left(connector))
    }

    /// A client for servers that may be behind the outbound proxy.
    fn external(connector: HttpsConnector<ExternalDial>) -> Self {
        Self::pooling(Connector::Right(connector))
    }

    fn pooling(connector: Connector) -> Self {
        let client = legacy::Client::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .http1_max_headers(HEADERS_MAX)
            .http1_max_buf_size(RESPONSE_HEAD_BYTES_MAX as usize)
            .http2_max_header_list_size(RESPONSE_HEAD_BYTES_MAX)
            .pool_max_idle_per_host(WEBHOOK_IDLE_CONNECTIONS)
            .pool_idle_timeout(WEBHOOK_IDLE_TIME)
            .http2_keep_alive_interval(PING_INTERVAL)
            .http2_keep_alive_timeout(PING_TIMEOUT)
            .build(connector);
        Self(client)
    }

    /// An HTTPS-only client that trusts a PEM bundle, or the system's roots if it is empty.
    pub fn trusting(ca_bundle: &[u8]) -> Result<Self, Error> {
        let config = trust::config(ca_bundle).map_err(Error::Configuration)?;
        let mut connector = HttpsConnector::from((ExternalDial::from_environment(), Arc::new(config)));
        connector.enforce_https();
        Ok(Self::external(connector))
    }

    /// Sends a request and returns as soon as the response headers arrive.
    pub async fn send(&self, request: Request<Payload>) -> Result<Response<Incoming>, Error> {
        let response = self.0.request(request).await;
        response.map_err(|error| Error::Transport(reason(&error)))
    }

    /// Sends a request and reads the whole response, of at most `bytes_max`, within `timeout`.
    pub async fn fetch(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, Error> {
        self.fetch_bounded(request, timeout, bytes_max)
            .await
            .and_then(whole)
    }

    /// As [`Self::fetch`], but a body of more than `bytes_max` is `None` instead of an error.
    async fn fetch_bounded(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Response<Option<Bytes>>, Error> {
        let (method, uri, started) = (request.method().clone(), request.uri().clone(), Instant::now());
        let host = request.headers().get(http::header::HOST).cloned();
        let request = request.map(|body| Either::Right(Full::new(body)));
        let exchange = async {
            let (head, body) = self.send(request).await?.into_parts();
            let body = match Limited::new(body, bytes_max).collect().await {
                Ok(body) => Some(body.to_bytes()),
                Err(error) if error.is::<LengthLimitError>() => None,
                Err(error) => return Err(Error::Transport(error.to_string())),
            };
            Ok(Response::from_parts(head, body))
        };
        let outcome = tokio::time::timeout(timeout, exchange).await;
        let outcome = outcome.unwrap_or(Err(Error::Timeout));
        metrics::record(
            &method,
            &uri,
            host.as_ref().and_then(|host| host.to_str().ok()),
            outcome.as_ref().ok().map(Response::status),
            started.elapsed(),
        );
        outcome
    }
}

const OVERSIZED: &str = "length limit exceeded";

/// Turns a body that was too large into an error.
fn whole(response: Response<Option<Bytes>>) -> Result<Response<Bytes>, Error> {
    let (head, body) = response.into_parts();
    let body = body.ok_or_else(|| Error::Transport(OVERSIZED.to_owned()))?;
    Ok(Response::from_parts(head, body))
}

/// The innermost reason, as Go words it.
fn reason(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    let text = innermost.to_string();
    let known = [
        ("UnknownIssuer", "certificate signed by unknown authority"),
        ("BadSignature", "certificate signed by unknown authority"),
        (
            "certificate expired",
            "certificate has expired or is not yet valid",
        ),
        (
            "not valid for name",
            "certificate is not valid for any names, or not for this one",
        ),
        (
            "NotValidForName",
            "certificate is not valid for any names, or not for this one",
        ),
    ];
    match known.iter().find(|(ours, _)| text.contains(ours)) {
        Some((_, theirs)) => format!("tls: failed to verify certificate: x509: {theirs}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::limits::REQUEST_BODY_BYTES_MAX;

    #[tokio::test]
    async fn response_head_may_repeat_a_whole_object() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::get(format!("http://{}", listener.local_addr().unwrap()));
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            _ = stream.read(&mut [0; 1024]).await;
            let object = "a".repeat(REQUEST_BODY_BYTES_MAX);
            _ = stream
                .write_all(format!("HTTP/1.1 200 OK\r\nobject: {object}\r\n\r\nok").as_bytes())
                .await;
        };
        let key = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
        let tls = trust::config(key.cert.pem().as_bytes()).unwrap();
        let client = Client::new(HttpsConnector::from((Dial { services: None }, tls)));
        let fetch = client.fetch(request.body(Bytes::new()).unwrap(), Duration::from_secs(600), 2);
        assert_eq!(tokio::join!(fetch, serve).0.unwrap().body(), "ok");
    }
}
