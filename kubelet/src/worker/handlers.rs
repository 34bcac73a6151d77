//! Exec, HTTP, TCP and gRPC handlers for lifecycle hooks and probes. Callers set the deadlines.

use super::http_exchange::{self, Exchange};
use crate::resources::activity::ACTIVITY;
use crate::resources::cri::{self, Cri};
use crate::rules::http_get::{self, HOOK_AGENT};
use crate::settings::limits;
use http_body_util::{BodyExt, Empty};
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, LifecycleHandler};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_base::dial;
use rustls_pki_types::ServerName;
use std::borrow::Cow;
use std::time::Duration;
use url::{Position, Url};

pub(super) const PROBE_AGENT: &str = concat!("kube-probe/1.", keelson_base::kubernetes_minor!());
pub(super) const FALLBACK_REASON: &str = "LifecycleHTTPFallback";
const REDIRECTS_MAX: usize = 10;

/// Why a hook or a probe failed, in the words of upstream's clients.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}", cri::describe(.0))]
    Runtime(#[from] tonic::Status),
    #[error("command '{command}' exited with {code}: {output}")]
    Exit {
        command: String,
        code: i32,
        output: String,
    },
    #[error("invalid handler: tcpSocket is not supported in lifecycle hooks")]
    TcpHook,
    #[error("port {0:?} not found in the container")]
    PortName(String),
    #[error("invalid port number: {0}")]
    PortNumber(i32),
    #[error("dial tcp {}: {}", .0, os_text(.1))]
    Dial(String, std::io::Error),
    #[error("Get \"{url}\": {source}")]
    Get { url: String, source: Box<Error> },
    #[error(transparent)]
    Url(#[from] url::ParseError),
    #[error("failed to parse Location header: {0}")]
    Location(url::ParseError),
    #[error("stopped after {REDIRECTS_MAX} redirects")]
    Redirects,
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    ServerName(#[from] rustls_pki_types::InvalidDnsNameError),
    #[error("http: server gave HTTP response to HTTPS client")]
    NotTls,
    #[error(transparent)]
    Handshake(std::io::Error),
    #[error("EOF")]
    Eof,
    #[error("{}", keelson_base::error::chain(.0))]
    Http(#[from] hyper::Error),
    #[error("unsupported transfer encoding: {0:?}")]
    TransferEncoding(http::HeaderValue),
    #[error(transparent)]
    GrpcAddress(tonic::transport::Error),
    #[error("timeout: failed to connect service \"{0}\": {1}")]
    GrpcConnect(String, tonic::transport::Error),
    #[error("this server does not implement the grpc health protocol (grpc.health.v1.Health): {}", .0.message())]
    GrpcUnimplemented(tonic::Status),
    #[error("service unhealthy (responded with {:?}): {}", .0.code(), .0.message())]
    GrpcFailed(tonic::Status),
    #[error("service unhealthy (responded with \"{0}\")")]
    NotServing(&'static str),
}

impl Error {
    /// Whether the node lacked the means to connect, which says nothing about the container.
    pub(super) fn is_local(&self) -> bool {
        let lacks_resources = |error: &std::io::Error| {
            matches!(
                error.raw_os_error(),
                Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
            )
        };
        match self {
            Self::Get { source, .. } => source.is_local(),
            Self::Dial(_, error) => lacks_resources(error),
            Self::GrpcConnect(_, error) => {
                let causes = std::iter::successors(std::error::Error::source(error), |&cause| cause.source());
                causes
                    .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
                    .any(lacks_resources)
            }
            _ => false,
        }
    }
}

/// The answer to an HTTP request: status and the head of the body.
pub struct HttpAnswer {
    pub status: u16,
    pub body: String,
    /// Why the body could not be read to its end or to the limit.
    pub(super) body_error: Option<String>,
}

/// Runs a lifecycle hook. Returns the message of a `LifecycleHTTPFallback` event, if one is due.
pub(crate) async fn run_hook(
    cri: &Cri,
    id: &str,
    container: &Container,
    hook: &LifecycleHandler,
    ip: &str,
) -> Result<Option<String>, Error> {
    if let Some(exec) = &hook.exec {
        let command = exec.command.clone().unwrap_or_default();
        let answer = cri.exec_sync(id, command.clone(), 0).await?;
        if answer.exit_code != 0 {
            let output = String::from_utf8_lossy(&answer.stderr).into_owned();
            return Err(Error::Exit {
                command: command.join(" "),
                code: answer.exit_code,
                output,
            });
        }
        return Ok(None);
    }
    if hook.tcp_socket.is_some() {
        return Err(Error::TcpHook);
    }
    if let Some(sleep) = &hook.sleep {
        tokio::time::sleep(Duration::from_secs(sleep.seconds.max(0).unsigned_abs())).await;
    }
    match &hook.http_get {
        Some(get) => http_hook(container, get, ip).await,
        None => Ok(None),
    }
}

/// A hook succeeds once it is answered, whatever the status code. As upstream, HTTPS falls back to HTTP.
async fn http_hook(container: &Container, get: &HTTPGetAction, ip: &str) -> Result<Option<String>, Error> {
    match http_get(container, get, ip, HOOK_AGENT).await {
        Err(Error::Get { source, .. }) if matches!(*source, Error::NotTls) => {
            let mut plain = HTTPGetAction {
                scheme: None,
                ..get.clone()
            };
            if let Some(headers) = &mut plain.http_headers {
                headers.retain(|header| !header.name.eq_ignore_ascii_case("authorization"));
            }
            http_get(container, &plain, ip, HOOK_AGENT).await?;
            ACTIVITY.http_fallbacks.inc();
            let host = get.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(ip);
            let address = join(host, port(container, &get.port)?);
            Ok(Some(format!(
                "request to HTTPS lifecycle hook {address} got HTTP response, retry with HTTP succeeded"
            )))
        }
        outcome => outcome.map(|_| None),
    }
}

/// The number of a port that may be a name.
pub(crate) fn port(container: &Container, port: &IntOrString) -> Result<u16, Error> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let named = container
                .ports
                .iter()
                .flatten()
                .find(|port| port.name.as_deref() == Some(name));
            named
                .map(|port| port.container_port)
                .or_else(|| name.parse().ok())
                .ok_or_else(|| Error::PortName(name.clone()))?
        }
    };
    u16::try_from(number)
        .ok()
        .filter(|number| *number > 0)
        .ok_or(Error::PortNumber(number))
}

pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Connects and closes.
pub(crate) async fn tcp(host: &str, port: u16) -> Result<(), Error> {
    let address = join(host, port);
    dial::connect(&address)
        .await
        .map(drop)
        .map_err(|e| Error::Dial(address, e))
}

/// Requests a URL of the container and reads the reply.
pub(crate) async fn http_get(
    container: &Container,
    get: &HTTPGetAction,
    ip: &str,
    agent: &str,
) -> Result<HttpAnswer, Error> {
    Ok(read(final_reply(container, get, ip, agent).await?).await)
}

/// Follows redirects to the same host, and returns the last reply without reading its body.
pub(super) async fn final_reply(
    container: &Container,
    get: &HTTPGetAction,
    ip: &str,
    agent: &str,
) -> Result<Exchange, Error> {
    let host = get.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(ip);
    let scheme = get.scheme.as_deref().unwrap_or("HTTP");
    let mut target = http_get::target(get.path.as_deref().unwrap_or_default());
    let mut shown = http_get::shown_target(get.path.as_deref().unwrap_or_default());
    let text = format!(
        "{}://{}{shown}",
        scheme.to_lowercase(),
        join(host, port(container, &get.port)?),
    );
    let fail = |error| Error::Get {
        url: text.clone(),
        source: Box::new(error),
    };
    let mut url = Url::parse(&text).map_err(|e| fail(e.into()))?;
    let (mut referer, mut last_location) = (None, String::new());
    let mut get = Cow::Borrowed(get);
    for _ in 0..REDIRECTS_MAX {
        let reply = request(&url, &target, &get, agent, referer.as_deref())
            .await
            .map_err(fail)?;
        let is_redirect = matches!(reply.0.status().as_u16(), 301..=303 | 307 | 308);
        let header = reply
            .0
            .headers()
            .get(http::header::LOCATION)
            .filter(|_| is_redirect);
        let Some(location) = header.and_then(|value| value.to_str().ok()).map(str::to_owned) else {
            return Ok(reply);
        };
        let next = match url.join(&location) {
            Ok(next) if next.host() == url.host() => next,
            // For Go an empty host is another host.
            Ok(_) | Err(url::ParseError::EmptyHost) => return Ok(reply),
            Err(error) => return Err(fail(Error::Location(error))),
        };
        // As in Go, only a relative redirect keeps the handler's own Host header.
        if Url::parse(&location).is_ok()
            && let Some(headers) = &mut get.to_mut().http_headers
        {
            headers.retain(|header| !header.name.eq_ignore_ascii_case("host"));
        }
        let is_downgrade = url.scheme() == "https" && next.scheme() == "http";
        referer = (!is_downgrade).then(|| format!("{}{shown}", &url[..Position::BeforePath]));
        target = next[Position::BeforePath..Position::AfterQuery].to_owned();
        next[Position::BeforePath..].clone_into(&mut shown);
        (url, last_location) = (next, location);
    }
    Err(Error::Get {
        url: last_location,
        source: Box::new(Error::Redirects),
    })
}

async fn request(
    url: &Url,
    target: &str,
    get: &HTTPGetAction,
    agent: &str,
    referer: Option<&str>,
) -> Result<Exchange, Error> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let address = join(host, url.port_or_known_default().unwrap_or_default());
    let mut request = http::Request::get(target);
    for (name, value) in http_get::headers(get, &address, agent, referer) {
        request = request.header(name, value.as_bytes());
    }
    let request = request.body(Empty::new())?;
    let stream = dial::connect(&address)
        .await
        .map_err(|e| Error::Dial(address, e))?;
    // Hooks have no timeout, so only keepalive notices a peer that has vanished.
    keelson_base::socket::long_lived(&stream);
    if url.scheme() != "https" {
        return check_reply(http_exchange::over_http1(stream, request).await);
    }
    let name = ServerName::try_from(host.to_owned())?;
    // As upstream, only probes offer HTTP/2.
    let connector = tokio_rustls::TlsConnector::from(super::probe_tls::config(agent != HOOK_AGENT));
    let stream = connector.connect(name, stream).await.map_err(handshake_error)?;
    if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
        let request = http_exchange::for_http2(request)?;
        return check_reply(http_exchange::over_http2(stream, request).await);
    }
    check_reply(http_exchange::over_http1(stream, request).await)
}

