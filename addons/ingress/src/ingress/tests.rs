//! Routing tests, and the objects that the crate's other tests share.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::networking::v1::IngressClass;
use keelson_client::Key;
use keelson_controller::Note;
use serde_json::{Value, from_value, json};

use super::compile::Compiler;
use super::tenant::TenantCompiler;
use super::*;
use crate::routing::backend::{Backend, BackendError, Port};
use crate::routing::configuration::{CONTROLLER, Configuration};
use crate::routing::hosts::namespace;
use crate::routing::quota::{Held, Overflow};
use crate::routing::{Miss, ownership, path};

/// A path that starts with `=` is exact. Each backend is a Service named after its path.
pub fn ingress(key: &str, host: &str, paths: &[&str]) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    let rule = |path: &&str| {
        let kind = if path.starts_with('=') { "Exact" } else { "Prefix" };
        json!({"path": path.trim_start_matches('='), "pathType": kind, "backend": backend(path)})
    };
    let rules = json!([{"host": host, "http": {"paths": Vec::from_iter(paths.iter().map(rule))}}]);
    json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"rules": rules}})
}

fn backend(name: &str) -> Value {
    json!({"service": {"name": name, "port": {"number": 80}}})
}

/// Replaces the rules by one without paths for each host.
pub fn with_hosts(mut ingress: Value, hosts: impl Iterator<Item = String>) -> Value {
    ingress["spec"]["rules"] = hosts.map(|host| json!({"host": host})).collect();
    ingress
}

pub fn edited(mut ingress: Value) -> Value {
    ingress["metadata"]["generation"] = 2.into();
    ingress
}

pub fn config_map(name: &str, data: Value) -> Arc<ConfigMap> {
    Arc::new(from_value(json!({"metadata": {"name": name}, "data": data})).unwrap())
}

/// The summary of host owners in a cluster that never served unlisted hosts.
pub fn summary(owners: Value) -> Arc<ConfigMap> {
    let summary = json!({"metadata": {"name": record::SUMMARY}, "data": owners});
    Arc::new(from_value(annotated(summary, record::HOSTLESS_ANNOTATION, "")).unwrap())
}

pub fn with_tls(mut ingress: Value, host: &str) -> Value {
    ingress["spec"]["tls"] = json!([{"hosts": [host], "secretName": "tls"}]);
    ingress
}

/// A name without a prefix is one of ingress-nginx's.
pub fn annotated(mut ingress: Value, name: &str, value: &str) -> Value {
    let prefix = if name.contains('/') {
        ""
    } else {
        "nginx.ingress.kubernetes.io/"
    };
    ingress["metadata"]["annotations"][format!("{prefix}{name}")] = value.into();
    ingress
}

pub fn with_annotations(ingress: Value, annotations: &[(&str, &str)]) -> Value {
    annotations
        .iter()
        .fold(ingress, |ingress, (name, value)| annotated(ingress, name, value))
}

pub fn tls_secret(host: &str) -> Secret {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let [cert, key] = [made.cert.pem(), made.signing_key.serialize_pem()].map(|pem| ByteString(pem.into()));
    let data = json!({"tls.crt": cert, "tls.key": key});
    from_value(json!({"metadata": {"namespace": "one", "name": "tls"}, "data": data})).unwrap()
}

#[derive(Default)]
pub struct Objects {
    pub ingresses: Vec<Arc<Ingress>>,
    pub overflow: Option<Overflow<Ingress>>,
    pub classes: Vec<Arc<IngressClass>>,
    pub settings: Arc<ConfigMap>,
    pub record: Vec<Arc<ConfigMap>>,
}

/// `ingresses` are given oldest first.
pub fn objects(ingresses: &[Value]) -> Objects {
    let class = json!({"metadata": {"name": "keelson"}, "spec": {"controller": CONTROLLER}});
    let class = annotated(class, "ingressclass.kubernetes.io/is-default-class", "true");
    let dated = ingresses.iter().cloned().zip(2000..).map(|(mut ingress, year)| {
        ingress["metadata"]["creationTimestamp"] = format!("{year}-01-01T00:00:00Z").into();
        Arc::new(from_value(ingress).unwrap())
    });
    Objects {
        ingresses: dated.collect(),
        classes: vec![Arc::new(from_value(class).unwrap())],
        ..Objects::default()
    }
}

pub fn compile(objects: Objects) -> Table {
    compile_with(&mut Compiler::default(), objects)
}

