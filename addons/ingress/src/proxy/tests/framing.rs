//! Malformed and interrupted HTTP/1 messages. `tests/differential/edge/nginx.sh` compares many more with nginx.

use super::*;

#[tokio::test]
async fn refuses_malformed_requests_and_closes_their_connection() {
    let (_silent, address) = listener().await;
    let proxy = Proxy::start("", web(), &[address]).await;
    for (target, rest, status) in [
        ("/", "Transfer-Encoding: chunked\n\nx\n", "400 Bad"),
        ("/", "Transfer-Encoding: gzip, chunked\n\n0\n\n", "501 Not"),
        ("/%zz", "\n", "400 Bad"),
        ("http://a.test/", "Host: b.test\n\n", "400 Bad"),
    ] {
        let client = proxy
            .open(&format!("POST {target} HTTP/1.1\nHost: a.test\n{rest}"))
            .await;
        assert_has(&read_all(client).await, &[status, "connection: close"]);
    }
}

#[tokio::test]
async fn a_request_with_length_and_chunks_loses_the_length_and_is_the_last() {
    let proxy = Proxy::start("", web(), &[echo().await]).await;
    let request =
        "PUT / HTTP/1.1\nHost: a.test\nContent-Length: 3\nTransfer-Encoding: chunked\n\n5\nhello\n0\n\n";
    let response = read_all(proxy.open(&request.repeat(2)).await).await;
    assert_eq!(response.matches("hello").count(), 1, "{response}");
    assert!(!response.contains("seen-content-length"), "{response}");
}

#[tokio::test]
async fn a_client_can_finish_a_refused_upload_before_it_reads() {
    let proxy = Proxy::start("", annotated(web(), "proxy-body-size", "1k"), &[echo().await]).await;
    let mut client = proxy.send("POST /", "Content-Length: 20000000\n\n").await;
    client.write_all(&vec![0; 20_000_000]).await.unwrap();
    assert_has(&read_all(client).await, &["HTTP/1.1 413"]);
}

#[tokio::test]
async fn relays_the_start_of_a_cut_response() {
    let backend = scripted(|_| "200 OK\nTransfer-Encoding: chunked\n\n9\nhello".to_owned()).await;
    let response = Proxy::start("", web(), &[backend]).await.ask("GET /", "\n").await;
    assert!(response.ends_with("hello\r\n"), "{response}");
}

#[tokio::test]
async fn closes_a_backend_connection_that_either_peer_has_left() {
    let (backend, address) = listener().await;
    let proxy = Proxy::start("", web(), &[address]).await;
    let client = proxy.send("GET /", "\n").await;
    let waiting = next_request(&backend).await;
    drop(client);
    assert_eq!(read_all(waiting).await, "");

    let client = proxy.send("GET /", "\n").await;
    let mut idle = next_request(&backend).await;
    idle.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")
        .await
        .unwrap();
    assert_has(&read_all(client).await, &["200 OK"]);
    idle.shutdown().await.unwrap();
    assert_eq!(read_all(idle).await, "");
}
