//! What no HTTP library sends: heads and bodies that break off, do not end, or lie about themselves.

use std::time::Duration;

use http::StatusCode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{Server, Store};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(30);

/// What is answered to these bytes until the server hangs up: the code, and the body.
async fn answer(server: &Server, sent: &[u8]) -> (u16, String) {
    let mut stream = server.raw().await;
    // The server may hang up before it has read everything.
    let _ = stream.write_all(sent).await;
    let mut bytes = Vec::new();
    let read = tokio::time::timeout(ANSWER, stream.read_to_end(&mut bytes)).await;
    // It may also do so without a word of TLS.
    let _ = read.expect("the server hangs up in time");
    let text = String::from_utf8(bytes).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    (code.unwrap_or(0), body.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_requests_are_refused_and_cost_nobody_else_anything() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let head = |line: &str, more: &str| {
        format!(
            "{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/json\r\n{more}\r\n"
        )
    };
    let post = format!("POST {MAPS}?timeout=1s");
    let get = |path: &str| head(&format!("GET {path}"), "");
    for (sent, code) in [
        // A body that does not come.
        (head(&post, "content-length: 100\r\n") + "{", 504),
        (head(&post, "transfer-encoding: chunked\r\n") + "5\r\n{", 504),
        // Lengths that lie.
        (head(&post, "transfer-encoding: chunked\r\n") + "zz\r\n", 400),
        (head(&post, &format!("content-length: {}\r\n", i64::MAX)), 504),
        // Paths that lead elsewhere.
        (
            get("/api/v1/namespaces/default/pods/../../../../../etc/passwd"),
            404,
        ),
        (get("/api/v1/namespaces/%2e%2e/secrets/a"), 404),
        (get("/api/v1/namespaces/default/secrets/a%2fb"), 404),
        (get("/api/v1/namespaces/default/configmaps/%00"), 404),
    ] {
        let (answered, body) = answer(&server, sent.as_bytes()).await;
        let status: Value = serde_json::from_str(&body).unwrap_or_default();
        assert_eq!(
            (answered, &status["status"], status["kind"] == "Status"),
            (code, &json!("Failure"), code != 504),
            "{sent}\n{body}"
        );
    }
    // An access proxy sends a header for each group.
    let groups = head("GET /livez", &"x-group: developers\r\n".repeat(1000));
    assert_eq!(answer(&server, groups.as_bytes()).await.0, 200);
    // What is no request of HTTP gets no `Status` either.
    for (sent, code) in [
        ("GET / HTTP/9.9\r\n\r\n".to_owned(), 400),
        (head(&post, "content-length: -1\r\n"), 400),
        (head("GET /", &format!("x: {}\r\n", "y".repeat(1 << 20))), 431),
        ("\0\0\0\0\0\0\0\0\r\n\r\n".to_owned(), 400),
    ] {
        let (answered, _) = answer(&server, sent.as_bytes()).await;
        assert_eq!(answered, code, "{}", &sent[..sent.len().min(100)]);
    }
    assert_eq!(server.client().await.get(MAPS).await.0, StatusCode::OK);
    server.stop().await;
}
