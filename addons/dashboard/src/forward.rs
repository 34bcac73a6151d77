//! Forwards the page's requests to the API server and streams the responses back.

use std::net::IpAddr;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, USER_AGENT};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keelson_machinery::Status;
use rustls::ClientConfig;

use crate::limits;

/// The API server's paths appear below this one.
pub const PREFIX: &str = "/kubernetes/";

/// The first path segments that are forwarded.
const ROOTS: [&str; 4] = ["api", "apis", "readyz", "version"];
const METHODS: [Method; 3] = [Method::GET, Method::POST, Method::PATCH];
/// All other headers are dropped, including cookies, impersonation, upgrades and redirects.
const REQUEST_HEADERS: [HeaderName; 3] = [ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE];
const RESPONSE_HEADERS: [HeaderName; 2] = [CONTENT_TYPE, CONTENT_ENCODING];

/// The API client of one browser connection. Sharing it would let one user's watches use up the streams of all.
pub struct Forwarder {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    server: Authority,
    peer: IpAddr,
}

impl Forwarder {
    /// Connects on first use.
    pub fn new(server: Authority, tls: ClientConfig, peer: IpAddr) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(limits::CONNECT_TIMEOUT));
        let https = HttpsConnectorBuilder::new().with_tls_config(tls).https_only();
        let client = Client::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .http2_keep_alive_interval(limits::PING_INTERVAL)
            .http2_initial_stream_window_size(limits::STREAM_BUFFER_BYTES)
            .build(https.enable_all_versions().wrap_connector(tcp));
        Self { client, server, peer }
    }

    pub async fn forward(&self, request: Request<Incoming>) -> Result<Response<Incoming>, Status> {
        let response = tokio::time::timeout(limits::RESPONSE_TIMEOUT, self.send(request)).await;
        let mut response = response.map_err(|_| Status::timeout("the API server did not respond", 1))??;
        *response.headers_mut() = select(response.headers(), &RESPONSE_HEADERS);
        Ok(response)
    }

    async fn send(&self, request: Request<Incoming>) -> Result<Response<Incoming>, Status> {
        let outgoing = plan_request(&request, &self.server, self.peer)?;
        let body = read_body(request.into_body()).await?;
        let response = self.client.request(outgoing.map(|()| Full::new(body))).await;
        response.map_err(|error| {
            tracing::warn!(
                error = keelson_base::error::chain(&error),
                "cannot reach the API server"
            );
            Status::service_unavailable("the dashboard cannot reach the API server")
        })
    }
}

/// Builds the request to the API server, or refuses it.
fn plan_request<B>(request: &Request<B>, server: &Authority, peer: IpAddr) -> Result<Request<()>, Status> {
    let token = bearer_token(request.headers()).ok_or_else(Status::unauthorized)?;
    let method = request.method();
    if !METHODS.contains(method) {
        return Err(Status::method_not_allowed(format!(
            "the dashboard does not forward {method} requests"
        )));
    }
    let target = request
        .uri()
        .path_and_query()
        .and_then(|target| target.as_str().strip_prefix(PREFIX))
        .filter(|target| {
            target
                .split(['/', '?'])
                .next()
                .is_some_and(|root| ROOTS.contains(&root))
        })
        .ok_or_else(Status::no_such_path)?;
    let mut outgoing = Request::builder()
        .method(method)
        .uri(format!("https://{server}/{target}"))
        .header(AUTHORIZATION, token)
        .header(
            USER_AGENT,
            concat!("keelson-dashboard/", env!("CARGO_PKG_VERSION")),
        )
        .header("x-forwarded-for", peer.to_canonical().to_string())
        .body(())
        .map_err(|error| Status::bad_request(error.to_string()))?;
    outgoing
        .headers_mut()
        .extend(select(request.headers(), &REQUEST_HEADERS));
    Ok(outgoing)
}

/// The Authorization header, if it holds a bearer token. The API server would treat any other as anonymous.
fn bearer_token(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut header = headers.get(AUTHORIZATION)?.clone();
    header.set_sensitive(true);
    let token = header.as_bytes().strip_prefix(b"Bearer ")?;
    (!token.is_empty() && token.iter().all(u8::is_ascii_graphic)).then_some(header)
}

fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    names
        .iter()
        .filter_map(|name| Some((name.clone(), headers.get(name)?.clone())))
        .collect()
}

async fn read_body(body: Incoming) -> Result<Bytes, Status> {
    match Limited::new(body, limits::BODY_BYTES_MAX).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(Status::request_entity_too_large(limits::BODY_BYTES_MAX))
        }
        Err(error) => Err(Status::bad_request(format!(
            "cannot read the request body: {error}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_requests_that_the_page_never_makes() {
        for (method, path, authorization, code) in [
            ("GET", "/kubernetes/api", "Bearer ", 401),
            ("GET", "/kubernetes/api", "Bearer  token", 401),
            ("GET", "/kubernetes/api", "Basic YTpi", 401),
            ("DELETE", "/kubernetes/api/v1/nodes/a", "Bearer token", 405),
            ("GET", "/kubernetes/metrics", "Bearer token", 404),
            ("GET", "/kubernetes//api", "Bearer token", 404),
        ] {
            let request = Request::builder()
                .method(method)
                .uri(path)
                .header(AUTHORIZATION, authorization);
            let server = Authority::from_static("localhost");
            let planned = plan_request(&request.body(()).unwrap(), &server, [127, 0, 0, 1].into());
            assert_eq!(
                planned.unwrap_err().code,
                code,
                "{method} {path} {authorization:?}"
            );
        }
    }
}
