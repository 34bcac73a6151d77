//! Whole connections: a client, the functions of this crate behind a server, and a backend that answers by script.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "streams/spdy_exec.rs"]
mod spdy_exec;
#[path = "streams/websocket.rs"]
mod websocket;

use std::net::SocketAddr;

use futures::{SinkExt as _, StreamExt as _};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keelson_machinery::Status;
use keelson_streams::{Backend, Body, Streams, Target, exec, port_forward, proxy, serve_log, serve_watch};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

#[derive(Clone, Copy)]
enum Call {
    Exec,
    PortForward,
    Proxy,
    Log,
    Watch,
}

/// Serves one call at a time on a port of its own.
async fn front(call: Call, backend: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(move |request: Request<Incoming>| async move {
                let answer: Result<Response<Body>, Status> = serve(call, backend, request).await;
                Ok::<_, std::convert::Infallible>(answer.unwrap_or_else(|status| {
                    let body = Full::new(status.message.into())
                        .map_err(|never| match never {})
                        .boxed_unsync();
                    Response::builder().status(status.code).body(body).unwrap()
                }))
            });
            let connection =
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::spawn(connection.with_upgrades());
        }
    });
    address
}

async fn serve(
    call: Call,
    backend: SocketAddr,
    request: Request<Incoming>,
) -> Result<Response<Body>, Status> {
    let path_and_query = match call {
        Call::Proxy => request
            .uri()
            .path()
            .strip_prefix("/proxy")
            .unwrap_or("")
            .to_owned(),
        _ => "/backend".to_owned(),
    };
    let backend = Backend {
        host: backend.ip().to_string(),
        port: backend.port(),
        tls: None,
    };
    let target = Target {
        backend,
        path_and_query,
    };
    match call {
        Call::Exec => {
            let streams = Streams {
                stdin: true,
                stdout: true,
                stderr: true,
                tty: false,
            };
            exec(request, target, streams).await
        }
        Call::PortForward => port_forward(request, target).await,
        Call::Proxy => proxy(request, target, "/proxy").await,
        Call::Log => serve_log(request, target).await,
        Call::Watch => serve_watch(request, futures::stream::pending(), true),
    }
}

/// A backend that takes one connection and gives it to `script` after the request's head, which it returns.
async fn backend<F, R, O>(script: F) -> (SocketAddr, tokio::task::JoinHandle<O>)
where
    F: FnOnce(String, TcpStream) -> R + Send + 'static,
    R: Future<Output = O> + Send,
    O: Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        script(read_head(&mut stream).await, stream).await
    });
    (address, task)
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

const SWITCHING: &str = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
                         X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n";

fn data(stream: u8, fin: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![0, 0, 0, stream, fin, 0, 0, payload.len() as u8];
    frame.extend_from_slice(payload);
    frame
}

/// Reads one frame: its first four bytes, flags and payload.
async fn frame(stream: &mut TcpStream) -> ([u8; 4], u8, Vec<u8>) {
    let mut head = [0; 8];
    stream.read_exact(&mut head).await.unwrap();
    let length = u32::from_be_bytes([0, head[5], head[6], head[7]]) as usize;
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await.unwrap();
    (*head.first_chunk().unwrap(), head[4], payload)
}

async fn websocket(address: SocketAddr, protocol: &str) -> tokio_tungstenite::WebSocketStream<TcpStream> {
    let mut request = format!("ws://{address}/x").into_client_request().unwrap();
    request
        .headers_mut()
        .insert("sec-websocket-protocol", protocol.parse().unwrap());
    let stream = TcpStream::connect(address).await.unwrap();
    let (client, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], protocol);
    client
}