fn handshake_error(error: std::io::Error) -> Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => Error::NotTls,
        _ => Error::Handshake(error),
    }
}

fn check_reply(exchange: hyper::Result<Exchange>) -> Result<Exchange, Error> {
    let exchange = exchange.map_err(|error| match error.is_incomplete_message() {
        true => Error::Eof,
        false => error.into(),
    })?;
    if let Some(encoding) = exchange.0.headers().get(http::header::TRANSFER_ENCODING)
        && !encoding.as_bytes().eq_ignore_ascii_case(b"chunked")
    {
        return Err(Error::TransferEncoding(encoding.clone()));
    }
    Ok(exchange)
}

/// Reads a reply's body up to the limit.
pub(super) async fn read((reply, _connection): Exchange) -> HttpAnswer {
    let (head, mut body) = reply.into_parts();
    let (mut bytes, mut body_error) = (Vec::new(), None);
    while bytes.len() < limits::PROBE_BODY_BYTES_MAX && body_error.is_none() {
        match body.frame().await {
            Some(Ok(frame)) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(error)) => body_error = Some(keelson_base::error::chain(&error)),
            None => break,
        }
    }
    bytes.truncate(limits::PROBE_BODY_BYTES_MAX);
    HttpAnswer {
        status: head.status.as_u16(),
        body: String::from_utf8_lossy(&bytes).into_owned(),
        body_error,
    }
}

