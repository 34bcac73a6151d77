//! Options that refine a feature. The tests of `proxy` send traffic through the features themselves.

use http::HeaderMap;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};

use super::*;
use crate::ingress::tests::{ingress, table, with_annotations};

fn options(annotations: &[(&str, &str)]) -> Arc<Options> {
    let table = table(&[with_annotations(ingress("a/web", "a.test", &["/"]), annotations)]);
    assert_eq!(table.warnings().next(), None);
    table.admitted().next().unwrap().options.clone()
}

#[test]
fn cors_annotations_replace_the_default_headers() {
    for (name, value, expected) in [
        ("allow-methods", "GET", Some("GET")),
        ("allow-headers", "X-A, X-B", Some("X-A, X-B")),
        ("expose-headers", "X-C", Some("X-C")),
        ("max-age", "600", Some("600")),
        ("allow-credentials", "true", Some("true")),
        ("allow-credentials", "false", None),
    ] {
        let options = options(&[("enable-cors", "true"), (&format!("cors-{name}"), value)]);
        let headers = options.cors.grant(&HeaderMap::new()).unwrap();
        let found = headers.get(format!("access-control-{name}"));
        assert_eq!(found.map(|value| value.to_str().unwrap()), expected, "{name}");
    }
}

#[test]
fn header_values_need_not_be_ascii() {
    let options = options(&[
        ("auth-type", "basic"),
        ("auth-secret", "users"),
        ("auth-realm", "Büro"),
        ("x-forwarded-prefix", "/büro"),
        ("configuration-snippet", "add_header X-Site Büro;"),
    ]);
    assert_eq!(options.login.challenge(), "Basic realm=\"Büro\"");
    assert_eq!(options.forwarded_prefix.as_ref().unwrap(), "/büro");
    assert_eq!(options.response_headers.len(), 1);
}

#[test]
fn compression_follows_its_types_length_and_level() {
    let options = options(&[
        ("use-gzip", "true"),
        ("gzip-types", "text/csv"),
        ("gzip-min-length", "10"),
        ("gzip-level", "6"),
    ]);
    assert_eq!(options.compression.level, 6);
    for (kind, length, expected) in [
        ("text/csv", 10, true),
        ("text/html", 10, true),
        ("text/csv", 9, false),
        ("text/css", 10, false),
    ] {
        let headers = HeaderMap::from_iter([
            (CONTENT_TYPE, HeaderValue::from_static(kind)),
            (CONTENT_LENGTH, length.into()),
        ]);
        assert_eq!(
            options.compression.applies_to(StatusCode::OK, &headers),
            expected,
            "{kind} {length}"
        );
    }
}

#[test]
fn each_redirect_has_its_own_code() {
    for (name, expected) in [("temporal-redirect", 307), ("permanent-redirect", 308)] {
        let options = options(&[
            (name, "https://b.test"),
            ("temporal-redirect-code", "307"),
            ("permanent-redirect-code", "308"),
        ]);
        let (status, _) = options.redirects.iter().find_map(|one| one.apply("/")).unwrap();
        assert_eq!(status, expected);
    }
}

#[test]
fn reads_the_connect_timeout_and_the_depth_of_client_certificates() {
    let options = options(&[
        ("proxy-connect-timeout", "7"),
        ("auth-tls-secret", "ca"),
        ("auth-tls-verify-depth", "3"),
    ]);
    assert_eq!(options.connect_timeout, Duration::from_secs(7));
    assert_eq!(options.client_auth.intermediates_max(), 3);
}

#[test]
fn other_controllers_annotations_require_https_and_limit_bodies() {
    for annotation in [
        ("traefik.ingress.kubernetes.io/router.entrypoints", "websecure"),
        ("nginx.org/redirect-to-https", "true"),
    ] {
        assert!(options(&[annotation]).force_ssl_redirect, "{annotation:?}");
    }
    assert_eq!(
        options(&[("nginx.org/client-max-body-size", "2k")]).body_bytes_max,
        2048
    );
}
