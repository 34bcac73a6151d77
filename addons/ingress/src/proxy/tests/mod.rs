//! Sends real traffic through the proxy to backends on loopback.

mod access;
mod balancing;
mod combinations;
mod compatibility;
mod framing;
mod gateways;
mod hops;
mod login;
mod metrics;
mod responses;
mod streams;
mod tls;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::ByteString;
use keelson_base::metrics::Registry;
use keelson_client::Key;
use serde_json::{Value, from_value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use crate::credentials::Credentials;
use crate::flags::Flags;
use crate::ingress::Table;
use crate::ingress::tests::{annotated, ingress, table, tls_secret, with_annotations, with_tls};
use crate::routing::options::secrets::Purpose;

struct Proxy {
    registry: Registry,
    shared: Arc<Shared>,
    server: Arc<Server>,
    http: SocketAddr,
    https: SocketAddr,
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn web() -> Value {
    ingress("one/web", "a.test", &["/"])
}

impl Proxy {
    async fn start(flags: &str, ingress: Value, endpoints: &[SocketAddr]) -> Self {
        Self::with_table(flags, table(&[ingress]), |_| endpoints.to_vec()).await
    }

    /// `endpoints` has the addresses of each Service.
    async fn with_table(flags: &str, table: Table, endpoints: impl Fn(&Key) -> Vec<SocketAddr>) -> Self {
        let flags = Flags::parse_from(format!("test --workers=1 {flags}").split_whitespace());
        let registry = Registry::default();
        let shared = Arc::new(Shared::new(&flags, &registry).unwrap());
        let server = Server::start(&shared, flags.workers).unwrap();
        let ((plain, http), (secure, https)) = (listener().await, listener().await);
        server.listen(plain, false);
        server.listen(secure, true);
        let service = from_value(json!({"spec": {"ports": [{"port": 80}]}})).unwrap();
        let slice = |to: SocketAddr| {
            let endpoints = json!([{"addresses": [to.ip()]}]);
            let slice =
                json!({"addressType": "IPv4", "ports": [{"port": to.port()}], "endpoints": endpoints});
            Arc::new(from_value(slice).unwrap())
        };
        for backend in table.tenants.values().flat_map(|tenant| tenant.backends.values()) {
            let slices = Vec::from_iter(endpoints(&backend.service).into_iter().map(slice));
            backend.update(Some(&service), &slices);
        }
        shared.state.set_table(table);
        Self {
            registry,
            shared,
            server,
            http,
            https,
        }
    }

    /// Gives the proxy this data for every Secret that an annotation names.
    fn provide(&self, entries: &[(&str, &str)]) {
        let data = entries
            .iter()
            .map(|(key, value)| ((*key).to_owned(), ByteString(value.as_bytes().into())));
        let data = data.collect();
        for (_, reference) in self.shared.table().references() {
            let credentials = crate::credentials::load(reference.purpose, &data).unwrap();
            self.shared
                .state
                .set_credentials(reference.clone(), Some(credentials));
        }
    }

    async fn open(&self, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        stream
            .write_all(text.replace('\n', "\r\n").as_bytes())
            .await
            .unwrap();
        stream
    }

    /// `rest` holds further headers, the empty line and the body.
    async fn send(&self, line: &str, rest: &str) -> TcpStream {
        self.open(&format!(
            "{line} HTTP/1.1\nHost: A.test:8080\nConnection: close\n{rest}"
        ))
        .await
    }

    async fn ask(&self, line: &str, rest: &str) -> String {
        read_all(self.send(line, rest).await).await
    }
}

async fn read_all(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    // A reset ends the stream as well.
    _ = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut bytes))
        .await
        .unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Accepts a connection and reads a request head from it.
async fn next_request(backend: &TcpListener) -> TcpStream {
    let (mut stream, _) = backend.accept().await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream
}

/// A backend that streams the request back: its head as `seen-*` headers, its body and trailers unchanged.
async fn echo() -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(keelson_base::accept(
        listener,
        100,
        Default::default(),
        |stream| async {
            let port = stream.peer_addr().unwrap().port();
            let respond = move |request: Request<Incoming>| async move {
                let mut response = Response::builder()
                    .header("seen-uri", request.uri().to_string())
                    .header("seen-port", port);
                for (name, value) in request.headers() {
                    response = response.header(format!("seen-{name}"), value);
                }
                response.body(request.into_body())
            };
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            _ = builder
                .serve_connection(TokioIo::new(stream), hyper::service::service_fn(respond))
                .await;
        },
    ));
    address
}

