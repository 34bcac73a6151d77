//! Logins, limits and retries on HTTPRoutes.

use std::sync::atomic::{AtomicUsize, Ordering};

use keelson_base::Shutdown;

use super::*;
use crate::gateway::objects::Kind;
use crate::gateway::tests::{Fixture, route};

/// The proxy's `http` port is that of a Gateway with this rule. `one/check` and `two/check` admit a cookie.
async fn start(mut rule: Value, annotations: &[(&str, &str)], backend: SocketAddr) -> Proxy {
    let check = scripted(|head| {
        if head.contains("cookie: in") {
            "200 OK\nX-User: ann\n\n"
        } else {
            "401 No\n\n"
        }
        .to_owned()
    })
    .await;
    let (mut fixture, mut spec) = (Fixture::new(), route(&[]));
    for (namespace, name, endpoint) in [
        ("one", "web", backend),
        ("one", "check", check),
        ("two", "check", check),
    ] {
        fixture.add_service(Key::new(namespace, name), endpoint);
    }
    rule["backendRefs"] = json!([{"kind": "Service", "name": "web", "port": 80}]);
    spec["rules"] = json!([rule]);
    fixture.apply(Kind::HttpRoute, "one/web", &spec);
    fixture.annotate(Kind::HttpRoute, "one/web", annotations);
    serve(fixture).await
}

async fn serve(mut fixture: Fixture) -> Proxy {
    fixture.open_ports();
    let (proxy, (port, http)) = (Proxy::start("", web(), &[]).await, listener().await);
    let frontend = tokio::sync::watch::channel(fixture.model.frontends().pop_first().unwrap().1).1;
    proxy
        .server
        .listen_for_gateway(port, frontend, Shutdown::default());
    Proxy { http, ..proxy }
}

#[tokio::test]
async fn annotations_protect_a_route_or_block_it() {
    for (name, value, rest, expected) in [
        ("auth-url", "http://check.one.svc/", "\n", "401 Un"),
        (
            "auth-url",
            "http://check.one.svc/",
            "Cookie: in\n\n",
            "seen-x-user: ann",
        ),
        ("auth-url", "http://check.two.svc/", "Cookie: in\n\n", "500 In"),
        ("auth-url", "https://$host/check", "Cookie: in\n\n", "403 For"),
        ("auth-tls-secret", "ca", "\n", "403 For"),
        ("auth-type", "basic", "\n", "403 For"),
        ("allowlist-source-range", "", "\n", "403 For"),
        ("allowlist-source-range", "192.0.2.1", "\n", "403 For"),
        ("allowlist-source-range", "127.0.0.1", "\n", "200 OK"),
        ("limit-rps", "many", "\n", "403 For"),
        ("proxy-body-size", "1", "Content-Length: 2\n\nab", "HTTP/1.1 413"),
        ("rewrite-target", "/other", "\n", "seen-uri: /\r"),
    ] {
        let proxy = start(
            json!({}),
            &[(name, value), ("auth-response-headers", "X-User")],
            echo().await,
        )
        .await;
        assert_has(&proxy.ask("GET /", rest).await, &[expected]);
    }
}

#[tokio::test]
async fn retries_listed_statuses_up_to_the_number_of_attempts() {
    for (status, failures, expected, requests) in [
        (500, 2, "200 OK", 3),
        (500, 3, "500 No", 3),
        (503, 1, "503 No", 1),
    ] {
        let count = Arc::new(AtomicUsize::new(0));
        let seen = count.clone();
        let backend = scripted(move |_| match seen.fetch_add(1, Ordering::Relaxed) < failures {
            true => format!("{status} No\n\n"),
            false => "200 OK\n\n".to_owned(),
        });
        let proxy = start(
            json!({"retry": {"codes": [500], "attempts": 2}}),
            &[],
            backend.await,
        )
        .await;
        assert_has(&proxy.ask("GET /", "\n").await, &[expected]);
        assert_eq!(count.load(Ordering::Relaxed), requests);
    }
}

#[tokio::test]
async fn retries_a_broken_or_late_attempt_with_its_body_unless_it_is_a_post() {
    let (backend, address) = listener().await;
    let rule = json!({"retry": {"attempts": 2}, "timeouts": {"backendRequest": "3s"}});
    let proxy = start(rule, &[], address).await;
    let post = proxy.send("POST /", "Content-Length: 1\n\nx").await;
    drop(next_request(&backend).await);
    assert_has(&read_all(post).await, &["502 Bad"]);
    let put = proxy.send("PUT /", "Content-Length: 1\n\nx").await;
    drop(next_request(&backend).await);
    let _late = next_request(&backend).await;
    let mut last = next_request(&backend).await;
    assert_eq!(last.read_u8().await.unwrap(), b'x');
    last.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    assert_has(&read_all(put).await, &["204 No"]);
}

#[tokio::test]
async fn listener_hostname_keeps_challenges_from_other_namespaces_on_all_ports() {
    use crate::gateway::tests::{gateway, listener as declared};
    for (hostname, from, is_answered) in [
        ("a.test", "Same", false),
        ("*.test", "Same", false),
        ("a.test", "All", true),
        ("b.test", "Same", true),
    ] {
        let (mut fixture, mut spec, mut secure) =
            (Fixture::new(), route(&["a.test"]), declared(443, hostname, from));
        secure["protocol"] = "HTTPS".into();
        secure["tls"] =
            json!({"mode": "Terminate", "certificateRefs": [{"group": "", "kind": "Secret", "name": "tls"}]});
        fixture.apply(
            Kind::Gateway,
            "edge/main",
            &gateway(&[declared(80, "", "All"), secure]),
        );
        fixture.add_service(Key::new("one", "web"), echo().await);
        spec["rules"] = json!([{"backendRefs": [{"kind": "Service", "name": "web", "port": 80}]}]);
        fixture.apply(Kind::HttpRoute, "one/web", &spec);
        let proxy = serve(fixture).await;
        let answer = crate::routing::challenges::Answer {
            host: "a.test".to_owned(),
            token: "ours".to_owned(),
            text: "our answer".to_owned(),
            listener: Some(("one".to_owned(), Key::new("edge", "main"))),
        };
        *proxy.shared.state.challenges.write() = [(answer.token.clone(), answer)].into();
        assert_has(&proxy.ask("GET /", "\n").await, &["200 OK"]);
        for (token, text) in [("ours", "our answer"), ("theirs", "200 OK")] {
            let response = proxy
                .ask(&format!("GET /.well-known/acme-challenge/{token}"), "\n")
                .await;
            assert_eq!(
                response.contains(text),
                is_answered,
                "{hostname} {from}: {response}"
            );
        }
    }
}
