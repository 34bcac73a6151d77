//! Requests do not wait for each other: at an HTTP/2 backend, or during a restart.

use std::sync::atomic::{AtomicUsize, Ordering};

use http_body_util::Full;

use super::*;

static CHUNK: [u8; 32 * 1024] = [b'x'; 32 * 1024];

/// `/endless` never stops sending, `/idle` neither sends nor reads, and other paths echo the body.
async fn respond(
    request: Request<Incoming>,
) -> Result<Response<impl http_body::Body<Data = Bytes, Error = Infallible>>, hyper::Error> {
    let chunk = || Ok(Frame::data(Bytes::from_static(&CHUNK)));
    Ok(Response::new(match request.uri().path() {
        "/endless" => StreamBody::new(futures::stream::repeat_with(chunk)).boxed_unsync(),
        "/idle" => StreamBody::new(futures::stream::once(async {
            let _unread = request;
            std::future::pending().await
        }))
        .boxed_unsync(),
        _ => Full::new(request.collect().await?.to_bytes()).boxed_unsync(),
    }))
}

/// Also returns the number of connections that the backend has accepted.
async fn start(streams_max: u32) -> (Proxy, Arc<AtomicUsize>) {
    let ((backend, address), connections) = (listener().await, Arc::<AtomicUsize>::default());
    let accepted = connections.clone();
    tokio::spawn(async move {
        let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        server
            .max_concurrent_streams(streams_max)
            .initial_connection_window_size(65_535);
        while let Ok((stream, _)) = backend.accept().await {
            accepted.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(server.serve_connection(TokioIo::new(stream), hyper::service::service_fn(respond)));
        }
    });
    let ingress = annotated(
        annotated(web(), "backend-protocol", "GRPC"),
        "proxy-read-timeout",
        "3600",
    );
    (Proxy::start("", ingress, &[address]).await, connections)
}

async fn read_bytes(stream: &mut TcpStream, count: usize) {
    let mut bytes = vec![0; count];
    let read = tokio::time::timeout(Duration::from_secs(60), stream.read_exact(&mut bytes)).await;
    read.expect("the response has stalled").unwrap();
}

/// Clients that have received the start of their responses and read no further.
async fn pause(proxy: &Proxy, count: usize, line: &str, rest: &str) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let mut client = proxy.send(line, rest).await;
        read_bytes(&mut client, 1).await;
        clients.push(client);
    }
    clients
}

async fn assert_echoes(proxy: &Proxy) {
    assert_has(
        &proxy.ask("POST /", "Content-Length: 5\n\nhello").await,
        &["200 OK", "hello"],
    );
}

#[tokio::test]
async fn unread_responses_do_not_delay_other_clients() {
    let (proxy, _) = start(100).await;
    let _paused = pause(&proxy, 6, "GET /endless", "\n").await;
    // More than the sockets of a paused client can hold.
    read_bytes(&mut proxy.send("GET /endless", "\n").await, 32 << 20).await;
}

#[tokio::test]
async fn unread_uploads_do_not_delay_other_clients() {
    let (proxy, _) = start(100).await;
    let upload = format!("Content-Length: 40000\n\n{}", "x".repeat(40_000));
    let _paused = pause(&proxy, 4, "POST /idle", &upload).await;
    assert_echoes(&proxy).await;
}

#[tokio::test]
async fn serves_more_streams_than_one_backend_connection_allows() {
    let (proxy, _) = start(2).await;
    let _idle = pause(&proxy, 20, "POST /idle", "\n").await;
    assert_echoes(&proxy).await;
}

#[tokio::test]
async fn reuses_an_idle_http2_connection() {
    let (proxy, connections) = start(1).await;
    for _ in 0..10 {
        assert_echoes(&proxy).await;
    }
    assert_eq!(connections.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn restart_serves_new_clients_while_an_earlier_response_lasts() {
    let (proxy, _) = start(100).await;
    let earlier = pause(&proxy, 1, "GET /endless", "\n").await;
    let mut retired = std::pin::pin!(proxy.server.retire());
    assert!(futures::poll!(&mut retired).is_pending());
    let response = read_all(proxy.open("GET / HTTP/1.1\nHost: a.test\n\n").await).await;
    assert_has(&response, &["200 OK", "connection: close"]);
    drop(earlier);
    retired.await;
}