/// A backend that answers every request with `respond` applied to its head.
async fn scripted(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        loop {
            answer(listener.accept().await.unwrap().0, &respond).await;
        }
    });
    address
}

/// `respond` returns the status and what follows the status line.
async fn answer(mut stream: impl AsyncReadExt + AsyncWriteExt + Unpin, respond: impl Fn(&str) -> String) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return };
        head.push(byte);
    }
    let response = respond(&String::from_utf8(head).unwrap()).replacen('\n', "\nConnection: close\n", 1);
    _ = stream
        .write_all(format!("HTTP/1.1 {response}").replace('\n', "\r\n").as_bytes())
        .await;
    _ = stream.shutdown().await;
}

#[track_caller]
fn assert_has(response: &str, parts: &[&str]) {
    for part in parts {
        assert!(response.contains(part), "{part:?} is not in {response}");
    }
}

#[tokio::test]
async fn replaces_forwarding_and_hop_by_hop_headers() {
    let proxy = Proxy::start("", web(), &[echo().await]).await;
    let rest = "X-Forwarded-For: client\nX_Forwarded_Host: client\nForwarded: client\nProxy: client\n\
        Connection: x-hop, x-real-ip\nX-Hop: client\nUpgrade: h2c\nContent-Length: 5\n\nhello";
    let response = proxy.ask("POST /a%2Fb?c=d", rest).await;
    assert_has(
        &response,
        &[
            "200 OK",
            "seen-uri: /a%2Fb?c=d",
            "seen-host: A.test:8080",
            "seen-x-forwarded-for: 127.0.0.1",
            "seen-x-real-ip: 127.0.0.1",
            "seen-x-forwarded-proto: http\r",
            "seen-x-forwarded-port: 8080",
            "\r\nhello",
        ],
    );
    assert!(
        !response.contains("client") && !response.contains("h2c"),
        "{response}"
    );
    assert_has(
        &proxy
            .ask("GET /", "Transfer-Encoding: chunked\n\n5\nhello\n0\n\n")
            .await,
        &["hello"],
    );
    assert_has(&proxy.ask("GET /", "Host: b.test\n\n").await, &["400 Bad"]);
    assert_has(&proxy.ask("CONNECT a.test:80", "\n").await, &["400 Bad"]);
}

#[test]
fn only_trusted_proxies_name_the_client() {
    let client = |peer: &str, list: &str| {
        let headers = HeaderMap::from_iter([("x-forwarded-for".parse().unwrap(), list.parse().unwrap())]);
        let peer = headers::Origin::new(peer.parse().unwrap(), false);
        peer.resolve(&headers, &["10.0.0.0/8".parse().unwrap()])
            .map(|origin| origin.ip.to_string())
    };
    assert_eq!(
        client("::ffff:10.0.0.1", "192.0.2.1, 192.0.2.2, 10.0.0.2").unwrap(),
        "192.0.2.2"
    );
    assert_eq!(client("192.0.2.9", "10.0.0.2").unwrap(), "192.0.2.9");
    assert_eq!(client("10.0.0.1", "unknown"), None);
}

