//! Routes whose backend is the Service of a Gateway.

use keelson_base::Shutdown;
use kube::ResourceExt;

use super::*;
use crate::gateway::objects::Kind;
use crate::gateway::tests::{Fixture, route};
use crate::ingress::tests::{Objects, compile, config_map, objects};
use crate::routing::proxy_ports::MANAGED_ANNOTATION;

fn reference(name: &str) -> Value {
    json!({"kind": "Service", "name": name, "port": 80})
}

fn mark(object: &mut impl ResourceExt) {
    object
        .annotations_mut()
        .insert(MANAGED_ANNOTATION.to_owned(), String::new());
}

/// `a.test` has `rule`, and `inner.test` leads to an echo. The Service `gateway` leads to the proxy's own port.
async fn start(rule: Value, has_own_slice: bool) -> Proxy {
    start_with(rule, has_own_slice, &[], "").await
}

/// `annotations` are those of the route for `inner.test`.
async fn start_with(rule: Value, has_own_slice: bool, annotations: &[(&str, &str)], trusted: &str) -> Proxy {
    let (mut fixture, (port, http)) = (Fixture::new(), listener().await);
    let key = Key::new("one", "gateway");
    fixture.add_service(key.clone(), http);
    mark(Arc::make_mut(fixture.cluster.services.get_mut(&key).unwrap()));
    if has_own_slice {
        let slices = fixture.cluster.slices.get_mut("one").unwrap();
        mark(Arc::make_mut(&mut slices[0]));
    }
    fixture.add_service(Key::new("one", "web"), echo().await);
    let inner = json!({"backendRefs": [reference("web")]});
    for (name, host, rule) in [("one/outer", "a.test", rule), ("one/inner", "inner.test", inner)] {
        let mut spec = route(&[host]);
        spec["rules"] = json!([rule]);
        fixture.apply(Kind::HttpRoute, name, &spec);
    }
    fixture.annotate(Kind::HttpRoute, "one/inner", annotations);
    fixture.open_ports();
    let table = compile(Objects {
        settings: config_map("map", json!({"trusted-proxies": trusted})),
        ..objects(&[web()])
    });
    let proxy = Proxy::with_table("", table, |_| Vec::new()).await;
    let frontend = tokio::sync::watch::channel(fixture.model.frontends().pop_first().unwrap().1).1;
    proxy
        .server
        .listen_for_gateway(port, frontend, Shutdown::default());
    Proxy { http, ..proxy }
}

fn rewriting_rule() -> Value {
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "inner.test"}});
    json!({"backendRefs": [reference("gateway")], "filters": [rewrite]})
}

#[tokio::test]
async fn request_passes_through_a_second_gateway() {
    let proxy = start(rewriting_rule(), true).await;
    let expected = ["200 OK", "seen-host: inner.test", "seen-x-keelson-hops: 1\r"];
    assert_has(&proxy.ask("GET /", "\n").await, &expected);
}

#[tokio::test]
async fn address_lists_never_judge_the_node_of_a_hop() {
    for (list, trusted, expected) in [
        (("allowlist-source-range", "127.0.0.0/8"), "", "HTTP/1.1 403"),
        (("denylist-source-range", "192.0.2.7/32"), "", "HTTP/1.1 403"),
        (
            ("allowlist-source-range", "127.0.0.0/8"),
            "127.0.0.1",
            "HTTP/1.1 403",
        ),
        (
            ("allowlist-source-range", "192.0.2.7/32"),
            "127.0.0.1",
            "HTTP/1.1 200",
        ),
    ] {
        let proxy = start_with(rewriting_rule(), true, &[list], trusted).await;
        assert_has(
            &proxy.ask("GET /", "X-Forwarded-For: 192.0.2.7\n\n").await,
            &[expected],
        );
    }
}

#[tokio::test]
async fn filters_cannot_speak_for_a_trusted_node() {
    let set = json!([
        {"name": "x-forwarded-for", "value": "192.0.2.99"},
        {"name": "ssl-client-verify", "value": "SUCCESS"},
    ]);
    let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": set}});
    let mut rule = rewriting_rule();
    rule["filters"].as_array_mut().unwrap().push(filter);
    let proxy = start_with(rule, true, &[], "127.0.0.1").await;
    let response = proxy.ask("GET /", "X-Forwarded-For: 192.0.2.7\n\n").await;
    assert_has(&response, &["200 OK", "seen-x-real-ip: 192.0.2.7\r"]);
    assert!(!response.contains("ssl-client-verify"), "{response}");
}

#[tokio::test]
async fn foreign_endpoints_at_the_proxy_are_refused() {
    let proxy = start(rewriting_rule(), false).await;
    assert_has(&proxy.ask("GET /", "\n").await, &["HTTP/1.1 500"]);
}

#[tokio::test]
async fn loop_ends_without_retries_whatever_the_client_and_the_filters_send() {
    let reset = json!({"set": [{"name": "x-keelson-hops", "value": "0"}]});
    let filters = json!([
        {"type": "RequestHeaderModifier", "requestHeaderModifier": reset},
        {"type": "RequestMirror", "requestMirror": {"backendRef": reference("gateway")}},
    ]);
    let retry = json!({"codes": [508], "attempts": 10});
    let rule = json!({"backendRefs": [reference("gateway")], "filters": filters, "retry": retry});
    let proxy = start(rule, true).await;
    for rest in [
        "\n",
        "X-Keelson-Hops: -9\n\n",
        "X-Keelson-Hops: 65535\n\n",
        "X-Keelson-Hops: 0\nX-Keelson-Hops: 0\n\n",
        "Connection: close, x-keelson-hops\n\n",
    ] {
        assert_has(&proxy.ask("GET /", rest).await, &["HTTP/1.1 508"]);
    }
    assert_eq!(proxy.shared.metrics.retries.get(), 0);
}