pub fn compile_with(compiler: &mut Compiler, objects: Objects) -> Table {
    let configuration = Arc::new(Configuration::read(&objects.settings, &objects.classes));
    let mut held: BTreeMap<String, Held<Ingress>> = BTreeMap::new();
    for ingress in objects.ingresses {
        held.entry(namespace(&ingress).into())
            .or_default()
            .objects
            .push(ingress);
    }
    if let Some(overflow) = objects.overflow {
        let own = held.entry(namespace(&overflow.oldest).into()).or_default();
        own.overflow = Some(overflow);
    }
    let tenants = held.into_iter().map(|(namespace, held)| {
        let mut compiler = TenantCompiler::default();
        compiler.compile(held, &configuration);
        (namespace, compiler.tenant)
    });
    compiler.compile(&configuration, tenants.collect(), objects.record)
}

pub fn table(ingresses: &[Value]) -> Table {
    compile(objects(ingresses))
}

/// The namespace and Service that get a request, or the status it is refused with.
pub fn lookup(table: &Table, host: &str, path: &str) -> String {
    let Some(path) = path::normalize(path) else {
        return "400".into();
    };
    match table
        .route(host, &path)
        .map(|route| (route.blocked, route.action.backend()))
    {
        Err(Miss::NoRoute) => "404".into(),
        Err(Miss::TooCostly) => "414".into(),
        Err(Miss::Ambiguous) | Ok((true, _)) => "403".into(),
        Ok((_, None)) => "503".into(),
        Ok((_, Some(backend))) => format!("{} {}", backend.service.namespace, backend.service.name),
    }
}

pub fn warnings(table: &Table) -> Vec<String> {
    let line = |note: Note| format!("{} {}", note.object.name.as_ref().unwrap(), note.reason);
    let mut lines: Vec<_> = table.warnings().map(line).collect();
    lines.dedup();
    lines
}

pub fn certificate_namespace<'a>(table: &'a Table, host: &str) -> Option<&'a str> {
    table.secrets_for(host).next().map(|key| key.namespace.as_str())
}

#[test]
fn exact_paths_win_then_the_longest_prefix_of_whole_segments() {
    let table = table(&[ingress("n/web", "a.test", &["/a", "/a/b/", "=/a", "=/c/"])]);
    for (path, expected) in [
        ("/a", "n =/a"),
        ("/a/", "n /a"),
        ("/a/b", "n /a/b/"),
        ("/a/b/c", "n /a/b/"),
        ("/a/bc", "n /a"),
        ("/ab", "404"),
        ("/A", "404"),
        ("/c", "404"),
        ("/c/", "n =/c/"),
        ("//a//%62", "n /a/b/"),
        ("/a%2fb", "n /a/b/"),
        ("/a/../c/", "400"),
        ("/a/%2e%2E/c/", "400"),
        ("/a/..;/c/", "400"),
        ("/a/..b", "n /a"),
    ] {
        assert_eq!(lookup(&table, "a.test", path), expected, "{path}");
    }
}

#[test]
fn wildcards_match_one_label_and_default_backends_stay_in_their_namespace() {
    let default = json!({"metadata": {"namespace": "one", "name": "d"},
        "spec": {"defaultBackend": backend("default")}});
    let table = table(&[
        default,
        ingress("one/w", "*.a.test", &["/w"]),
        ingress("two/b", "b.test", &["/b"]),
    ]);
    assert_eq!(lookup(&table, "x.a.test", "/w"), "one /w");
    for (host, path) in [("x.a.test", "/"), ("a.test", "/w"), ("x.y.a.test", "/w")] {
        assert_eq!(lookup(&table, host, path), "one default");
    }
    assert_eq!(lookup(&table, "b.test", "/"), "404");
}

#[test]
fn ingresses_of_other_classes_are_not_served() {
    let mut named = ingress("n/named", "a.test", &["/"]);
    named["spec"]["ingressClassName"] = "nginx".into();
    let table = table(&[
        named,
        annotated(
            ingress("n/legacy", "a.test", &["/"]),
            "kubernetes.io/ingress.class",
            "other",
        ),
    ]);
    assert_eq!(lookup(&table, "a.test", "/"), "404");
    assert_eq!(warnings(&table), ["named IngressClassNotFound"]);
}

#[test]
fn another_namespace_cannot_take_a_host_or_its_certificate() {
    for pattern in ["x.a.test", "*.a.test"] {
        let owner = with_tls(ingress("one/owner", pattern, &["/"]), pattern);
        let other = with_tls(ingress("two/other", "x.a.test", &["/login"]), "x.a.test");
        let other = annotated(other, ownership::SHARE_ANNOTATION, "*");
        let newer = objects(&[owner.clone(), other.clone()]);
        let mut older_but_edited = objects(&[other.clone(), owner]);
        older_but_edited.record = vec![summary(json!({record::key(pattern): "one"}))];
        for table in [newer, older_but_edited].map(compile) {
            assert_eq!(lookup(&table, "x.a.test", "/login"), "one /");
            assert_eq!(certificate_namespace(&table, "x.a.test"), Some("one"));
            let claimed = (pattern == "x.a.test").then_some("owner HostClaimed");
            assert_eq!(
                warnings(&table),
                Vec::from_iter(claimed.into_iter().chain(["other HostConflict"]))
            );
        }
        let released = table(&[other]);
        assert_eq!(lookup(&released, "x.a.test", "/login"), "two /login");
    }
}

