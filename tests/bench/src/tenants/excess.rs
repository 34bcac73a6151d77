//! The objects that put one namespace at or over each limit of the add-ons.

use serde_json::{Value, json};

pub const INGRESSES: &str = "apis/networking.k8s.io/v1/namespaces/{}/ingresses";
pub const SERVICES: &str = "api/v1/namespaces/{}/services";
pub const SLICES: &str = "apis/discovery.k8s.io/v1/namespaces/{}/endpointslices";
pub const SECRETS: &str = "api/v1/namespaces/{}/secrets";
pub const PODS: &str = "api/v1/namespaces/{}/pods";

/// What the events in the namespace must mention, so that no limit is missed unnoticed.
pub const REFUSALS: [&str; 11] = [
    "Ingresses",
    "hosts",
    "paths and TLS hosts",
    "bytes of paths and annotations",
    "certificates",
    "bytes of compiled expressions",
    "bytes of certificates",
    "bytes of memory for Ingresses",
    "bytes of memory for Services",
    "bytes of memory for EndpointSlices",
    "bytes of memory for Secrets",
];

/// A host of about 240 characters.
fn host(number: usize) -> String {
    format!("h{number}.{}.noisy.test", vec!["x".repeat(55); 4].join("."))
}

fn path(text: String, service: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    json!({"path": text, "pathType": "ImplementationSpecific", "backend": backend})
}

fn with_paths(name: &str, host: &str, paths: impl Iterator<Item = Value>) -> Value {
    let rule = json!({"host": host, "http": {"paths": Vec::from_iter(paths)}});
    json!({"metadata": {"name": name}, "spec": {"rules": [rule]}})
}

pub fn site(name: &str, host: &str, service: &str) -> Value {
    with_paths(name, host, std::iter::once(path("/".to_owned(), service)))
}

/// Expressions of nearly the largest size. Those of each `version` must be compiled anew.
pub fn expressions(version: usize) -> Value {
    let paths = (0..1100).map(|number| path(format!("/{version}/{number}/[a-z]{{2500}}"), "web"));
    let mut ingress = with_paths("a-expressions", &host(0), paths);
    ingress["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
    ingress
}

fn with_certificates(name: &str, numbers: std::ops::Range<usize>) -> Value {
    let tls =
        numbers.map(|number| json!({"hosts": [host(number)], "secretName": format!("tls-{number:04}")}));
    json!({"metadata": {"name": name}, "spec": {"tls": Vec::from_iter(tls), "rules": [{"host": host(0)}]}})
}

/// Oldest first: those that fill the limits, one over each limit, and many that do not fit the cache.
pub fn ingresses() -> impl Iterator<Item = Value> {
    let numbered =
        |count: usize, text: String| (0..count).map(move |number| path(format!("/{number}/{text}"), "web"));
    let late = ["last-service", "last-slice"].map(|service| path(format!("/{service}"), service));
    let mut hosts = site("c-hosts", "", "web");
    hosts["spec"]["rules"] = (0..2001).map(|number| json!({"host": host(number)})).collect();
    let large = [
        expressions(0),
        // Each gets only a few events, so each limit needs an Ingress that begins beyond it.
        with_certificates("a-certificates-1", 0..200),
        with_certificates("a-certificates-2", 200..300),
        with_certificates("a-certificates-3", 300..1000),
        with_paths("a-late", &host(1), late.into_iter()),
        with_paths("b-paths-1", &host(2), numbered(2900, "p".repeat(200))),
        with_paths("b-paths-2", &host(2), numbered(2900, "q".repeat(200))),
        with_paths("c-paths", &host(3), numbered(2200, String::new())),
        with_paths("c-text", &host(3), numbered(10, "t".repeat(100_000))),
        with_certificates("c-certificates", 1000..1001),
        hosts,
    ];
    let small = (0..2000).map(|number| site(&format!("d-{number:04}"), &host(number), "web"));
    let huge = (0..60).map(move |number| {
        with_paths(
            &format!("e-{number:02}"),
            &host(4),
            numbered(10, "h".repeat(100_000)),
        )
    });
    large.into_iter().chain(small).chain(huge)
}

pub fn service(name: &str, ports: u16) -> Value {
    let protocol = format!("{}/{}", vec!["p".repeat(60); 4].join("."), "p".repeat(60));
    let ports = (80..80 + ports)
        .map(|port| json!({"name": format!("p{port}"), "port": port, "appProtocol": protocol}));
    json!({"metadata": {"name": name}, "spec": {"clusterIP": "None", "ports": Vec::from_iter(ports)}})
}

pub fn services() -> impl Iterator<Item = Value> {
    let first = ["last-slice", "web"].map(|name| service(name, 1));
    first
        .into_iter()
        .chain((0..20).map(|number| service(&format!("x-{number:02}"), 1000)))
}

pub fn slice(name: &str, service: &str, port: u16, endpoints: Vec<Value>) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "ports": [{"name": "p80", "port": port}], "endpoints": endpoints,
    })
}

/// The endpoints are not ready, so nothing connects to them.
pub fn slices() -> impl Iterator<Item = Value> {
    let node = vec!["n".repeat(60); 4].join(".");
    let endpoint = json!({"addresses": ["192.0.2.1"], "nodeName": node, "conditions": {"ready": false}});
    (0..40).map(move |number| {
        slice(
            &format!("web-{number:02}"),
            "web",
            80,
            vec![endpoint.clone(); 1000],
        )
    })
}

/// Valid certificates of nearly the largest size.
pub fn secrets(certificate: &str, key: &str) -> impl Iterator<Item = Value> {
    let data = json!({"tls.crt": format!("{certificate}{}", "\n".repeat(60_000)), "tls.key": key});
    (0..400).map(move |number| json!({"metadata": {"name": format!("tls-{number:04}")}, "stringData": data}))
}

pub fn pod(name: &str, script: &str) -> Value {
    let container = json!({"name": "main", "image": "keelson.local/web:1", "command": ["sh", "-c", script]});
    json!({
        "metadata": {"name": name, "labels": {"team": name}},
        "spec": {"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1},
    })
}

/// A patch that gives a pod 32 label keys that it never had.
pub fn new_labels(round: usize) -> Value {
    let key = |round, number| format!("key-{round}-{number}");
    let old = (0..32).map(|number| (key(round.wrapping_sub(1), number), Value::Null));
    let new = (0..32).map(|number| (key(round, number), json!("x")));
    json!({"metadata": {"labels": Value::Object(old.chain(new).collect())}})
}