#[tokio::test]
async fn websocket_exec_becomes_spdy() {
    let (kubelet, script) = backend(|head: String, mut stream: TcpStream| async move {
        stream.write_all(SWITCHING.as_bytes()).await.unwrap();
        for expected in [1u8, 3, 5, 7] {
            let (kind, _, payload) = frame(&mut stream).await;
            assert_eq!(kind, [0x80, 3, 0, 1]);
            assert_eq!(payload[3], expected);
        }
        let (stdin, _, input) = frame(&mut stream).await;
        assert_eq!((stdin[3], input.as_slice()), (3, b"hello".as_slice()));
        let (stdin, fin, _) = frame(&mut stream).await;
        assert_eq!((stdin[3], fin), (3, 1));
        stream
            .write_all(&[0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 8])
            .await
            .unwrap();
        let (ping, _, _) = frame(&mut stream).await;
        assert_eq!(ping, [0x80, 3, 0, 6]);
        for out in [
            data(5, 0, b"out"),
            data(7, 1, b"err"),
            data(5, 1, b""),
            data(1, 1, b"{\"status\":\"Success\"}"),
        ] {
            stream.write_all(&out).await.unwrap();
        }
        head
    })
    .await;
    let mut client = websocket(front(Call::Exec, kubelet).await, "v5.channel.k8s.io").await;
    client
        .send(Message::Binary(b"\0hello".to_vec().into()))
        .await
        .unwrap();
    client.send(Message::Binary(vec![255, 0].into())).await.unwrap();
    let mut received = Vec::new();
    while let Some(Ok(message)) = client.next().await {
        match message {
            Message::Binary(bytes) => received.push(bytes.to_vec()),
            Message::Close(_) => break,
            _ => {}
        }
    }
    assert_eq!(
        received,
        [
            b"\x01".to_vec(),
            b"\x01out".to_vec(),
            b"\x02err".to_vec(),
            b"\x03{\"status\":\"Success\"}".to_vec()
        ]
    );
    let head = script.await.unwrap().to_ascii_lowercase();
    assert!(
        head.starts_with("post /backend http/1.1") && head.contains("upgrade: spdy/3.1"),
        "{head}"
    );
}

#[tokio::test]
async fn spdy_is_piped_untouched() {
    let (kubelet, script) = backend(|head: String, mut stream: TcpStream| async move {
        stream.write_all(SWITCHING.as_bytes()).await.unwrap();
        let mut bytes = [0; 4];
        stream.read_exact(&mut bytes).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        head
    })
    .await;
    let mut client = TcpStream::connect(front(Call::PortForward, kubelet).await)
        .await
        .unwrap();
    let request = "POST /x HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer secret\r\nConnection: Upgrade\r\n\
                   Upgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    let head = read_head(&mut client).await.to_ascii_lowercase();
    assert!(
        head.starts_with("http/1.1 101") && head.contains("x-stream-protocol-version: v4"),
        "{head}"
    );
    client.write_all(b"\x80\0\xff\n").await.unwrap();
    let mut echoed = [0; 4];
    client.read_exact(&mut echoed).await.unwrap();
    assert_eq!(&echoed, b"\x80\0\xff\n");
    let head = script.await.unwrap().to_ascii_lowercase();
    assert!(
        head.contains("x-stream-protocol-version: v4") && !head.contains("secret"),
        "{head}"
    );
}

#[tokio::test]
async fn port_forward_is_unwrapped() {
    let (kubelet, script) = backend(|head: String, mut stream: TcpStream| async move {
        stream.write_all(SWITCHING.as_bytes()).await.unwrap();
        let mut bytes = [0; 4];
        stream.read_exact(&mut bytes).await.unwrap();
        stream.write_all(b"pong").await.unwrap();
        (head, bytes)
    })
    .await;
    let mut client = websocket(
        front(Call::PortForward, kubelet).await,
        "SPDY/3.1+portforward.k8s.io",
    )
    .await;
    client
        .send(Message::Binary(b"ping".to_vec().into()))
        .await
        .unwrap();
    assert_eq!(
        client.next().await.unwrap().unwrap(),
        Message::Binary(b"pong".to_vec().into())
    );
    let (head, bytes) = script.await.unwrap();
    assert_eq!(&bytes, b"ping");
    assert!(
        head.to_ascii_lowercase()
            .contains("x-stream-protocol-version: portforward.k8s.io"),
        "{head}"
    );
}

async fn fetch(address: SocketAddr, path: &str) -> (u16, String, String) {
    let mut client = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: server\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    client.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (
        head[9..12].parse().unwrap(),
        head.to_ascii_lowercase(),
        body.to_owned(),
    )
}

#[tokio::test]
async fn pages_are_proxied_with_their_links() {
    let (pod, script) = backend(|head: String, mut stream: TcpStream| async move {
        let page = "<a href=\"/rewriteme\">test</a>";
        let answer = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: {}\r\n\r\n{page}",
            page.len()
        );
        stream.write_all(answer.as_bytes()).await.unwrap();
        head
    })
    .await;
    let address = front(Call::Proxy, pod).await;
    let (code, head, _) = fetch(address, "/proxy").await;
    assert!(code == 301 && head.contains("location: /proxy/"), "{head}");
    let (code, _, body) = fetch(address, "/proxy/page").await;
    assert_eq!(
        (code, body.as_str()),
        (200, "<a href=\"/proxy/rewriteme\">test</a>")
    );
    let head = script.await.unwrap();
    assert!(head.starts_with("GET /page HTTP/1.1"), "{head}");
    let (code, _, body) = fetch(address, "/proxy/again").await;
    assert!(
        code == 503 && body.starts_with("error trying to reach service: dial tcp 127.0.0.1"),
        "{body}"
    );
}

