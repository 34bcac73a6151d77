//! The policy on real loopback sockets.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Empty, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;

use super::{Policy, accept};
use crate::Shutdown;

const SHORT: Duration = Duration::from_millis(300);
const NEVER: Duration = Duration::from_secs(3600);
/// Only keeps a failing test from hanging.
const PATIENCE: Duration = Duration::from_secs(30);

/// A body that echoes the request's.
struct Echo(Incoming);

impl Body for Echo {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }
}

async fn handle(request: Request<Incoming>) -> Response<Either<Full<Bytes>, Echo>> {
    let mut response = Response::new(Either::Left(Full::from("done")));
    match request.uri().path() {
        "/401" => *response.status_mut() = StatusCode::UNAUTHORIZED,
        "/echo" => *response.body_mut() = Either::Right(Echo(request.into_body())),
        "/upgrade" => {
            *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            *response.body_mut() = Either::Left(Full::default());
            tokio::spawn(async move {
                let io = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
                let (mut reader, mut writer) = tokio::io::split(io);
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
            });
        }
        _ => {}
    }
    response
}

fn policy(connections_max: usize, timeout: Duration) -> Policy {
    Policy {
        header_timeout: timeout,
        idle_timeout: timeout,
        close_timeout: SHORT,
        ..Policy::new(connections_max)
    }
}

async fn start(policy: Policy) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(accept(
        listener,
        policy,
        Shutdown::default(),
        |stream, connection| async move {
            connection.serve_http(stream, handle).await;
        },
    ));
    address
}

async fn connect(host: u8, server: SocketAddr, sent: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let mut stream = socket.connect(server).await.unwrap();
    stream.write_all(sent.as_bytes()).await.unwrap();
    stream
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let byte = tokio::time::timeout(PATIENCE, stream.read_u8()).await;
        text.push(byte.unwrap().unwrap().into());
    }
    text
}

/// Everything that the server sends before it closes the connection.
async fn read_to_close(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    // A reset is a close too.
    let _ = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut bytes))
        .await
        .unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn upgraded(host: u8, server: SocketAddr) -> TcpStream {
    let request = "GET /upgrade HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n";
    let mut stream = connect(host, server, request).await;
    read_until(&mut stream, "\r\n\r\n").await;
    stream.write_all(b"up").await.unwrap();
    read_until(&mut stream, "up").await;
    stream
}

async fn connect_http2(server: SocketAddr) -> (SendRequest<Empty<Bytes>>, JoinHandle<hyper::Result<()>>) {
    let io = TokioIo::new(connect(1, server, "").await);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
    (sender, tokio::spawn(connection))
}

fn get(path: &str) -> Request<Empty<Bytes>> {
    Request::get(format!("http://localhost{path}"))
        .body(Empty::new())
        .unwrap()
}

#[tokio::test]
async fn answers_another_source_while_one_holds_all_it_may() {
    let server = start(policy(8, NEVER)).await;
    let mut held = Vec::new();
    for _ in 0..32 {
        held.push(connect(2, server, "GET / HT").await);
    }
    let mut other = connect(3, server, "GET / HTTP/1.1\r\n\r\n").await;
    assert!(read_until(&mut other, "done").await.starts_with("HTTP/1.1 200"));
    for stream in &mut held[..28] {
        assert_eq!(read_to_close(stream).await, "");
    }
}

#[tokio::test]
async fn upgraded_connections_count_and_can_be_evicted() {
    let mut policy = policy(2, NEVER);
    policy.per_source_max = 2;
    let server = start(policy).await;
    let (mut first, mut second) = (upgraded(2, server).await, upgraded(2, server).await);
    assert_eq!(read_to_close(&mut connect(2, server, "").await).await, "");
    let _other = upgraded(3, server).await;
    assert_eq!(read_to_close(&mut second).await, "");
    first.write_all(b"alive").await.unwrap();
    read_until(&mut first, "alive").await;
}

