//! HTTP requests with a time limit and a bounded response, to the CA and to the nodes.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::Connect;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::{TokioExecutor, TokioIo};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use jiff::Timestamp;
use keelson_base::dial;
use keelson_base::tls::{ServerRoots, TlsError, client_config_for};
use parking_lot::Mutex;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use super::limits::{CONNECT_TIMEOUT, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX};
use crate::routing::settings::acme::Issuer;

type Connector = BoxCloneSyncService<http::Uri, TokioIo<tokio::net::TcpStream>, BoxError>;
type Body = BodyWrapper<Bytes>;
pub type ToDirectory = Transport<HttpsConnector<Connector>>;
pub type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub struct Transport<C> {
    client: Client<C, Body>,
    /// Shared by clones, because the ACME library does not pass on the headers of an error.
    requested_wait: Arc<Mutex<Option<Duration>>>,
    last_retry_after: Arc<Mutex<Option<Duration>>>,
}

impl<C: Connect + Clone + Send + Sync + 'static> Transport<C> {
    /// Requests are few, so each has a connection of its own and none can meet a dead one.
    pub fn new(connector: C) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        Self {
            client: builder.pool_max_idle_per_host(0).build(connector),
            requested_wait: Arc::default(),
            last_retry_after: Arc::default(),
        }
    }

    /// The `Retry-After` of the last response that reported a rate limit or an overload.
    pub fn requested_wait(&self) -> Option<Duration> {
        *self.requested_wait.lock()
    }

    /// The `Retry-After` of the last response, whatever its status.
    pub fn last_retry_after(&self) -> Option<Duration> {
        *self.last_retry_after.lock()
    }

    pub async fn send(&self, request: Request<Body>, bytes_max: usize) -> Result<Response<Bytes>, BoxError> {
        let (head, body) = tokio::time::timeout(REQUEST_TIMEOUT, self.client.request(request))
            .await??
            .into_parts();
        let wait = retry_after(&head.headers, Timestamp::now());
        *self.last_retry_after.lock() = wait;
        if matches!(
            head.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        ) {
            *self.requested_wait.lock() = wait;
        }
        let body = tokio::time::timeout(REQUEST_TIMEOUT, Limited::new(body, bytes_max).collect()).await??;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

pub fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let value = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let time = jiff::fmt::rfc2822::DateTimeParser::new()
        .parse_timestamp(value)
        .ok()?;
    time.duration_since(now).try_into().ok()
}

/// Reads the host's roots from disk, unless the setting has its own.
pub fn to_directory(issuer: &Issuer) -> Result<ToDirectory, TlsError> {
    let roots = issuer.roots().unwrap_or_else(ServerRoots::system);
    let tcp = dial::Connector::new(CONNECT_TIMEOUT);
    let tcp = match issuer.proxy() {
        Some(proxy) => Connector::new(Tunnel::new(proxy, tcp).map_err(BoxError::from)),
        None => Connector::new(tcp.map_err(BoxError::from)),
    };
    let tls = HttpsConnectorBuilder::new().with_tls_config(client_config_for(roots, None)?);
    Ok(Transport::new(
        tls.https_only().enable_http1().wrap_connector(tcp),
    ))
}

impl HttpClient for ToDirectory {
    fn request(
        &self,
        request: Request<Body>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let response = transport.send(request, RESPONSE_BYTES_MAX).await;
            let (parts, body) = response.map_err(instant_acme::Error::Other)?.into_parts();
            let body = Box::new(body);
            Ok(BytesResponse { parts, body })
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, BufReader};

    use super::*;

    #[tokio::test]
    async fn reaches_the_directory_through_the_proxy() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let issuer = |login| {
            Issuer::parse(&format!(
                "directory: https://{address}\nproxy: http://{login}{address}"
            ))
        };
        assert!(issuer("a:b@").is_err());
        let transport = to_directory(&issuer("").unwrap()).unwrap();
        let request = Request::get(format!("https://{address}"))
            .body(Body::default())
            .unwrap();
        let first_line = async {
            BufReader::new(listener.accept().await?.0)
                .lines()
                .next_line()
                .await
        };
        let (_, line) = tokio::join!(transport.send(request, 1), first_line);
        assert_eq!(line.unwrap(), Some(format!("CONNECT {address} HTTP/1.1")));
    }
}