#[tokio::test]
async fn applies_annotations() {
    let backend = [echo().await];
    let rewriting = annotated(ingress("one/web", "", &["/app(.*)"]), "rewrite-target", "/v1/$1");
    for (ingress, line, expected) in [
        (
            rewriting.clone(),
            "GET /APPa%20%3Fb?c",
            "seen-uri: /v1/a%20%3Fb?c",
        ),
        (rewriting, "GET /app../private", "400 Bad"),
        (
            with_tls(web(), "a.test"),
            "GET /a?b",
            "location: https://a.test/a?b",
        ),
        (
            with_tls(web(), "a.test"),
            "GET /.well-known/acme-challenge/a",
            "200 OK",
        ),
        (
            annotated(with_tls(web(), "a.test"), "ssl-redirect", "false"),
            "GET /",
            "200 OK",
        ),
        (
            annotated(web(), "whitelist-source-range", "10.0.0.0/8"),
            "GET /",
            "403 Forbidden",
        ),
        (
            annotated(web(), "whitelist-source-range", "10.0.0.0/8, 127.0.0.1"),
            "GET /",
            "200 OK",
        ),
        (
            annotated(web(), "denylist-source-range", "127.0.0.0/8"),
            "GET /",
            "403 Forbidden",
        ),
        (annotated(web(), "auth-type", "basic"), "GET /", "403 Forbidden"),
    ] {
        assert_has(
            &Proxy::start("", ingress, &backend).await.ask(line, "\n").await,
            &[expected],
        );
    }
}

#[tokio::test]
async fn enforces_protections_in_the_forms_of_ingress_nginx() {
    let backend = [echo().await];
    for (name, value, expected) in [
        ("rewrite-target", "/public$uri", "seen-uri: /public/admin?a\r"),
        (
            "rewrite-target",
            "/public?via=ingress",
            "seen-uri: /public?via=ingress&a\r",
        ),
        ("rewrite-target", "/", "seen-uri: /admin?a\r"),
        ("force-ssl-redirect", "1", "location: https://a.test/admin?a"),
        ("haproxy.org/ssl-redirect", "true", "308 Permanent"),
        ("proxy-body-size", "1Ki", "HTTP/1.1 413"),
        ("proxy-body-size", "1025b", "200 OK"),
        ("denylist-source-range", "::ffff:127.0.0.1", "403 Forbidden"),
        (
            "permanent-redirect",
            "https://b.test$request_uri",
            "location: https://b.test/admin?a",
        ),
        ("temporal-redirect", "https://b.test", "302 Found"),
        (
            "configuration-snippet",
            "more_set_headers 'Server: shop';",
            "server: shop",
        ),
        ("limit-whitelist", "10.0.0.0/8", "server: keelson"),
    ] {
        let proxy = Proxy::start("", annotated(web(), name, value), &backend).await;
        let rest = format!("Content-Length: 1025\n\n{}", "x".repeat(1025));
        assert_has(&proxy.ask("POST /admin?a", &rest).await, &[expected]);
    }
}

#[tokio::test]
async fn limits_each_clients_rate_and_concurrency() {
    let slow = annotated(annotated(web(), "limit-rpm", "1"), "limit-burst-multiplier", "1");
    let exempt = annotated(slow.clone(), "limit-whitelist", "127.0.0.1");
    for (ingress, last) in [(slow, "from this client"), (exempt, "200 OK")] {
        let proxy = Proxy::start("", ingress, &[echo().await]).await;
        for expected in ["200 OK", "200 OK", last] {
            assert_has(&proxy.ask("GET /", "\n").await, &[expected]);
        }
    }
    let (backend, address) = listener().await;
    let proxy = Proxy::start("", annotated(web(), "limit-connections", "1"), &[address]).await;
    let _client = proxy.send("GET /", "\n").await;
    let _pending = next_request(&backend).await;
    assert_has(
        &proxy.ask("GET /", "\n").await,
        &["503 Service", "from this client"],
    );
}

#[tokio::test]
async fn reuses_backend_connections() {
    let proxy = Proxy::start("", web(), &[echo().await]).await;
    let mut ports = std::collections::HashSet::new();
    for _ in 0..10 {
        let response = proxy.ask("POST /", "Content-Length: 1\n\nx").await;
        ports.insert(
            response
                .lines()
                .find(|line| line.starts_with("seen-port"))
                .unwrap()
                .to_owned(),
        );
    }
    assert!(ports.len() < 10, "{ports:?}");
}

