//! The setting `compatibility`, and annotations that ask for what happens anyway.

use super::*;
use crate::ingress::tests::{Objects, compile, config_map, objects, warnings};

async fn start(settings: Value, ingress: Value) -> Proxy {
    let (settings, backend) = (config_map("settings", settings), echo().await);
    Proxy::with_table(
        "",
        compile(Objects {
            settings,
            ..objects(&[ingress])
        }),
        |_| vec![backend],
    )
    .await
}

#[tokio::test]
async fn one_setting_selects_the_defaults_of_ingress_nginx() {
    let stale = annotated(web(), "ingress.kubernetes.io/rewrite-target", "/stale");
    for (settings, expected) in [
        (json!({}), false),
        (json!({"compatibility": "ingress-nginx"}), true),
    ] {
        let proxy = start(settings, stale.clone()).await;
        let response = proxy
            .ask(
                "POST /a",
                "A_B: c\nTransfer-Encoding: chunked\n\n2\nhe\n3\nllo\n0\n\n",
            )
            .await;
        for part in [
            "seen-content-length: 5",
            "seen-x-request-id",
            "seen-x-scheme: http\r",
            "seen-x-forwarded-scheme",
            "seen-uri: /a",
        ] {
            assert_eq!(response.contains(part), expected, "{part} in {response}");
        }
        assert_eq!(response.contains("seen-a_b"), !expected);
        assert!(!response.contains("Strict-Transport"));
        let secure = proxy.ask_tls("a.test", None, "/").await;
        assert_eq!(
            secure.contains("Strict-Transport-Security: max-age=31536000; includeSubDomains\r"),
            expected
        );
    }
}

#[tokio::test]
async fn other_settings_and_annotations_override_those_defaults() {
    let settings = json!({"compatibility": "ingress-nginx", "app-root": "/app", "hsts-max-age": "60"});
    let proxy = start(
        settings.clone(),
        annotated(web(), "hsts-include-subdomains", "false"),
    )
    .await;
    assert_has(&proxy.ask("GET /", "\n").await, &["302 Found"]);
    assert_has(&proxy.ask_tls("a.test", None, "/a").await, &["max-age=60\r"]);
    assert_has(
        &proxy.ask("GET /a", "X-Request-ID: 7\n\n").await,
        &["seen-x-request-id: 7\r"],
    );
    assert_has(
        &proxy.ask("POST /a", "Content-Length: 1048577\n\n").await,
        &["HTTP/1.1 413"],
    );
    for (name, value, expected) in [
        (
            "ingress.kubernetes.io/whitelist-source-range",
            "192.0.2.1",
            "403 Forbidden",
        ),
        ("proxy-body-size", "1", "HTTP/1.1 413"),
        ("proxy-request-buffering", "off", "seen-transfer-encoding"),
        ("limit-rate", "100", "200 OK"),
        ("secure-backends", "true", "200 OK"),
    ] {
        let proxy = start(settings.clone(), annotated(web(), name, value)).await;
        assert_has(
            &proxy
                .ask("POST /a", "Transfer-Encoding: chunked\n\n2\nab\n0\n\n")
                .await,
            &[expected],
        );
    }
}

#[test]
fn annotations_that_describe_the_proxy_draw_no_warning() {
    let websocket = "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; \
        proxy_set_header Connection 'upgrade';";
    for (name, value, expected) in [
        ("proxy-buffering", "off", ""),
        ("proxy-request-buffering", "off", ""),
        ("proxy-http-version", "1.1", ""),
        ("configuration-snippet", websocket, ""),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Host $http_host;",
            "",
        ),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Host b.test;",
            "web AccessBlocked",
        ),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Method GET;",
            "web AccessBlocked",
        ),
    ] {
        assert_eq!(
            warnings(&table(&[annotated(web(), name, value)])).concat(),
            expected,
            "{value}"
        );
    }
}

#[tokio::test]
async fn header_names_keep_their_case_as_in_nginx() {
    let backend = scripted(|head| format!("200 OK\nX-MixedCase: 1\n\n{head}")).await;
    let settings = config_map("settings", json!({"compatibility": "ingress-nginx"}));
    let proxy = Proxy::with_table(
        "",
        compile(Objects {
            settings,
            ..objects(&[web()])
        }),
        |_| vec![backend],
    )
    .await;
    assert_has(
        &proxy.ask("GET /", "SOAPAction: a\n\n").await,
        &["X-MixedCase: 1", "SOAPAction: a", "X-Forwarded-For: "],
    );
}