#[tokio::test]
async fn logs_stream_and_refusals_are_told() {
    let (kubelet, _script) = backend(|_: String, mut stream: TcpStream| async move {
        let answer = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n\
            one\n\r\n4\r\ntwo\n\r\n0\r\n\r\n";
        stream.write_all(answer.as_bytes()).await.unwrap();
    })
    .await;
    let (code, _, body) = fetch(front(Call::Log, kubelet).await, "/x").await;
    assert!(
        code == 200 && body.contains("one\n") && body.contains("two\n"),
        "{body}"
    );
    let (kubelet, _script) = backend(|_: String, mut stream: TcpStream| async move {
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 7\r\n\r\nwaiting")
            .await
            .unwrap();
    })
    .await;
    let (code, _, body) = fetch(front(Call::Log, kubelet).await, "/x").await;
    assert_eq!((code, body.as_str()), (400, "waiting"));
}

#[tokio::test]
async fn streams_logs_over_websocket() {
    for (protocol, expected) in [("binary.k8s.io", "alive\n"), ("base64.binary.k8s.io", "YWxpdmUK")] {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nalive\n";
        let (kubelet, _) =
            backend(move |_, mut stream| async move { stream.write_all(response).await }).await;
        let address = front(Call::Log, kubelet).await;
        let mut request = format!("ws://{address}/log").into_client_request().unwrap();
        request
            .headers_mut()
            .insert("sec-websocket-protocol", protocol.parse().unwrap());
        let stream = TcpStream::connect(address).await.unwrap();
        let (socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        let messages: Vec<Message> = socket.take(3).map(Result::unwrap).collect().await;
        assert!(messages[0].is_empty() && messages[2].is_close());
        assert_eq!(messages[1].to_text().unwrap(), expected);
    }
}

#[tokio::test]
async fn redirects_only_get_and_head_to_the_trailing_slash() {
    for method in ["GET", "HEAD", "DELETE", "OPTIONS", "PATCH", "POST", "PUT"] {
        let (pod, _) = backend(move |head, mut stream| async move {
            assert!(head.starts_with(&format!("{method} / ")), "{head}");
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await
        })
        .await;
        let mut stream = TcpStream::connect(front(Call::Proxy, pod).await).await.unwrap();
        stream
            .write_all(format!("{method} /proxy HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut line = [0; 12];
        stream.read_exact(&mut line).await.unwrap();
        let expected = if matches!(method, "GET" | "HEAD") {
            b"301"
        } else {
            b"204"
        };
        assert_eq!(&line[9..], expected, "{method}");
    }
}

/// Sends an upgrade request and, once it is answered, a plain one on the same connection. Returns both answers.
async fn upgrade_then_get(address: SocketAddr) -> (String, String) {
    let mut client = TcpStream::connect(address).await.unwrap();
    let upgrade = "POST /x HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n";
    client.write_all(upgrade.as_bytes()).await.unwrap();
    let first = read_head(&mut client).await;
    client
        .write_all(b"GET /pods HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut second = String::new();
    client.read_to_string(&mut second).await.unwrap();
    (first, second)
}

#[tokio::test]
async fn refused_upgrade_leaves_no_tunnel() {
    let (kubelet, later) = backend(|_, mut stream| async move {
        stream
            .write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
            .await
            .unwrap();
        stream.read(&mut [0]).await.unwrap()
    })
    .await;
    let (first, second) = upgrade_then_get(front(Call::Exec, kubelet).await).await;
    assert!(first.starts_with("HTTP/1.1 403"), "{first}");
    assert!(second.ends_with("Upgrade request required"), "{second}");
    assert_eq!(later.await.unwrap(), 0);
}

#[tokio::test]
async fn redirect_of_a_kubelet_is_neither_followed_nor_passed_on() {
    let elsewhere = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    elsewhere.set_nonblocking(true).unwrap();
    let place = elsewhere.local_addr().unwrap().to_string();
    for call in [Call::Exec, Call::PortForward, Call::Log] {
        let answer = format!("HTTP/1.1 302 Found\r\nLocation: http://{place}/\r\nContent-Length: 0\r\n\r\n");
        let (kubelet, _) =
            backend(move |_, mut stream| async move { stream.write_all(answer.as_bytes()).await }).await;
        let (first, _) = upgrade_then_get(front(call, kubelet).await).await;
        assert!(
            first.starts_with("HTTP/1.1 302") && !first.contains(&place),
            "{first}"
        );
        assert_eq!(
            elsewhere.accept().unwrap_err().kind(),
            std::io::ErrorKind::WouldBlock
        );
    }
}

#[tokio::test]
async fn passes_a_large_input_message_in_frames() {
    const BYTES: usize = 17 << 20;
    let (kubelet, received) = backend(|_, mut stream| async move {
        stream.write_all(SWITCHING.as_bytes()).await.unwrap();
        let mut received = 0;
        while received < BYTES {
            let (head, _, payload) = frame(&mut stream).await;
            received += if head[0] == 0 { payload.len() } else { 0 };
        }
        received
    })
    .await;
    let mut client = websocket(front(Call::Exec, kubelet).await, "v5.channel.k8s.io").await;
    client.send(Message::binary(vec![0; 1 + BYTES])).await.unwrap();
    assert_eq!(received.await.unwrap(), BYTES);
}

/// Payloads around each change of a WebSocket frame's length field and around the largest SPDY frame, and of several
/// entropies.
fn payloads() -> impl Iterator<Item = Vec<u8>> {
    let sizes = [1, 124, 125, 126, 65_534, 65_535, 65_536, 1 << 20, (1 << 20) + 1];
    let counted = sizes.map(|size: usize| (0..=250_u8).cycle().take(size).collect::<Vec<u8>>());
    counted
        .into_iter()
        .chain(keelson_testkit::gzip::texts().step_by(13))
}

/// Sends each payload and expects it back in any number of messages, which all start with their channel's prefix.
async fn expect_echoes(
    mut client: tokio_tungstenite::WebSocketStream<TcpStream>,
    input: &[u8],
    output: &[u8],
) {
    for payload in payloads() {
        let message = Message::binary([input, payload.as_slice()].concat());
        client.send(message).await.unwrap();
        let mut received = Vec::new();
        while received.len() < payload.len() {
            let data = client.next().await.unwrap().unwrap().into_data();
            received.extend_from_slice(data.strip_prefix(output).unwrap());
        }
        assert!(received == payload, "{} bytes", payload.len());
    }
}

#[tokio::test]
async fn exec_carries_any_size_and_entropy() {
    let (kubelet, _) = backend(|_, mut stream| async move {
        stream.write_all(SWITCHING.as_bytes()).await.unwrap();
        let mut left: usize = payloads().map(|payload| payload.len()).sum();
        while left > 0 {
            let (head, _, payload) = frame(&mut stream).await;
            if head == [0, 0, 0, 3] {
                left -= payload.len();
                let length = (payload.len() as u32).to_be_bytes();
                let echo = [[0, 0, 0, 5].as_slice(), length.as_slice(), payload.as_slice()].concat();
                stream.write_all(&echo).await.unwrap();
            }
        }
    })
    .await;
    let client = websocket(front(Call::Exec, kubelet).await, "v5.channel.k8s.io").await;
    expect_echoes(client, &[0], &[1]).await;
}

#[tokio::test]
async fn port_forward_carries_any_size_and_entropy() {
    let (kubelet, _) = backend(|_, mut stream| async move {
        stream.write_all(SWITCHING.as_bytes()).await.unwrap();
        let sizes: Vec<usize> = payloads().map(|payload| payload.len()).collect();
        for size in sizes {
            let mut payload = vec![0; size];
            stream.read_exact(&mut payload).await.unwrap();
            stream.write_all(&payload).await.unwrap();
        }
    })
    .await;
    let address = front(Call::PortForward, kubelet).await;
    expect_echoes(websocket(address, "SPDY/3.1+portforward.k8s.io").await, &[], &[]).await;
}

/// A message's length field grows at 126 and 65,536 bytes, which base64 reaches at three quarters of these.
#[tokio::test]
async fn log_websockets_carry_any_size_and_entropy() {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    for (protocol, boundaries) in [
        ("binary.k8s.io", [0, 126, 65_536]),
        ("base64.binary.k8s.io", [0, 94, 49_150]),
    ] {
        for log in keelson_testkit::sweep::bytes(&boundaries, 2) {
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", log.len());
            let response = [head.as_bytes(), log.as_slice()].concat();
            let (kubelet, _) =
                backend(move |_, mut stream| async move { stream.write_all(&response).await }).await;
            let mut client = websocket(front(Call::Log, kubelet).await, protocol).await;
            let mut received = Vec::new();
            loop {
                match client.next().await.unwrap().unwrap() {
                    Message::Binary(data) => received.extend_from_slice(&data),
                    Message::Text(text) => received.extend(STANDARD.decode(text.as_str()).unwrap()),
                    _ => break,
                }
            }
            assert!(received == log, "{protocol}, {} bytes", log.len());
        }
    }
}
