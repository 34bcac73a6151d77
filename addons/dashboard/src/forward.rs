//! Forwards the page's requests to the API server and streams the responses back.

use std::net::IpAddr;

use bytes::Bytes;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, USER_AGENT, WARNING,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keelson_base::dial::Connector;
use keelson_base::listener::{HEADER_LIST_BYTES_MAX, HEADERS_MAX};
use keelson_machinery::Status;
use rustls::ClientConfig;

use crate::{limits, terminal};

/// The API server's paths appear below this one.
pub const PREFIX: &str = "/kubernetes/";

/// The first path segments that are forwarded.
const ROOTS: [&str; 4] = ["api", "apis", "readyz", "version"];
const METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
];
/// All other headers are dropped, including cookies, impersonation and redirects.
const REQUEST_HEADERS: [HeaderName; 3] = [ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE];
const RESPONSE_HEADERS: [HeaderName; 3] = [CONTENT_TYPE, CONTENT_ENCODING, WARNING];

type Outgoing = Either<Full<Bytes>, Incoming>;
type ApiClient = Client<HttpsConnector<Connector>, Outgoing>;

/// The API clients of one browser connection. Sharing them would let one user's watches use up the streams of all.
pub struct Forwarder {
    client: ApiClient,
    /// Speaks only HTTP/1.1, which can be upgraded.
    terminal_client: ApiClient,
    server: Authority,
    peer: IpAddr,
}

impl Forwarder {
    /// Connects on first use.
    pub fn new(server: Authority, tls: ClientConfig, peer: IpAddr) -> Self {
        let tcp = Connector::new(limits::CONNECT_TIMEOUT);
        let https = || {
            HttpsConnectorBuilder::new()
                .with_tls_config(tls.clone())
                .https_only()
        };
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .http1_max_headers(HEADERS_MAX)
            .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
            .http2_keep_alive_interval(limits::PING_INTERVAL)
            .http2_initial_stream_window_size(limits::STREAM_BUFFER_BYTES)
            .http2_max_send_buf_size(limits::BUFFERED_BODY_BYTES_MAX);
        Self {
            client: builder.build(https().enable_all_versions().wrap_connector(tcp.clone())),
            terminal_client: builder.build(https().enable_http1().wrap_connector(tcp)),
            server,
            peer,
        }
    }

    pub async fn forward(&self, mut request: Request<Incoming>) -> Result<Response<Incoming>, Status> {
        let browser = terminal::is_websocket(request.headers()).then(|| hyper::upgrade::on(&mut request));
        let response = tokio::time::timeout(limits::RESPONSE_TIMEOUT, self.send(request)).await;
        let mut response = response.map_err(|_| Status::timeout("the API server did not respond", 1))??;
        let kept = match browser.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            Some(browser) => {
                tokio::spawn(terminal::relay(browser, hyper::upgrade::on(&mut response)));
                &terminal::RESPONSE_HEADERS[..]
            }
            None => &RESPONSE_HEADERS[..],
        };
        *response.headers_mut() = select(response.headers(), kept);
        Ok(response)
    }

    async fn send(&self, request: Request<Incoming>) -> Result<Response<Incoming>, Status> {
        let outgoing = plan_request(&request, &self.server, self.peer)?;
        let client = match terminal::is_websocket(request.headers()) {
            true => &self.terminal_client,
            false => &self.client,
        };
        let body = limit_body(request.into_body()).await?;
        client.request(outgoing.map(|()| body)).await.map_err(|error| {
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
    let (method, headers) = (request.method(), request.headers());
    let target = request.uri().path_and_query();
    let target = target.and_then(|target| target.as_str().strip_prefix(PREFIX));
    let target = target.ok_or_else(Status::no_such_path)?;
    let kept = if terminal::is_websocket(headers) {
        terminal::check(request, target)?;
        select(headers, &terminal::REQUEST_HEADERS)
    } else {
        let mut kept = select(headers, &REQUEST_HEADERS);
        kept.insert(
            AUTHORIZATION,
            bearer_token(headers).ok_or_else(Status::unauthorized)?,
        );
        kept
    };
    if !METHODS.contains(method) {
        return Err(Status::method_not_allowed(format!(
            "the dashboard does not forward {method} requests"
        )));
    }
    if !ROOTS.contains(&target.split(['/', '?']).next().unwrap_or_default()) {
        return Err(Status::no_such_path());
    }
    let mut outgoing = Request::builder()
        .method(method)
        .uri(format!("https://{server}/{target}"))
        .header(
            USER_AGENT,
            concat!("keelson-dashboard/", env!("CARGO_PKG_VERSION")),
        )
        .header("x-forwarded-for", peer.to_canonical().to_string())
        .body(())
        .map_err(|error| Status::bad_request(error.to_string()))?;
    outgoing.headers_mut().extend(kept);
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
        .flat_map(|name| {
            headers
                .get_all(name)
                .iter()
                .map(|value| (name.clone(), value.clone()))
        })
        .collect()
}

/// A large body that states its length is streamed, so that it takes no memory before the API server has checked the token.
async fn limit_body(body: Incoming) -> Result<Outgoing, Status> {
    match body.size_hint().exact() {
        Some(length) if length > limits::BODY_BYTES_MAX as u64 => {
            return Err(Status::request_entity_too_large(limits::BODY_BYTES_MAX));
        }
        Some(length) if length > limits::BUFFERED_BODY_BYTES_MAX as u64 => return Ok(Either::Right(body)),
        _ => {}
    }
    match Limited::new(body, limits::BUFFERED_BODY_BYTES_MAX)
        .collect()
        .await
    {
        Ok(body) => Ok(Either::Left(Full::new(body.to_bytes()))),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(Status::request_entity_too_large(limits::BUFFERED_BODY_BYTES_MAX))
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
            ("TRACE", "/kubernetes/api/v1/nodes/a", "Bearer token", 405),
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