#[tokio::test]
async fn streams_grpc_both_ways_over_tls_with_the_hosts_certificate() {
    let ingress = annotated(with_tls(web(), "a.test"), "backend-protocol", "GRPC");
    let proxy = Proxy::start("", ingress, &[echo().await]).await;
    let key = crate::certificate::load(&tls_secret("a.test")).unwrap();
    let roots = keelson_base::tls::ServerRoots::new(key.cert.clone()).unwrap();
    proxy.shared.state.set_credentials(
        Purpose::Certificate.of(&Key::new("one", "tls")),
        Some(Credentials::Certificate {
            key: Arc::new(key),
            version: 0,
        }),
    );
    let mut config = keelson_base::tls::client_config_for(roots, None).unwrap();
    config.alpn_protocols = vec!["h2".into()];
    let stream = TcpStream::connect(proxy.https).await.unwrap();
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect("a.test".try_into().unwrap(), stream)
        .await
        .unwrap();
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);

    let (mut frames, body) = futures::channel::mpsc::unbounded::<Result<Frame<Bytes>, Infallible>>();
    let request = Request::post("https://a.test/Echo/Chat").header("te", "trailers");
    let mut response = client
        .send_request(request.body(StreamBody::new(body)).unwrap())
        .await
        .unwrap();
    assert_eq!(response.headers()["seen-te"], "trailers");
    assert_eq!(response.headers()["seen-x-forwarded-proto"], "https");
    for message in ["before a change", "after it"] {
        frames.send(Ok(Frame::data(message.into()))).await.unwrap();
        assert_eq!(
            response.frame().await.unwrap().unwrap().into_data().unwrap(),
            message
        );
        proxy.shared.state.set_table(Table::default());
    }
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    frames.send(Ok(Frame::trailers(trailers.clone()))).await.unwrap();
    assert_eq!(response.collect().await.unwrap().trailers(), Some(&trailers));
}

#[tokio::test]
async fn reaches_tls_backends_and_joins_http2_cookies() {
    let inner = Proxy::start("", web(), &[echo().await]).await;
    for (protocol, cookie) in [("HTTPS", "seen-cookie: b=2"), ("GRPCS", "seen-cookie: a=1; b=2")] {
        let outer = Proxy::start("", annotated(web(), "backend-protocol", protocol), &[inner.https]).await;
        assert_has(
            &outer.ask("GET /a", "Cookie: a=1\nCookie: b=2\n\n").await,
            &["seen-uri: /a", "proto: https", cookie],
        );
    }
}

#[tokio::test]
async fn websocket_survives_a_configuration_change() {
    let (backend, address) = listener().await;
    tokio::spawn(async move {
        let (sink, stream) = tokio_tungstenite::accept_async(backend.accept().await.unwrap().0)
            .await
            .unwrap()
            .split();
        _ = stream.forward(sink).await;
    });
    let proxy = Proxy::start("", web(), &[address]).await;
    let (mut socket, _) = tokio_tungstenite::client_async("ws://a.test/", proxy.open("").await)
        .await
        .unwrap();
    proxy.shared.state.set_table(Table::default());
    assert_has(&proxy.ask("GET /", "\n").await, &["404 Not"]);
    socket.send("hello".into()).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap().to_text().unwrap(), "hello");
}

#[tokio::test]
async fn skips_endpoints_that_refuse_connections() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = closed.local_addr().unwrap();
    for (endpoints, expected) in [
        (vec![closed, echo().await], "hello"),
        (vec![closed], "502 Bad"),
        (vec![], "503 Service"),
    ] {
        let proxy = Proxy::start("", web(), &endpoints).await;
        for _ in 0..2 {
            assert_has(
                &proxy.ask("POST /", "Content-Length: 5\n\nhello").await,
                &[expected],
            );
        }
    }
}

