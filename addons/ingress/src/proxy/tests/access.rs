//! `satisfy`, `auth-proxy-set-headers` and `server-alias`.

use super::*;
use crate::ingress::tests::{certificate_namespace, lookup};

#[tokio::test]
async fn satisfy_any_takes_the_address_or_the_password_or_the_authenticator() {
    let check = scripted(|head| {
        if head.contains("cookie: in") {
            "200 OK\n\n"
        } else {
            "401 No\n\n"
        }
        .to_owned()
    })
    .await;
    let (backend, right, wrong) = (
        echo().await,
        "Authorization: Basic dTpw\n\n",
        "Authorization: Basic dTp4\n\n",
    );
    for (mode, allowed, rest, expected) in [
        ("any", "127.0.0.1", "\n", "200 OK"),
        ("any", "192.0.2.1", "\n", "Basic realm"),
        ("any", "192.0.2.1", right, "200 OK"),
        ("any", "192.0.2.1", wrong, "401 Un"),
        ("any", "192.0.2.1", "Cookie: in\n\n", "200 OK"),
        ("all", "127.0.0.1", right, "401 Un"),
        ("all", "192.0.2.1", right, "403 For"),
    ] {
        let annotations = [
            ("satisfy", mode),
            ("allowlist-source-range", allowed),
            ("auth-type", "basic"),
            ("auth-secret", "users"),
            ("auth-url", "http://check.one.svc/"),
        ];
        let table = table(&[with_annotations(web(), &annotations)]);
        let proxy = Proxy::with_table("", table, |key| {
            vec![if key.name == "check" { check } else { backend }]
        })
        .await;
        proxy.provide(&[("auth", "u:{PLAIN}p")]);
        assert_has(&proxy.ask("GET /", rest).await, &[expected]);
    }
}

#[tokio::test]
async fn authenticator_gets_the_listed_headers_unless_they_are_false() {
    let annotations = [
        ("auth-url", "http://check.one.svc/"),
        ("auth-proxy-set-headers", "one/headers"),
        ("auth-response-headers", "seen-x-team, seen-x-forwarded-method"),
    ];
    let proxy = Proxy::start("", with_annotations(web(), &annotations), &[echo().await]).await;
    assert_has(&proxy.ask("GET /", "\n").await, &["503 Service"]);
    proxy.provide(&[("X-Team", "red"), ("X-Forwarded-Method", "$request_method")]);
    assert_has(
        &proxy.ask("PUT /", "X-Team: blue\n\n").await,
        &["seen-seen-x-team: red", "seen-seen-x-forwarded-method: PUT"],
    );
    for name in [
        "X-Real-IP",
        "ssl_client_verify",
        "X-Original-URL",
        "Content-Length",
    ] {
        let data = [(name.to_owned(), ByteString("1".into()))].into();
        assert!(
            crate::credentials::load(Purpose::AuthHeaders, &data).is_err(),
            "{name}"
        );
    }
}

#[test]
fn alias_has_all_rules_of_its_host_and_takes_nothing_from_another_namespace() {
    let table = table(&[
        ingress("two/web", "taken.test", &["/"]),
        annotated(ingress("one/admin", "a.test", &["/admin"]), "auth-type", "digest"),
        annotated(with_tls(web(), "a.test"), "server-alias", "b.test, taken.test"),
        annotated(ingress("two/copy", "a.test", &["/"]), "server-alias", "copy.test"),
    ]);
    for (host, path, expected) in [
        ("b.test", "/", "one /"),
        ("b.test", "/admin", "403"),
        ("taken.test", "/", "two /"),
        ("copy.test", "/", "404"),
    ] {
        assert_eq!(lookup(&table, host, path), expected, "{host}{path}");
    }
    assert_eq!(
        ["b.test", "copy.test"].map(|host| certificate_namespace(&table, host)),
        [Some("one"), None]
    );
}

#[tokio::test]
async fn listed_headers_share_one_limit() {
    let annotations = [
        ("auth-url", "http://check.one.svc/"),
        ("auth-proxy-set-headers", "one/headers"),
    ];
    let proxy = Proxy::start("", with_annotations(web(), &annotations), &[echo().await]).await;
    proxy.provide(&["A", "B", "C", "D", "E", "F", "G", "H", "I", "J"].map(|name| (name, "$uri")));
    for (bytes, is_served) in [(100, true), (7_000, false)] {
        let response = proxy.ask(&format!("GET /{}", "a".repeat(bytes)), "\n").await;
        assert_eq!(response.starts_with("HTTP/1.1 200"), is_served, "{bytes}");
    }
}