/// An OS error in the words of Go's net package.
fn os_text(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        std::io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        std::io::ErrorKind::TimedOut => "i/o timeout".into(),
        _ => error.to_string(),
    }
}

/// `grpc.health.v1.Health/Check`.
pub(crate) async fn grpc(host: &str, port: u16, service: &str) -> Result<(), Error> {
    #[derive(Clone, PartialEq, prost::Message)]
    struct HealthCheckRequest {
        #[prost(string, tag = "1")]
        service: String,
    }
    #[derive(Clone, PartialEq, prost::Message)]
    struct HealthCheckResponse {
        #[prost(int32, tag = "1")]
        status: i32,
    }
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", join(host, port)))
        .and_then(|endpoint| endpoint.user_agent(PROBE_AGENT))
        .map_err(Error::GrpcAddress)?;
    let unreachable = |error| Error::GrpcConnect(join(host, port), error);
    let channel = endpoint
        .connect_with_connector(dial::Connector::default())
        .await
        .map_err(unreachable)?;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.map_err(unreachable)?;
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let request = tonic::Request::new(HealthCheckRequest {
        service: service.to_owned(),
    });
    let answer = client
        .unary(request, path, codec)
        .await
        .map_err(|s| match s.code() {
            tonic::Code::Unimplemented => Error::GrpcUnimplemented(s),
            _ => Error::GrpcFailed(s),
        })?;
    match answer.into_inner().status {
        1 => Ok(()),
        status => Err(Error::NotServing(match status {
            2 => "NOT_SERVING",
            3 => "SERVICE_UNKNOWN",
            _ => "UNKNOWN",
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    async fn serve_redirects(listener: tokio::net::TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let answer = match head.split(' ').nth(1).unwrap() {
                "/local" => "302 Found\r\nLocation: /failing",
                "/remote" => "302 Found\r\nLocation: http://other.invalid/",
                "/hostless" => "302 Found\r\nLocation: https:///",
                "/loop" => "302 Found\r\nLocation: /loop",
                "/folded" => "200 OK\r\nPolicy: a;\r\n  b",
                "/short" => "200 OK\r\nContent-Length: 10",
                "/gzip" => "200 OK\r\nTransfer-Encoding: gzip",
                "/spaces" => "200 OK\r\nA : b\r\nC D: e",
                _ => "500 Internal Server Error",
            };
            stream
                .write_all(format!("HTTP/1.1 {answer}\r\n\r\n").as_bytes())
                .await
                .unwrap();
        }
    }

    #[tokio::test]
    async fn follows_redirects_only_to_the_same_host() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(serve_redirects(listener));
        for (path, status) in [
            ("/local", Some(500)),
            ("remote", Some(302)),
            ("/hostless", Some(302)),
            ("/loop", None),
        ] {
            let get = serde_json::from_value(serde_json::json!({"path": path, "port": port})).unwrap();
            let answer = http_get(&Container::default(), &get, "127.0.0.1", "test").await;
            assert_eq!(answer.ok().map(|answer| answer.status), status, "{path}");
        }
    }

    #[tokio::test]
    async fn accepts_the_unusual_headers_that_go_accepts() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(serve_redirects(listener));
        for path in ["/folded", "/spaces"] {
            let get = serde_json::from_value(serde_json::json!({"path": path, "port": port})).unwrap();
            let answer = http_get(&Container::default(), &get, "127.0.0.1", "test").await;
            assert_eq!(answer.unwrap().status, 200, "{path}");
        }
    }

    #[tokio::test]
    async fn sends_header_values_that_are_not_ascii() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(serve_redirects(listener));
        let headers = serde_json::json!([{"name": "X-City", "value": "Zürich"}]);
        let get = serde_json::json!({"path": "/folded", "port": port, "httpHeaders": headers});
        let get = serde_json::from_value(get).unwrap();
        let answer = http_get(&Container::default(), &get, "127.0.0.1", "test").await;
        assert_eq!(answer.unwrap().status, 200);
    }

    #[tokio::test]
    async fn reports_bodies_that_cannot_be_read() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(serve_redirects(listener));
        for (path, is_broken) in [("/folded", Some(false)), ("/short", Some(true)), ("/gzip", None)] {
            let get = serde_json::from_value(serde_json::json!({"path": path, "port": port})).unwrap();
            let answer = http_get(&Container::default(), &get, "127.0.0.1", "test").await;
            assert_eq!(
                answer.ok().map(|answer| answer.body_error.is_some()),
                is_broken,
                "{path}"
            );
        }
    }
}
