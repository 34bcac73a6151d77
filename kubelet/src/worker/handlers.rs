//! Exec, HTTP, TCP and gRPC handlers for lifecycle hooks and probes. Callers set the deadlines.

use crate::resources::cri::{self, Cri};
use crate::settings::limits;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, LifecycleHandler};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use rustls_pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use url::{Position, Url};

const HOOK_AGENT: &str = "kube-lifecycle/1.36";
const NOT_TLS: &str = "http: server gave HTTP response to HTTPS client";
const REDIRECTS_MAX: usize = 10;

/// The answer to an HTTP request: status and the head of the body.
pub struct HttpAnswer {
    pub status: u16,
    pub body: String,
    location: Option<String>,
}

/// Runs a lifecycle hook; the error is what its event and log say.
pub async fn run_hook(
    cri: &Cri,
    id: &str,
    container: &Container,
    hook: &LifecycleHandler,
    ip: &str,
) -> Result<(), String> {
    if let Some(exec) = &hook.exec {
        let command = exec.command.clone().unwrap_or_default();
        let answer = cri
            .exec_sync(id, command.clone(), 0)
            .await
            .map_err(|s| cri::describe(&s))?;
        if answer.exit_code != 0 {
            let output = String::from_utf8_lossy(&answer.stderr).into_owned();
            return Err(format!(
                "command '{}' exited with {}: {output}",
                command.join(" "),
                answer.exit_code
            ));
        }
        return Ok(());
    }
    if hook.tcp_socket.is_some() {
        return Err("invalid handler: tcpSocket is not supported in lifecycle hooks".into());
    }
    if let Some(sleep) = &hook.sleep {
        tokio::time::sleep(Duration::from_secs(sleep.seconds.max(0).unsigned_abs())).await;
        return Ok(());
    }
    if let Some(get) = &hook.http_get {
        http_hook(container, get, ip).await?;
    }
    Ok(())
}

/// A hook succeeds once it is answered, whatever the status code. As upstream, HTTPS falls back to HTTP.
async fn http_hook(container: &Container, get: &HTTPGetAction, ip: &str) -> Result<HttpAnswer, String> {
    match http_get(container, get, ip, HOOK_AGENT).await {
        Err(error) if error.ends_with(NOT_TLS) => {
            tracing::warn!(
                container = container.name,
                "an HTTPS lifecycle hook reached a plain HTTP port; retrying over HTTP"
            );
            let mut plain = HTTPGetAction {
                scheme: None,
                ..get.clone()
            };
            if let Some(headers) = &mut plain.http_headers {
                headers.retain(|header| !header.name.eq_ignore_ascii_case("authorization"));
            }
            http_get(container, &plain, ip, HOOK_AGENT).await
        }
        outcome => outcome,
    }
}

/// The number of a port that may be a name.
pub fn port(container: &Container, port: &IntOrString) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(n) => Some(*n),
        IntOrString::String(name) => match container
            .ports
            .iter()
            .flatten()
            .find(|p| p.name.as_deref() == Some(name))
        {
            Some(p) => Some(p.container_port),
            None => name.parse().ok(),
        },
    };
    number
        .and_then(|n| u16::try_from(n).ok())
        .filter(|n| *n > 0)
        .ok_or_else(|| "couldn't find port: intstr in container".to_owned())
}

pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Connects and closes.
pub async fn tcp(host: &str, port: u16) -> Result<(), String> {
    let address = join(host, port);
    TcpStream::connect(&address)
        .await
        .map(drop)
        .map_err(|e| format!("dial tcp {address}: {}", os_text(&e)))
}

/// Requests a URL of the container and follows redirects to the same host.
pub async fn http_get(
    container: &Container,
    get: &HTTPGetAction,
    ip: &str,
    agent: &str,
) -> Result<HttpAnswer, String> {
    let host = get.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(ip);
    let scheme = get.scheme.as_deref().unwrap_or("HTTP");
    let path = get.path.as_deref().unwrap_or_default();
    let text = format!(
        "{}://{}/{}",
        scheme.to_lowercase(),
        join(host, port(container, &get.port)?),
        path.strip_prefix('/').unwrap_or(path)
    );
    let fail = |why: String| format!("Get \"{text}\": {why}");
    let mut url = Url::parse(&text).map_err(|e| fail(e.to_string()))?;
    for _ in 0..REDIRECTS_MAX {
        let answer = request(&url, get, agent).await.map_err(fail)?;
        let location = answer
            .location
            .as_ref()
            .filter(|_| matches!(answer.status, 301..=303 | 307 | 308));
        match location.map(|location| url.join(location)) {
            Some(Ok(next)) if next.host() == url.host() => url = next,
            Some(Err(error)) => return Err(fail(format!("failed to parse Location header: {error}"))),
            _ => return Ok(answer),
        }
    }
    Err(fail(format!("stopped after {REDIRECTS_MAX} redirects")))
}