#[test]
fn wildcard_certificates_apply_only_to_their_own_namespace() {
    let table = table(&[
        ingress("one/x", "x.a.test", &["/"]),
        with_tls(ingress("two/y", "y.a.test", &["/"]), "*.a.test"),
    ]);
    assert_eq!(certificate_namespace(&table, "x.a.test"), None);
    assert_eq!(certificate_namespace(&table, "y.a.test"), Some("two"));
}

#[test]
fn rules_without_a_host_are_not_served_under_another_namespaces_certificate() {
    let table = table(&[
        with_tls(ingress("one/web", "", &["/"]), "*.a.test"),
        ingress("two/web", "", &["/login"]),
    ]);
    assert_eq!(lookup(&table, "x.a.test", "/login"), "one /");
    assert_eq!(lookup(&table, "b.test", "/login"), "two /login");
}

#[test]
fn guests_add_paths_but_no_certificate() {
    let owner = annotated(
        ingress("one/owner", "a.test", &["/"]),
        ownership::SHARE_ANNOTATION,
        "three, two",
    );
    let table = table(&[
        owner,
        with_tls(ingress("two/guest", "a.test", &["/", "/api"]), "a.test"),
    ]);
    assert_eq!(
        ["/", "/api"].map(|path| lookup(&table, "a.test", path)),
        ["one /", "two /api"]
    );
    assert_eq!(certificate_namespace(&table, "a.test"), None);
    assert_eq!(
        warnings(&table),
        ["guest CertificateConflict", "guest PathConflict"]
    );
}

/// Compares the answers for `/` and `/a` and the warning, when the Ingress of `/a` has this annotation.
fn check(name: &str, value: &str, expected: [&str; 2], warning: &str) {
    let table = table(&[
        ingress("n/web", "a.test", &["/"]),
        annotated(ingress("n/a", "a.test", &["/a"]), name, value),
    ]);
    assert_eq!(
        ["/", "/a"].map(|path| lookup(&table, "a.test", path)),
        expected,
        "{name}: {value}"
    );
    assert_eq!(warnings(&table).concat(), warning, "{name}: {value}");
}

#[test]
fn unsupported_or_invalid_protections_fail_closed() {
    for name in [
        "auth-url",
        "auth-type",
        "configuration-snippet",
        "whitelist-source-range",
        "haproxy.org/allow-list",
        "konghq.com/plugins",
        "traefik.ingress.kubernetes.io/router.middlewares",
        "traefik.ingress.kubernetes.io/router.entrypoints",
    ] {
        check(name, "x", ["n /", "403"], "a AccessBlocked");
    }
    for (name, value) in [
        ("auth-tls-secret", "other/ca"),
        ("auth-tls-verify-client", "on"),
        ("auth-tls-match-cn", "CN=a"),
        ("ssl-passthrough", "yes"),
    ] {
        check(name, value, ["403", "403"], "a AccessBlocked");
    }
    for (name, value) in [
        ("rewrite-target", "/public/$host"),
        ("rewrite-target", "https://b.test/"),
        ("auth-type", "basic"),
        ("auth-type", "digest"),
        ("auth-secret", "users"),
        ("auth-signin", "https://login.test"),
        ("auth-url", "https://$http_x_server/check"),
        ("auth-url", "https://a.test$request_uri"),
        ("auth-snippet", "return 200;"),
        ("auth-response-headers", "Content-Length"),
        ("proxy-ssl-secret", "other/ca"),
        ("proxy-ssl-verify", "on"),
        ("proxy-ssl-protocols", "TLSv1.3"),
        ("limit-rps", "-1"),
        ("limit-connections", "ten"),
        ("limit-rate", "100"),
        ("global-rate-limit", "10"),
        ("force-ssl-redirect", "yes"),
        ("ssl-redirect", "off"),
        ("use-regex", "yes"),
        ("proxy-body-size", "é"),
        ("proxy-body-size", "1.5m"),
        ("backend-protocol", "TLS"),
        ("permanent-redirect", "b.test"),
        ("whitelist-source-range", ","),
        ("whitelist-source-range", ""),
        ("whitelist-source-range", "off"),
        ("denylist-source-range", ", "),
        ("kubernetes.io/ingress.allow-http", "never"),
        ("ingress.cilium.io/force-https", "always"),
        ("haproxy.org/allow-list", ""),
        ("haproxy.org/rate-limit-requests", "10"),
        ("haproxy.org/path-rewrite", "/public"),
        ("nginx.org/ssl-services", "web"),
        ("konghq.com/protocols", "https"),
    ] {
        check(name, value, ["n /", "403"], "a AccessBlocked");
    }
}