#[tokio::test]
async fn closes_silent_slow_and_idle_connections() {
    let server = start(policy(16, SHORT)).await;
    let mut streams = Vec::new();
    for sent in [
        "",
        "GET / HTTP/1.1\r\nHost: loc",
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\n\r\nGET / HT",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
    ] {
        streams.push(connect(1, server, sent).await);
    }
    let mut answered = Vec::new();
    for stream in &mut streams {
        answered.push(read_to_close(stream).await.contains("done"));
    }
    assert_eq!(answered, [false, false, true, true, false]);
}

#[tokio::test]
async fn idle_timeout_spares_streams_and_upgrades() {
    let server = start(policy(16, SHORT)).await;
    let mut streaming = connect(
        1,
        server,
        "POST /echo HTTP/1.1\r\nContent-Length: 100\r\n\r\nearly",
    )
    .await;
    read_until(&mut streaming, "early").await;
    let mut tunnel = upgraded(1, server).await;
    // Each of these outlasts the timeout once.
    for _ in 0..3 {
        read_to_close(&mut connect(1, server, "").await).await;
    }
    for stream in [&mut streaming, &mut tunnel] {
        stream.write_all(b"late").await.unwrap();
        read_until(stream, "late").await;
    }
}

#[tokio::test]
async fn closes_after_401_on_both_protocols() {
    let server = start(policy(16, NEVER)).await;
    let requests = "GET /401 HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\n\r\n";
    let text = read_to_close(&mut connect(1, server, requests).await).await;
    assert!(
        text.contains("connection: close") && !text.contains("200 OK"),
        "{text}"
    );

    let (mut sender, connection) = connect_http2(server).await;
    assert_eq!(sender.send_request(get("/")).await.unwrap().status(), 200);
    let refusal = sender.send_request(get("/401")).await.unwrap();
    assert_eq!(refusal.status(), 401);
    assert_eq!(refusal.collect().await.unwrap().to_bytes(), "done");
    let _ = tokio::time::timeout(PATIENCE, connection).await.unwrap();
    assert!(sender.send_request(get("/")).await.is_err());
}

#[tokio::test]
async fn drops_http2_client_that_ignores_goaway() {
    let server = start(policy(16, NEVER)).await;
    let mut stream = connect(1, server, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    let requests = async {
        for id in (1u32..).step_by(2) {
            // A HEADERS frame that ends its stream: GET, http, /401.
            let frame = [
                b"\0\0\x08\x01\x05",
                &id.to_be_bytes()[..],
                b"\x82\x86\x04\x04/401",
            ]
            .concat();
            if stream.write_all(&frame).await.is_err() {
                return id;
            }
            tokio::time::sleep(SHORT / 10).await;
        }
        unreachable!()
    };
    assert!(tokio::time::timeout(PATIENCE, requests).await.unwrap() > 1);
}

#[tokio::test]
async fn proxy_can_keep_connections_after_401() {
    let mut policy = policy(16, NEVER);
    policy.close_after_401 = false;
    let requests = "GET /401 HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\n\r\n";
    read_until(&mut connect(1, start(policy).await, requests).await, "200 OK").await;
}

#[tokio::test]
async fn handshake_times_out() {
    let mut policy = Policy::new(1);
    policy.handshake_timeout = Duration::from_millis(1);
    let connection = super::ConnectionLimiter::new(policy)
        .admit(([127, 0, 0, 1], 1).into())
        .unwrap();
    let stalled = std::future::pending::<Result<(), Infallible>>();
    assert!(connection.handshake(stalled).await.is_none());
}

#[tokio::test]
async fn accepts_a_thousand_headers() {
    let server = start(policy(8, NEVER)).await;
    let headers = "group: a-name-of-a-group\r\n".repeat(1000);
    let mut stream = connect(1, server, &format!("GET / HTTP/1.1\r\n{headers}\r\n")).await;
    assert_eq!(read_until(&mut stream, "\r\n").await, "HTTP/1.1 200 OK\r\n");

    let (mut sender, _connection) = connect_http2(server).await;
    let mut request = get("/");
    for _ in 0..1000 {
        let value = http::HeaderValue::from_static("a-name-of-a-group");
        request.headers_mut().append("group", value);
    }
    assert_eq!(
        sender.send_request(request).await.unwrap().status(),
        StatusCode::OK
    );
}