#[tokio::test]
async fn repeats_an_unanswered_get_but_not_a_post() {
    let (backend, address) = listener().await;
    let proxy = Proxy::start("", web(), &[address]).await;
    let post = proxy.send("POST /", "\n").await;
    drop(next_request(&backend).await);
    assert_has(&read_all(post).await, &["502 Bad"]);
    let get = proxy.send("GET /", "\n").await;
    drop(next_request(&backend).await);
    next_request(&backend)
        .await
        .write_all(b"HTTP/1.0 200 OK\r\n\r\nhello")
        .await
        .unwrap();
    assert_has(&read_all(get).await, &["HTTP/1.1 200 OK", "hello"]);
}

#[tokio::test]
async fn limits_request_bodies_of_known_and_unknown_length() {
    let (_silent, address) = listener().await;
    let proxy = Proxy::start("", annotated(web(), "proxy-body-size", "4"), &[address]).await;
    for rest in [
        "Content-Length: 5\n\n",
        "Transfer-Encoding: chunked\n\n5\nhello\n0\n\n",
    ] {
        assert_has(&proxy.ask("POST /", rest).await, &["HTTP/1.1 413"]);
    }
}

#[tokio::test]
async fn silent_backends_and_clients_time_out() {
    let (_silent, address) = listener().await;
    let impatient = annotated(web(), "proxy-read-timeout", "1");
    assert_has(
        &Proxy::start("", impatient.clone(), &[address])
            .await
            .ask("GET /", "\n")
            .await,
        &["504 Gateway"],
    );
    let stalled = Proxy::start("", impatient, &[echo().await])
        .await
        .ask("POST /", "Transfer-Encoding: chunked\n\n1\nx\n")
        .await;
    assert!(
        !stalled.ends_with("\r\n0\r\n\r\n"),
        "a truncated response looks complete: {stalled}"
    );
    let proxy = Proxy::start("--idle-timeout=100ms --max-connections=1", web(), &[]).await;
    for stream in [proxy.open("").await, proxy.open("GET / HTTP/1.1\nHost:").await] {
        assert_eq!(read_all(stream).await, "");
    }
}

#[tokio::test]
async fn answers_another_source_while_one_holds_every_connection() {
    let (backend, address) = listener().await;
    let proxy = Proxy::start("--max-connections=4 --idle-timeout=1h", web(), &[address]).await;
    let mut held = Vec::new();
    for _ in 0..4 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let mut stream = socket.connect(proxy.http).await.unwrap();
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
            .await
            .unwrap();
        held.push((stream, next_request(&backend).await));
    }
    assert_has(&proxy.ask("GET /..", "\n").await, &["400 Bad"]);
    let closed = held.iter_mut().map(|(stream, _)| Box::pin(stream.read_u8()));
    assert!(futures::future::select_all(closed).await.0.is_err());
}

#[tokio::test]
async fn forwards_queries_with_quotes_on_a_reused_connection() {
    let proxy = Proxy::start("", web(), &[echo().await]).await;
    let first = "PUT /?a=\"1\" HTTP/1.1\nHost: a.test\nContent-Length: 8\n\nGET /?\"x";
    let second = "GET /?b={\"c\":<2>} HTTP/1.1\nHost: a.test\nConnection: close\n\n";
    let responses = read_all(proxy.open(&format!("{first}{second}")).await).await;
    assert_has(
        &responses,
        &[
            "seen-uri: /?a=%221%22",
            "GET /?\"x",
            "seen-uri: /?b={%22c%22:%3C2%3E}",
        ],
    );
}

#[tokio::test]
async fn sheds_excess_requests_and_finishes_open_ones_at_shutdown() {
    let (backend, address) = listener().await;
    let proxy = Proxy::start("--max-requests=1", web(), &[address]).await;
    let client = proxy.open("GET / HTTP/1.1\nHost: a.test\n\n").await;
    let mut pending = next_request(&backend).await;
    assert_has(&proxy.ask("GET /", "\n").await, &["too many requests"]);
    let mut drained = std::pin::pin!(proxy.server.drain());
    assert!(futures::poll!(&mut drained).is_pending());
    pending
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert_has(&read_all(client).await, &["204 No"]);
    drained.await;
    assert_eq!(proxy.shared.metrics.in_flight.get(), 0);
}
