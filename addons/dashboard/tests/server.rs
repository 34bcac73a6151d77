//! The dashboard's server in front of a mock API server that echoes each request.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};

use clap::Parser;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use keelson_base::{Shutdown, accept, tls};
use keelson_dashboard::{Flags, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const TOKEN: (&str, &str) = ("authorization", "Bearer token");
const EXEC: &str = "/kubernetes/api/v1/namespaces/a/pods/b/exec?command=sh";
const PROTOCOLS: &str = "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.dG9rZW4";

fn certificate(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    tls::certificate_in(dir, name, vec!["127.0.0.1".to_owned()]).unwrap()
}

/// Accepts an upgrade, then sends the request's header names and echoes all bytes.
fn upgrade(request: Request<Incoming>) -> http::Result<Response<String>> {
    let mut names: Vec<_> = request.headers().keys().map(ToString::to_string).collect();
    names.sort();
    tokio::spawn(async move {
        let stream = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
        let (mut reader, mut writer) = tokio::io::split(stream);
        writer.write_all(names.join(" ").as_bytes()).await.unwrap();
        tokio::io::copy(&mut reader, &mut writer).await.ok();
    });
    Response::builder()
        .status(101)
        .header("connection", "upgrade")
        .header("upgrade", "websocket")
        .header("set-cookie", "a=b")
        .body(String::new())
}

async fn echo(request: Request<Incoming>) -> http::Result<Response<String>> {
    if request.headers().contains_key("upgrade") {
        return upgrade(request);
    }
    let (head, body) = request.into_parts();
    let headers = head.headers.iter();
    let mut lines: Vec<_> = headers
        .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
        .collect();
    lines.sort();
    lines.insert(
        0,
        format!("{} {}", head.method, head.uri.path_and_query().unwrap()),
    );
    lines.push(text(body).await);
    Response::builder()
        .status(201)
        .header("set-cookie", "a=b")
        .body(lines.join("\n"))
}

async fn text(body: Incoming) -> String {
    String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap()
}

async fn start_api_server(dir: &Path) -> String {
    let (cert, key) = certificate(dir, "api");
    let acceptor = TlsAcceptor::from(
        tls::ServerTls {
            cert,
            key,
            client_ca: None,
        }
        .config(&["h2", "http/1.1"])
        .unwrap(),
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(accept(listener, 8, Shutdown::default(), move |stream| {
        let handshake = acceptor.accept(stream);
        async move {
            let Ok(stream) = handshake.await else { return };
            let builder = Builder::new(TokioExecutor::new());
            builder
                .serve_connection_with_upgrades(TokioIo::new(stream), service_fn(echo))
                .await
                .ok();
        }
    }));
    url
}

struct Dashboard {
    dir: tempfile::TempDir,
    url: String,
}

impl Dashboard {
    /// Starts a dashboard that trusts the CA of the named certificate.
    async fn start(trusted: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = certificate(dir.path(), "dashboard");
        let flags = Flags::parse_from([
            "keelson-dashboard",
            "--secure-port=0",
            &format!("--server={}", start_api_server(dir.path()).await),
            &format!(
                "--certificate-authority={}",
                certificate(dir.path(), trusted).0.display()
            ),
            &format!("--tls-cert-file={}", cert.display()),
            &format!("--tls-private-key-file={}", key.display()),
        ]);
        let server = Server::bind(&flags).await.unwrap();
        let url = format!("https://{}", server.address().unwrap());
        tokio::spawn(server.serve(Shutdown::default()));
        Self { dir, url }
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response<String> {
        let (head, body) = self.request(method, path, headers, body).await.into_parts();
        Response::from_parts(head, text(body).await)
    }

    /// Uses HTTP/1.1 for upgrades and HTTP/2 otherwise, as browsers do.
    async fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response<Incoming> {
        let tls = tls::client_config(&self.dir.path().join("dashboard.crt"), None).unwrap();
        let https = hyper_rustls::HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only();
        let https = match headers.iter().any(|(name, _)| *name == "upgrade") {
            true => https.enable_http1().build(),
            false => https.enable_http2().build(),
        };
        let client = Client::builder(TokioExecutor::new()).build(https);
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = client.request(request.body(body.to_owned()).unwrap()).await;
        response.unwrap()
    }

    async fn open_terminal(&self, path: &str, origin: &str, protocols: &str) -> Response<Incoming> {
        let headers = [
            ("connection", "Upgrade"),
            ("upgrade", "websocket"),
            ("origin", origin),
            ("sec-websocket-protocol", protocols),
            ("cookie", "session=1"),
            ("impersonate-user", "admin"),
        ];
        let present: Vec<_> = headers
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .collect();
        self.request("GET", path, &present, "").await
    }
}

fn policy(response: &Response<String>) -> &str {
    response.headers()["content-security-policy"].to_str().unwrap()
}

#[tokio::test]
async fn forwards_the_token_and_no_other_identity() {
    let dashboard = Dashboard::start("api").await;
    let headers = [
        TOKEN,
        ("content-type", "application/merge-patch+json"),
        ("cookie", "session=1"),
        ("impersonate-user", "admin"),
        ("x-remote-user", "admin"),
        ("x-forwarded-for", "unknown"),
    ];
    let response = dashboard
        .send("PATCH", "/kubernetes/api/v1/nodes/a%2Fb?pretty=1", &headers, "{}")
        .await;
    let expected = [
        "PATCH /api/v1/nodes/a%2Fb?pretty=1",
        "authorization: Bearer token",
        "content-length: 2",
        "content-type: application/merge-patch+json",
        concat!("user-agent: keelson-dashboard/", env!("CARGO_PKG_VERSION")),
        "x-forwarded-for: 127.0.0.1",
        "{}",
    ];
    assert_eq!(response.body(), &expected.join("\n"));
    assert_eq!(response.status(), 201);
    assert!(!response.headers().contains_key("set-cookie"));
    assert!(policy(&response).contains("sandbox"));
}

#[tokio::test]
async fn refuses_and_counts_requests_without_a_token() {
    let dashboard = Dashboard::start("api").await;
    assert_eq!(
        dashboard
            .send("GET", "/kubernetes/version", &[], "")
            .await
            .status(),
        401
    );
    let metrics = dashboard.send("GET", "/metrics", &[], "").await.into_body();
    assert!(
        metrics.contains("keelson_dashboard_api_requests_total{code=\"401\"} 1"),
        "{metrics}"
    );
}

#[tokio::test]
async fn limits_request_bodies() {
    let dashboard = Dashboard::start("api").await;
    for (size, code) in [(16 * 1024, 201), (3 << 20, 201), ((3 << 20) + 1, 413)] {
        let body = "x".repeat(size);
        let response = dashboard.send("PUT", "/kubernetes/api", &[TOKEN], &body).await;
        assert_eq!(response.status(), code);
        assert_eq!(response.body().ends_with(&body), code == 201);
    }
}

#[tokio::test]
async fn relays_a_terminal_with_no_identity_but_the_token() {
    let dashboard = Dashboard::start("api").await;
    let response = dashboard.open_terminal(EXEC, &dashboard.url, PROTOCOLS).await;
    assert_eq!(response.status(), 101);
    assert!(!response.headers().contains_key("set-cookie"));
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    stream.write_all(b": typed").await.unwrap();
    let expected = "connection host sec-websocket-protocol upgrade user-agent x-forwarded-for: typed";
    let mut received = vec![0; expected.len()];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(String::from_utf8(received).unwrap(), expected);
}

#[tokio::test]
async fn refuses_websockets_of_other_origins_without_a_token_or_to_other_paths() {
    let dashboard = Dashboard::start("api").await;
    let (own, plain) = (dashboard.url.as_str(), dashboard.url.replace("https", "http"));
    for (path, origin, protocols, code) in [
        (EXEC, "", PROTOCOLS, 403),
        (EXEC, "null", PROTOCOLS, 403),
        (EXEC, "https://127.0.0.1", PROTOCOLS, 403),
        (EXEC, &plain, PROTOCOLS, 403),
        (EXEC, own, "v5.channel.k8s.io", 401),
        (EXEC, own, "base64url.bearer.authorization.k8s.io.", 401),
        (
            "/kubernetes/api/v1/namespaces/a/pods/b/proxy/exec",
            own,
            PROTOCOLS,
            404,
        ),
    ] {
        let response = dashboard.open_terminal(path, origin, protocols).await;
        assert_eq!(response.status(), code, "{path} {origin} {protocols}");
    }
}

#[tokio::test]
async fn sends_nothing_to_an_untrusted_server() {
    let dashboard = Dashboard::start("other").await;
    assert_eq!(
        dashboard
            .send("GET", "/kubernetes/api", &[TOKEN], "")
            .await
            .status(),
        503
    );
}

#[tokio::test]
async fn serves_only_the_embedded_files() {
    let dashboard = Dashboard::start("api").await;
    let page = dashboard.send("GET", "/", &[], "").await;
    assert_eq!(page.body(), include_str!("../web/index.html"));
    assert!(policy(&page).contains("trusted-types 'none'") && !policy(&page).contains("unsafe"));
    for (method, path, code) in [
        ("GET", "/api/client.js", 200),
        ("HEAD", "/", 200),
        ("GET", "/healthz", 200),
        ("GET", "/types.d.ts", 404),
        ("POST", "/", 405),
    ] {
        assert_eq!(
            dashboard.send(method, path, &[], "").await.status(),
            code,
            "{method} {path}"
        );
    }
}

#[tokio::test]
async fn answers_while_another_source_floods_the_port() {
    let dashboard = Dashboard::start("api").await;
    let port: u16 = dashboard.url.rsplit(':').next().unwrap().parse().unwrap();
    let mut held = Vec::new();
    for _ in 0..300 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        held.push(socket.connect(([127, 0, 0, 1], port).into()).await.unwrap());
    }
    assert_eq!(dashboard.send("GET", "/healthz", &[], "").await.status(), 200);
    // No timeout made the room: the newest connection is still open.
    let newest = held.pop().unwrap().into_std().unwrap();
    let unread = newest.peek(&mut [0]).unwrap_err();
    assert_eq!(unread.kind(), std::io::ErrorKind::WouldBlock);
    held[0].readable().await.unwrap();
    assert_eq!(held[0].try_read(&mut [0]).unwrap_or(0), 0, "the oldest is closed");
}
