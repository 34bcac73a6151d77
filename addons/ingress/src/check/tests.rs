//! What `check` reports, and which findings fail it.

use serde_json::{Value, from_value, json};

use super::findings::{Cluster, findings};
use crate::ingress::tenant::AUTHENTICATOR_ANNOTATION;
use crate::ingress::tests::{annotated, config_map, ingress};

fn cluster(ingress: Value, settings: Value) -> Cluster {
    Cluster {
        ingresses: vec![from_value(ingress).unwrap()],
        settings: config_map("new", settings).as_ref().clone(),
        ..Cluster::default()
    }
}

fn web() -> Value {
    ingress("a/web", "a.test", &["/app"])
}

/// The reasons of the serious findings.
fn problems(cluster: Cluster) -> String {
    let serious = findings(cluster).into_iter().filter(|finding| finding.is_serious);
    serious
        .map(|finding| finding.line.split(": ").nth(1).unwrap().to_owned())
        .collect()
}

#[test]
fn reports_the_ingresses_of_any_class() {
    let ingresses = [
        annotated(ingress("a/fine", "a.test", &["/"]), "enable-cors", "true"),
        annotated(
            ingress("a/own", "b.test", &["/"]),
            "auth-url",
            "http://login.a.svc",
        ),
        annotated(
            ingress("b/snippet", "c.test", &["/"]),
            "server-snippet",
            "deny all;",
        ),
        annotated(
            ingress("b/login", "d.test", &["/"]),
            "auth-url",
            "http://login.a.svc",
        ),
        annotated(ingress("b/buffer", "e.test", &["/"]), "proxy-buffering", "on"),
    ];
    let ingresses = ingresses.map(|mut ingress| {
        ingress["spec"]["ingressClassName"] = "nginx".into();
        serde_json::from_value(ingress).unwrap()
    });
    let found = findings(Cluster {
        ingresses: ingresses.into(),
        ..Cluster::default()
    });
    let lines = Vec::from_iter(found.into_iter().map(|finding| finding.line));
    let starts = [
        "b/buffer: AnnotationIgnored: nginx.",
        "b/login: BackendUnavailable: auth-url",
        "b/snippet: AccessBlocked",
    ];
    assert!(
        lines.len() == 3
            && lines
                .iter()
                .zip(starts)
                .all(|(line, start)| line.starts_with(start)),
        "{lines:?}"
    );
}

#[test]
fn fails_for_ignored_annotations_that_a_site_may_need() {
    for (name, value, fails) in [
        ("server-alias", "~^b", true),
        ("satisfy", "some", true),
        ("custom-headers", "a/headers", true),
        ("default-backend", "errors", true),
        ("custom-http-errors", "404", true),
        ("proxy-redirect-from", "http://", true),
        ("proxy-cookie-path", "/ /app", true),
        ("service-upstream", "true", true),
        ("x-forwarded-prefix", "/$1", true),
        ("not-invented-yet", "true", true),
        ("service-upstream", "false", false),
        ("proxy-buffer-size", "16k", false),
        ("secure-backends", "true", false),
    ] {
        let expected = if fails { "AnnotationIgnored" } else { "" };
        assert_eq!(
            problems(cluster(annotated(web(), name, value), json!({}))),
            expected,
            "{name}"
        );
    }
}

#[test]
fn fails_for_narrower_paths_without_the_compatibility_setting() {
    let mut ingress = web();
    ingress["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "ImplementationSpecific".into();
    assert_eq!(problems(cluster(ingress.clone(), json!({}))), "PathDiffers");
    assert_eq!(
        problems(cluster(ingress, json!({"compatibility": "ingress-nginx"}))),
        ""
    );
}

#[test]
fn fails_until_the_old_settings_are_carried_over() {
    let (url, range) = ("https://login.test", "10.0.0.0/8");
    for (key, value, new, expected) in [
        ("global-auth-url", url, json!({}), "SettingMissing"),
        ("global-auth-url", url, json!({"auth-url": url}), ""),
        (
            "whitelist-source-range",
            range,
            json!({"allowlist-source-range": "0.0.0.0/0"}),
            "SettingMissing",
        ),
        (
            "whitelist-source-range",
            range,
            json!({"allowlist-source-range": range}),
            "",
        ),
        ("use-forwarded-headers", "true", json!({}), "SettingMissing"),
        ("proxy-body-size", "0", json!({}), ""),
        (
            "proxy-body-size",
            "0",
            json!({"compatibility": "ingress-nginx"}),
            "SettingMissing",
        ),
        ("enable-modsecurity", "true", json!({}), "SettingUnsupported"),
        ("allow-snippet-annotations", "true", json!({}), ""),
    ] {
        let old_settings = vec![config_map("old", json!({key: value})).as_ref().clone()];
        assert_eq!(
            problems(Cluster {
                old_settings,
                ..cluster(web(), new)
            }),
            expected,
            "{key}"
        );
    }
}

#[test]
fn fails_for_external_names_and_private_authenticators() {
    for (service_type, guests, expected) in [
        ("ClusterIP", "c, a", ""),
        ("ClusterIP", "aa", "BackendUnavailable"),
        ("ExternalName", "*", "BackendUnavailable"),
    ] {
        let backend = json!({"metadata": {"namespace": "a", "name": "/app"}, "spec": {"type": service_type}});
        let login = annotated(
            json!({"metadata": {"namespace": "b", "name": "login"}}),
            AUTHENTICATOR_ANNOTATION,
            guests,
        );
        let (services, ingress) = (
            from_value(json!([backend, login])).unwrap(),
            annotated(web(), "auth-url", "http://login.b.svc"),
        );
        assert_eq!(
            problems(Cluster {
                services,
                ..cluster(ingress, json!({}))
            }),
            expected,
            "{guests}"
        );
    }
}
