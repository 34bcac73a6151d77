//! CORS, compression, small changes of requests, and the PROXY protocol.

use std::io::Read;

use flate2::read::GzDecoder;

use super::*;
use crate::ingress::tests::{Objects, compile, config_map, objects, warnings};

#[tokio::test]
async fn cors_answers_preflights_of_listed_origins_before_the_login() {
    let origins = ("cors-allow-origin", "https://b.test, https://*.c.test:8443");
    let annotations = [
        ("enable-cors", "true"),
        origins,
        ("auth-type", "basic"),
        ("auth-secret", "users"),
    ];
    let proxy = Proxy::start("", with_annotations(web(), &annotations), &[echo().await]).await;
    proxy.provide(&[("auth", "u:{PLAIN}secret")]);
    for origin in ["https://b.test", "https://X-1.c.test:8443"] {
        let (rest, granted) = (
            format!("Origin: {origin}\n\n"),
            format!("allow-origin: {origin}\r"),
        );
        assert_has(
            &proxy.ask("OPTIONS /", &rest).await,
            &["204 No", &granted, "allow-credentials: true", "max-age: 1728000"],
        );
        assert_has(
            &proxy.ask("GET /", &rest).await,
            &["401", &granted, "vary: Origin"],
        );
    }
    for origin in [
        "http://b.test",
        "https://b.test.d.test",
        "https://x.y.c.test:8443",
        "https://.c.test:8443",
        "null",
    ] {
        let response = proxy.ask("OPTIONS /", &format!("Origin: {origin}\n\n")).await;
        assert!(
            response.contains("401") && !response.contains("access-control"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn cors_replaces_the_backends_headers_and_an_invalid_list_admits_nobody() {
    let backend = [scripted(|_| "200 OK\nAccess-Control-Allow-Methods: TRACE\n\n".to_owned()).await];
    let enabled = annotated(web(), "enable-cors", "true");
    let response = Proxy::start("", enabled.clone(), &backend)
        .await
        .ask("GET /", "\n")
        .await;
    assert!(
        response.contains("allow-origin: *") && !response.contains("TRACE"),
        "{response}"
    );
    let proxy = Proxy::start("", annotated(enabled, "cors-allow-origin", "b.test"), &backend).await;
    assert!(
        !proxy
            .ask("GET /", "Origin: b.test\n\n")
            .await
            .contains("allow-origin")
    );
}

#[tokio::test]
async fn applies_the_root_the_host_and_the_prefix() {
    let annotations = [
        ("app-root", "/app"),
        ("upstream-vhost", "inner.$host"),
        ("x-forwarded-prefix", "/p"),
    ];
    let ingress = with_annotations(ingress("one/web", "a.test", &["/app"]), &annotations);
    let proxy = Proxy::start("", ingress, &[echo().await]).await;
    assert_has(
        &proxy.ask("GET /?a", "\n").await,
        &["302 Found", "location: http://A.test:8080/app\r"],
    );
    let response = proxy.ask("GET /app", "X-Forwarded-Prefix: /q\n\n").await;
    assert_has(
        &response,
        &[
            "seen-host: inner.a.test\r",
            "seen-x-forwarded-host: A.test:8080",
            "seen-x-forwarded-prefix: /p\r",
        ],
    );
}

#[tokio::test]
async fn redirects_to_and_from_www_only_names_that_are_free() {
    let site = |host| {
        with_annotations(
            ingress("one/web", host, &["/"]),
            &[("from-to-www-redirect", "true")],
        )
    };
    let proxy = Proxy::start("", site("www.a.test"), &[]).await;
    assert_has(
        &proxy.ask("GET /p?q", "\n").await,
        &["308 Permanent", "location: http://www.a.test/p?q\r"],
    );
    assert_eq!(
        table(&[site("a.test")]).www_redirect("www.a.test").unwrap(),
        "a.test"
    );
    for other in [
        ingress("one/own", "www.a.test", &["/x"]),
        ingress("two/web", "shop.a.test", &["/"]),
    ] {
        assert_eq!(table(&[site("a.test"), other]).www_redirect("www.a.test"), None);
    }
}

#[tokio::test]
async fn send_timeout_applies_only_during_the_upload() {
    let (_silent, address) = listener().await;
    for (send, read, body) in [("1", "3600", "a"), ("3600", "1", "ab")] {
        let ingress = with_annotations(
            web(),
            &[("proxy-send-timeout", send), ("proxy-read-timeout", read)],
        );
        let proxy = Proxy::start("", ingress, &[address]).await;
        let response = proxy.ask("POST /", &format!("Content-Length: 2\n\n{body}")).await;
        assert_has(&response, &["504"]);
    }
}

async fn get(proxy: &Proxy, accepted: &str) -> Response<Incoming> {
    let stream = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let (mut client, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("/")
        .header("host", "a.test")
        .header("accept-encoding", accepted);
    client
        .send_request(request.body(String::new()).unwrap())
        .await
        .unwrap()
}

#[tokio::test]
async fn compresses_text_for_clients_that_accept_it() {
    for (headers, length, accepted, is_compressed) in [
        (
            "Content-Type: text/html; charset=utf-8",
            100_000,
            "br, GZIP;q=0.5",
            true,
        ),
        ("Content-Type: text/html", 300, "gzip;q=0", false),
        ("Content-Type: text/html", 255, "gzip", false),
        ("Content-Type: image/png", 300, "gzip", false),
        (
            "Content-Type: text/html\nContent-Encoding: br",
            300,
            "gzip",
            false,
        ),
    ] {
        let text = "x".repeat(length);
        let reply = format!("200 OK\n{headers}\nETag: \"1\"\nContent-Length: {length}\n\n{text}");
        let backend = scripted(move |_| reply.clone()).await;
        let proxy = Proxy::start("", annotated(web(), "use-gzip", "true"), &[backend]).await;
        let (head, body) = get(&proxy, accepted).await.into_parts();
        let mut body = body.collect().await.unwrap().to_bytes().to_vec();
        if is_compressed {
            let seen = ["content-encoding", "etag", "vary"].map(|name| &head.headers[name]);
            assert_eq!(seen, ["gzip", "W/\"1\"", "Accept-Encoding"]);
            GzDecoder::new(&std::mem::take(&mut body)[..])
                .read_to_end(&mut body)
                .unwrap();
        }
        assert!(body == text.as_bytes(), "{headers} {accepted}");
    }
}

#[tokio::test]
async fn compressed_stream_is_not_held_back_and_a_cut_one_fails() {
    let (backend, address) = listener().await;
    let proxy = Proxy::start("", annotated(web(), "use-gzip", "true"), &[address]).await;
    let serve = async {
        let mut stream = next_request(&backend).await;
        let start = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 1000\r\n\r\nfirst";
        stream.write_all(start).await.unwrap();
        stream
    };
    let (mut response, stream) = tokio::join!(get(&proxy, "gzip"), serve);
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    while decoder.get_ref() != b"first" {
        let frame = response.frame().await.unwrap().unwrap();
        std::io::Write::write_all(&mut decoder, frame.data_ref().unwrap()).unwrap();
        std::io::Write::flush(&mut decoder).unwrap();
    }
    drop(stream);
    assert!(response.collect().await.is_err());
}

#[tokio::test]
async fn only_trusted_proxies_send_the_proxy_protocol() {
    let (backend, header) = (echo().await, "PROXY TCP4 192.0.2.7 192.0.2.1 4000 80\n");
    for (trusted, header, expected) in [
        ("127.0.0.1", header, Some("seen-x-real-ip: 192.0.2.7")),
        ("127.0.0.1", "", None),
        ("192.0.2.1", header, Some("400 Bad")),
        ("", "", Some("seen-x-real-ip: 127.0.0.1")),
    ] {
        let settings = config_map(
            "map",
            json!({"use-proxy-protocol": "true", "trusted-proxies": trusted}),
        );
        let table = compile(Objects {
            settings,
            ..objects(&[web()])
        });
        assert_eq!(warnings(&table).len(), usize::from(trusted.is_empty()));
        let proxy = Proxy::with_table("", table, |_| vec![backend]).await;
        let request = format!("{header}GET / HTTP/1.0\nHost: a.test\nX-Forwarded-For: 192.0.2.9\n\n");
        let response = read_all(proxy.open(&request).await).await;
        assert!(
            expected.map_or(response.is_empty(), |part| response.contains(part)),
            "{trusted}: {response}"
        );
    }
}
