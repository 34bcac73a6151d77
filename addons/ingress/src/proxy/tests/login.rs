//! Basic and external authentication.

use super::*;

const BASIC: &[(&str, &str)] = &[
    ("auth-type", "basic"),
    ("auth-secret", "users"),
    ("auth-realm", "a \"b\""),
];
/// `u:secret`
const RIGHT: &str = "Authorization: basic dTpzZWNyZXQ=\n";

#[tokio::test]
async fn basic_authentication_admits_only_known_users() {
    let proxy = Proxy::start("", with_annotations(web(), BASIC), &[echo().await]).await;
    let right = format!("{RIGHT}\n");
    assert_has(&proxy.ask("GET /", &right).await, &["503 Service"]);
    proxy.provide(&[("auth", "u:{PLAIN}secret")]);
    let response = proxy.ask("GET /", &right).await;
    assert!(
        response.contains("200 OK") && !response.contains("seen-authorization"),
        "{response}"
    );
    let twice = format!("{RIGHT}Authorization: Basic cm9vdDo=\n\n");
    assert_has(&proxy.ask("GET /", &twice).await, &["400 Bad"]);
    for wrong in [
        "\n",
        "Authorization: Basic dTp4\n\n",
        "Authorization: Basic ?\n\n",
        "Authorization: Bearer dTpzZWNyZXQ=\n\n",
    ] {
        assert_has(
            &proxy.ask("GET /", wrong).await,
            &["401 Unauthorized", r#"www-authenticate: Basic realm="a \"b\"""#],
        );
    }
    proxy.provide(&[("auth", "u:{PLAIN}changed")]);
    assert_has(&proxy.ask("GET /", &right).await, &["401"]);
}

#[tokio::test]
async fn login_precedes_the_report_of_a_missing_backend() {
    let proxy = Proxy::start("", with_annotations(web(), BASIC), &[]).await;
    proxy.provide(&[("auth", "u:{PLAIN}secret")]);
    assert_has(
        &proxy.ask("GET /", "Authorization: Basic dTp4\n\n").await,
        &["401"],
    );
    assert_has(&proxy.ask("GET /", &format!("{RIGHT}\n")).await, &["503"]);
}

/// Answers with the status in the request's cookie, and reports the request in `X-Seen`.
fn authenticate(head: &str) -> String {
    let status = head.split_once("status=").map_or("401", |(_, rest)| &rest[..3]);
    let seen = head.replace("\r\n", "|");
    format!("{status} X\nX-User: ann\nX-Seen: {seen}\nSet-Cookie: fresh=1\nWWW-Authenticate: Bearer\n\n")
}

/// The Services named `/check` are the authenticator.
async fn protected(annotations: &[(&str, &str)], others: &[Value]) -> Proxy {
    let (backend, authenticator) = (echo().await, scripted(authenticate).await);
    let table = table(&[&[with_annotations(web(), annotations)], others].concat());
    let endpoints = |service: &Key| {
        vec![if service.name.contains("check") {
            authenticator
        } else {
            backend
        }]
    };
    Proxy::with_table("", table, endpoints).await
}

#[tokio::test]
async fn authenticator_decides_and_supplies_headers() {
    let annotations = [
        (
            "auth-url",
            "http://check.one.svc.cluster.local/v?m=$request_method",
        ),
        ("auth-response-headers", "X-User, X-Seen,X-Groups"),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Method $request_method;",
        ),
    ];
    let proxy = protected(&annotations, &[]).await;
    let rest =
        "Cookie: status=202\nX-User: root\nX_Groups: root\nX-Original-Url: root\nContent-Length: 4\n\nbody";
    let response = proxy.ask("POST /a?b", rest).await;
    assert_has(
        &response,
        &[
            "200 OK",
            "seen-x-user: ann\r",
            "set-cookie: fresh=1",
            "GET /v?m=POST HTTP/1.1|",
            "|host: check.one.svc.cluster.local|",
            "|x-original-url: http://A.test:8080/a?b|",
            "|x-original-method: POST|",
            "|x-forwarded-method: POST|",
            "\r\nbody",
        ],
    );
    assert!(
        !response.contains("seen-x_groups") && !response.contains("|content-length"),
        "{response}"
    );
    assert_has(
        &proxy.ask("GET /", "\n").await,
        &["401", "www-authenticate: Bearer"],
    );
    for (status, expected) in [(403, "403"), (302, "500"), (404, "500")] {
        let response = proxy.ask("GET /", &format!("Cookie: status={status}\n\n")).await;
        assert!(
            response[9..].starts_with(expected) && !response.contains("fresh"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn authenticator_on_the_same_host_redirects_to_the_sign_in() {
    for (sign_in, location) in [
        (
            "https://$host/start",
            "https://a.test/start?rd=http://A.test:8080%2Fa%3Fb%3D%2526\r",
        ),
        (
            "https://$host/start?x=1",
            "https://a.test/start?x=1&rd=http://A.test:8080%2Fa",
        ),
        (
            "https://$host/start?rd=$request_uri",
            "https://a.test/start?rd=/a?b=%26\r",
        ),
    ] {
        let annotations = [("auth-url", "https://$host/check"), ("auth-signin", sign_in)];
        let proxy = protected(&annotations, &[ingress("one/login", "a.test", &["/check"])]).await;
        assert_has(&proxy.ask("GET /a?b=%26", "\n").await, &["302 Found", location]);
        assert_has(
            &proxy.ask("GET /a", "Cookie: status=200\n\n").await,
            &["200 OK", "seen-uri: /a"],
        );
    }
}

#[tokio::test]
async fn authenticator_must_be_the_namespaces_own_or_public() {
    let mut public = ingress("two/login", "login.test", &["/"]);
    public["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = "check".into();
    let restricted = annotated(public.clone(), "allowlist-source-range", "192.0.2.0/24");
    let mut partly_public = public.clone();
    partly_public["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/open".into();
    for (url, other, expected) in [
        ("http://check.two.svc/open/a", Some(&partly_public), "200 OK"),
        ("http://check.two.svc/admin", Some(&partly_public), "500"),
        ("http://check.two.svc/", Some(&public), "200 OK"),
        ("http://check.two.svc:81/", Some(&public), "500"),
        ("http://check.two.svc/", Some(&restricted), "500"),
        ("http://check.two.svc/", None, "500"),
        // Whoever takes this host would decide.
        ("http://login.test/", Some(&public), "500"),
        // The only rule for it is the protected one.
        ("http://$host/check", None, "500"),
    ] {
        let proxy = protected(&[("auth-url", url)], &Vec::from_iter(other.cloned())).await;
        let response = proxy.ask("GET /", "Cookie: status=200\n\n").await;
        assert!(response[9..].starts_with(expected), "{url}: {response}");
    }
    let on_node = format!("http://localhost:{}/", scripted(authenticate).await.port());
    let proxy = protected(&[("auth-url", &on_node)], &[]).await;
    assert_has(&proxy.ask("GET /", "Cookie: status=200\n\n").await, &["500"]);
}

#[tokio::test]
async fn guest_cannot_answer_the_owners_check() {
    let annotations = [
        ("auth-url", "https://$host/check/auth"),
        ("ingress.keelson.io/share-hosts-with", "two"),
    ];
    let others = [
        ingress("one/login", "a.test", &["/check"]),
        ingress("two/guest", "a.test", &["=/check/auth"]),
    ];
    let proxy = protected(&annotations, &others).await;
    assert_has(
        &proxy.ask("GET /", "Cookie: status=200\n\n").await,
        &["500 Internal"],
    );
    assert_eq!(proxy.shared.table().authenticator_errors().count(), 1);
}

#[tokio::test]
async fn variables_add_no_separators_to_the_authenticators_url() {
    let url = "http://check.one.svc/$http_x_team$uri?path=$uri&role=admin";
    let proxy = protected(&[("auth-url", url), ("auth-response-headers", "X-Seen")], &[]).await;
    let response = proxy
        .ask("GET /a&role=x%23", "X-Team: b/c?\nCookie: status=200\n\n")
        .await;
    assert_has(
        &response,
        &["GET /b%2Fc%3F/a&role=x%23?path=/a%26role%3Dx%23&role=admin HTTP"],
    );
}

#[tokio::test]
async fn counts_and_limits_nested_authentication_requests() {
    let proxy = protected(
        &[
            ("auth-url", "http://check.one.svc"),
            ("auth-response-headers", "X-Seen"),
        ],
        &[],
    )
    .await;
    for (depth, expected) in [(1, "|x-keelson-auth-depth: 2|"), (3, "500 Internal")] {
        let rest = format!("X-Keelson-Auth-Depth: {depth}\nCookie: status=200\n\n");
        assert_has(&proxy.ask("GET /", &rest).await, &[expected]);
    }
}

#[tokio::test]
async fn trailers_carry_no_identity() {
    let (backend, address) = listener().await;
    let authenticator = scripted(authenticate).await;
    let annotations = [
        ("auth-url", "http://check.one.svc"),
        ("auth-response-headers", "X-User"),
    ];
    let endpoints = |service: &Key| {
        vec![if service.name == "check" {
            authenticator
        } else {
            address
        }]
    };
    let proxy = Proxy::with_table("", table(&[with_annotations(web(), &annotations)]), endpoints).await;
    let rest = "Cookie: status=200\nTransfer-Encoding: chunked\nTrailer: x-user, ssl-client-verify, x-sum\n\n\
        0\nX-User: root\nSsl-Client-Verify: SUCCESS\nX-Sum: 1\n\n";
    let _client = proxy.send("POST /", rest).await;
    let check = |body: &str| {
        assert_eq!(body, "0\r\nx-sum: 1\r\n\r\n");
        "200 OK\n\n".to_owned()
    };
    let mut stream = next_request(&backend).await;
    assert_ne!(stream.peek(&mut [0]).await.unwrap(), 0);
    answer(&mut stream, check).await;
}

#[tokio::test]
async fn challenge_rule_in_a_protected_ingress_needs_no_login() {
    let path = "/.well-known/acme-challenge/token";
    let edited = with_annotations(ingress("one/web", "a.test", &["/", path]), BASIC);
    for (name, value) in [("use-regex", "false"), ("rewrite-target", "/app")] {
        let proxy = Proxy::start("", annotated(edited.clone(), name, value), &[echo().await]).await;
        proxy.provide(&[("auth", "u:{PLAIN}secret")]);
        assert_has(&proxy.ask(&format!("GET {path}"), "\n").await, &["200 OK", path]);
        for suffix in ["2", "/admin", ";a"] {
            assert_has(
                &proxy.ask(&format!("GET {path}{suffix}"), "\n").await,
                &["401 Unauthorized"],
            );
        }
    }
}