#[test]
fn blocked_ingress_covers_the_paths_of_its_expressions() {
    for name in ["rewrite-target", "use-regex"] {
        let table = table(&[
            ingress("n/web", "", &["/"]),
            annotated(ingress("n/a", "", &["/a/(.*)"]), name, "x"),
        ]);
        assert_eq!(lookup(&table, "", "/a/b"), "403", "{name}");
    }
}

#[test]
fn contradicting_allowlists_fail_closed() {
    let both = annotated(
        ingress("n/web", "", &["/"]),
        "allowlist-source-range",
        "10.0.0.0/8",
    );
    let both = annotated(both, "whitelist-source-range", "0.0.0.0/0");
    assert_eq!(lookup(&table(&[both]), "", "/"), "403");
}

#[test]
fn harmless_annotations_block_nothing() {
    for (name, value) in [
        ("cors-allow-origin", "a.test"),
        ("canary-weight", "half"),
        ("affinity", "ip"),
        ("auth-cache-key", "$remote_user"),
        ("auth-url", ""),
        ("enable-global-auth", "False"),
        ("enable-rewrite-log", "true"),
        ("proxy-ssl-protocols", "TLSv1.2 TLSv1.3"),
        ("proxy-redirect-from", "default"),
        ("proxy-body-size", ""),
        ("proxy-read-timeout", "long"),
        ("limit-rate", "0"),
        ("allow-backend-server-header", "false"),
        ("haproxy.org/ssl-redirect-port", "443"),
        ("konghq.com/protocols", "http,https"),
        ("limit-whitelist", "office"),
        ("configuration-snippet", "more_set_headers 'Request-Id: $req_id';"),
        ("alb.ingress.kubernetes.io/scheme", "internet-facing"),
    ] {
        check(name, value, ["n /", "n /a"], "a AnnotationIgnored");
    }
    check("limit-whitelist", "10.0.0.0/8", ["n /", "n /a"], "");
    check("proxy-ssl-verify", "off", ["n /", "n /a"], "");
    check("backend-protocol", "AUTO_HTTP", ["n /", "n /a"], "");
    check("cert-manager.io/private-key-size", "1", ["n /", "n /a"], "");
}

#[test]
fn invalid_cluster_wide_allowlist_fails_closed() {
    let settings = json!({"metadata": {"name": "map"}, "data": {"allowlist-source-range": "10.0.0/8"}});
    let table = compile(Objects {
        settings: Arc::new(from_value(settings).unwrap()),
        ..objects(&[ingress("n/web", "", &["/"])])
    });
    assert_eq!(lookup(&table, "a.test", "/"), "403");
    assert_eq!(warnings(&table), ["map InvalidSetting"]);
}

#[test]
fn invalid_regex_does_not_fall_through() {
    let table = table(&[annotated(
        ingress("n/web", "", &["/", "/admin(?!x)"]),
        "use-regex",
        "true",
    )]);
    assert_eq!(
        ["/", "/admin/a"].map(|path| lookup(&table, "", path)),
        ["n /", "503"]
    );
    assert_eq!(warnings(&table), ["web InvalidPath"]);
}

#[test]
fn terminating_endpoints_are_used_only_without_ready_ones() {
    let resolve = |spec: &Value, endpoints: Value| {
        let ports = json!([{"name": "other", "port": 1}, {"name": "web", "port": 8080}]);
        let slice =
            from_value(json!({"addressType": "IPv4", "ports": ports, "endpoints": endpoints})).unwrap();
        let backend = Backend::new(Key::default(), Port::Number(80));
        backend.update(
            Some(&from_value(json!({"spec": spec})).unwrap()),
            &[Arc::new(slice)],
        );
        backend.endpoints().map(|found| format!("{:?}", found.addresses))
    };
    let spec = json!({"ports": [{"name": "web", "port": 80}]});
    let ready = json!({"addresses": ["10.0.0.1"]});
    let terminating = json!({"addresses": ["10.0.0.2"], "conditions": {"ready": false, "serving": true}});
    let starting = json!({"addresses": ["10.0.0.3"], "conditions": {"ready": false}});
    assert_eq!(
        resolve(&spec, json!([ready, terminating, starting])).unwrap(),
        "[10.0.0.1:8080]"
    );
    assert_eq!(
        resolve(&spec, json!([terminating, starting])).unwrap(),
        "[10.0.0.2:8080]"
    );
    assert_eq!(resolve(&spec, json!([starting])), Err(BackendError::NoEndpoints));
    assert_eq!(
        resolve(&json!({}), json!([ready])),
        Err(BackendError::NoPort("TCP", "80".into()))
    );
    assert_eq!(
        resolve(&json!({"type": "ExternalName"}), json!([ready])),
        Err(BackendError::ExternalName)
    );
}