async fn request(url: &Url, get: &HTTPGetAction, agent: &str) -> Result<HttpAnswer, String> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let address = join(host, url.port_or_known_default().unwrap_or_default());
    let mut request = http::Request::get(&url[Position::BeforePath..Position::AfterQuery]);
    let headers = get.http_headers.as_deref().unwrap_or_default();
    for header in headers {
        request = request.header(&header.name, &header.value);
    }
    for (name, value) in [
        ("Host", address.as_str()),
        ("User-Agent", agent),
        ("Accept", "*/*"),
        ("Connection", "close"),
    ] {
        if !headers
            .iter()
            .any(|header| header.name.eq_ignore_ascii_case(name))
        {
            request = request.header(name, value);
        }
    }
    let request = request.body(Empty::new()).map_err(|e| e.to_string())?;
    let stream = TcpStream::connect(&address)
        .await
        .map_err(|e| format!("dial tcp {address}: {}", os_text(&e)))?;
    // Hooks have no timeout, so only keepalive notices a peer that has vanished.
    keelson_base::socket::long_lived(&stream);
    if url.scheme() != "https" {
        return exchange(stream, request).await;
    }
    let name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
    let stream = tokio_rustls::TlsConnector::from(unverified())
        .connect(name, stream)
        .await;
    exchange(stream.map_err(|e| handshake_text(&e))?, request).await
}

fn handshake_text(error: &std::io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => NOT_TLS.into(),
        _ => error.to_string(),
    }
}

async fn exchange<S>(stream: S, request: http::Request<Empty<bytes::Bytes>>) -> Result<HttpAnswer, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|e| e.to_string())?;
    let driver = tokio::spawn(connection);
    let answer = sender.send_request(request).await;
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => {
            driver.abort();
            return Err(if error.is_incomplete_message() {
                "EOF".into()
            } else {
                error.to_string()
            });
        }
    };
    let status = answer.status().as_u16();
    let location = answer
        .headers()
        .get(http::header::LOCATION)
        .and_then(|value| value.to_str().ok())
        .map(str::to_owned);
    let body = Limited::new(answer.into_body(), limits::PROBE_BODY_BYTES_MAX)
        .collect()
        .await;
    driver.abort();
    let body = body
        .map(|b| String::from_utf8_lossy(&b.to_bytes()).into_owned())
        .unwrap_or_default();
    Ok(HttpAnswer {
        status,
        body,
        location,
    })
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

/// As upstream, probes do not verify server certificates.
fn unverified() -> Arc<rustls::ClientConfig> {
    static CONFIG: std::sync::LazyLock<Arc<rustls::ClientConfig>> = std::sync::LazyLock::new(|| {
        let config = keelson_base::any_server_config(None);
        Arc::new(config.expect("it depends on no file"))
    });
    CONFIG.clone()
}

/// `grpc.health.v1.Health/Check`.
pub async fn grpc(host: &str, port: u16, service: &str) -> Result<(), String> {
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
        .map_err(|e| e.to_string())?;
    let unreachable = |e: &dyn std::error::Error| {
        format!("timeout: failed to connect service \"{}\": {e}", join(host, port))
    };
    let channel = endpoint.connect().await.map_err(|e| unreachable(&e))?;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.map_err(|e| unreachable(&e))?;
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let request = tonic::Request::new(HealthCheckRequest {
        service: service.to_owned(),
    });
    let answer = client
        .unary(request, path, codec)
        .await
        .map_err(|s| match s.code() {
            tonic::Code::Unimplemented => {
                "this server does not implement the grpc health protocol (grpc.health.v1.Health): ".to_owned()
                    + s.message()
            }
            code => format!("service unhealthy (responded with {code:?}): {}", s.message()),
        })?;
    match answer.into_inner().status {
        1 => Ok(()),
        status => Err(format!(
            "service unhealthy (responded with \"{}\")",
            match status {
                2 => "NOT_SERVING",
                3 => "SERVICE_UNKNOWN",
                _ => "UNKNOWN",
            }
        )),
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
                "/loop" => "302 Found\r\nLocation: /loop",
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
        for (path, status) in [("/local", Some(500)), ("remote", Some(302)), ("/loop", None)] {
            let get = serde_json::from_value(serde_json::json!({"path": path, "port": port})).unwrap();
            let answer = http_get(&Container::default(), &get, "127.0.0.1", "test").await;
            assert_eq!(answer.ok().map(|answer| answer.status), status, "{path}");
        }
    }
}
