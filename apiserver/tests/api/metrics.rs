//! `/metrics` under upstream's names, and `/version`.

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::json;

use crate::cluster::{Client, Server, Store};
use crate::rights;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn metrics(client: &Client) -> String {
    text(client, "/metrics").await
}

async fn text(client: &Client, path: &str) -> String {
    let response = client.send(Method::GET, path, &[], "").await;
    assert_eq!(response.status(), StatusCode::OK, "{path}");
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn check(text: &str, lines: &[&str]) {
    for line in lines {
        assert!(text.contains(line), "{line}\n{text}");
    }
}

/// The names that alerts and dashboards ask for.
#[tokio::test(flavor = "multi_thread")]
async fn requests_are_counted_under_upstreams_names() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    assert_eq!(client.get(MAPS).await.0, StatusCode::OK);
    assert_eq!(client.get("/api/v1/componentstatuses").await.0, StatusCode::OK);
    // Counters show once they counted: a request the server gave up.
    let future = format!("{MAPS}?resourceVersion=999999999&resourceVersionMatch=NotOlderThan");
    assert_eq!(client.get(&future).await.0, StatusCode::GATEWAY_TIMEOUT);
    let maps = "group=\"\",version=\"v1\",resource=\"configmaps\",subresource=\"\",scope=\"namespace\",component=\"apiserver\"";
    check(
        &metrics(&client).await,
        &[
            &format!("apiserver_request_total{{verb=\"LIST\",{maps},dry_run=\"\",code=\"200\"}} 1\n"),
            "apiserver_request_duration_seconds_bucket{",
            "apiserver_request_sli_duration_seconds_count{",
            &format!("apiserver_response_sizes_count{{verb=\"LIST\",{maps}}} 1\n"),
            "apiserver_current_inflight_requests{request_kind=\"readOnly\"}",
            "apiserver_request_terminations_total{verb=\"LIST\",",
            "apiserver_requested_deprecated_apis{group=\"\",version=\"v1\",resource=\"componentstatuses\",subresource=\"\",removed_release=\"\"} 1\n",
            "kubernetes_build_info{major=\"1\",minor=\"37\",git_version=\"v1.37.0",
            "process_resident_memory_bytes ",
        ],
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_the_store_are_counted() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let mut watch = client.watch(&format!("{leases}?watch=true")).await;
    let lease = json!({"metadata": {"name": "l"}});
    let (code, mut lease) = client.post(leases, &lease).await;
    assert_eq!(code, StatusCode::CREATED, "{lease}");
    assert_eq!(watch.next().await["type"], "ADDED");
    lease["spec"]["holderIdentity"] = "me".into();
    let path = format!("{leases}/l");
    assert_eq!(client.put(&path, &lease).await.0, StatusCode::OK);
    assert_eq!(watch.next().await["type"], "MODIFIED");
    let of = "group=\"coordination.k8s.io\",version=\"v1\",resource=\"leases\"";
    let running = format!(
        "apiserver_longrunning_requests{{verb=\"WATCH\",{of},subresource=\"\",scope=\"namespace\",component=\"apiserver\"}}"
    );
    let stored = "group=\"coordination.k8s.io\",resource=\"leases\"";
    check(
        &metrics(&client).await,
        &[
            &format!("{running} 1\n"),
            &format!("apiserver_watch_events_total{{{of}}} 2\n"),
            &format!("apiserver_watch_events_sizes_count{{{of}}} 2\n"),
            &format!("etcd_request_duration_seconds_count{{operation=\"create\",{stored}}} "),
            &format!("etcd_request_duration_seconds_count{{operation=\"update\",{stored}}} "),
            &format!("etcd_requests_total{{operation=\"update\",{stored}}} "),
            "apiserver_admission_step_admission_duration_seconds_count{operation=\"UPDATE\",rejected=\"false\",type=\"validate\"} ",
            "apiserver_admission_controller_admission_duration_seconds_count{name=\"NamespaceLifecycle\",operation=\"CREATE\",rejected=\"false\",type=\"admit\"} ",
            "apiserver_storage_size_bytes{storage_cluster_id=\"etcd-0\"} ",
            &format!("apiserver_resource_objects{{{stored}}} "),
            "apiserver_storage_objects{resource=\"leases.coordination.k8s.io\"} ",
            "authentication_attempts{result=\"success\"} ",
            &format!("apiserver_watch_cache_events_received_total{{{stored}}} "),
            &format!("apiserver_watch_cache_initializations_total{{{stored}}} 1\n"),
            &format!("apiserver_watch_cache_resource_version{{{stored}}} "),
            &format!("apiserver_terminated_watchers_total{{{stored}}} 0\n"),
        ],
    );
    // A refused write is a failed call of admission, and none of the store's.
    drop(watch);
    loop {
        let text = metrics(&client).await;
        if text.contains(&format!("{running} 0\n")) {
            break;
        }
        assert!(text.contains(&format!("{running} 1\n")), "{text}");
        tokio::task::yield_now().await;
    }
    server.stop().await;
}

/// "should find the server version"
#[tokio::test(flavor = "multi_thread")]
async fn the_version_says_what_the_server_is() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (code, version) = client.get("/version").await;
    assert_eq!(code, StatusCode::OK, "{version}");
    for field in ["major", "minor"] {
        assert!(
            version[field].as_str().unwrap().parse::<u32>().is_ok(),
            "{version}"
        );
    }
    for field in [
        "gitVersion",
        "gitCommit",
        "gitTreeState",
        "buildDate",
        "goVersion",
        "compiler",
        "platform",
        "emulationMajor",
        "emulationMinor",
        "minCompatibilityMajor",
        "minCompatibilityMinor",
    ] {
        assert!(version[field].is_string(), "{field}: {version}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_says_what_was_looked_at() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (live, hooks) = (
        "[+]ping ok\n[+]log ok\n[+]etcd ok\n",
        "[+]poststarthook/crd-informer-synced ok\n[+]poststarthook/rbac/bootstrap-roles ok\n",
    );
    let ready = "[+]etcd-readiness ok\n[+]informer-sync ok\n";
    for (path, wanted) in [
        ("/livez?verbose", format!("{live}{hooks}livez check passed\n")),
        ("/healthz?verbose", format!("{live}{hooks}healthz check passed\n")),
        (
            "/readyz?verbose",
            format!("{live}{ready}{hooks}[+]shutdown ok\nreadyz check passed\n"),
        ),
        ("/readyz/poststarthook/rbac/bootstrap-roles", "ok".to_owned()),
    ] {
        let body = text(&client, path).await;
        let is_other_hook = |line: &str| {
            (line.contains("poststarthook/") || line.contains("autoregister")) && !hooks.contains(line)
        };
        let lines = body.split_inclusive('\n').filter(|line| !is_other_hook(line));
        assert_eq!(lines.collect::<String>(), wanted, "{path}");
    }
    let indicators = text(&client, "/metrics/slis").await;
    let line = "kubernetes_healthcheck{name=\"etcd\",type=\"readyz\"} 1\n";
    assert!(indicators.contains(line), "{indicators}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn text_of_a_request_never_becomes_a_label() {
    let store = Store::start().await;
    let server = rights::start(&store).await;
    let client = server.client().await;
    let stranger = server.client().await;
    let refused = rights::ask(
        &stranger,
        "unknown",
        Method::GET,
        "/api/v1/madeup",
        rights::JSON,
        json!({}),
    );
    assert_eq!(refused.await, StatusCode::UNAUTHORIZED);
    for path in [
        "/madeup",
        "/readyz/madeup",
        "/api/v1/madeup",
        "/api/v1/madeup?watch=1",
        "/api/madeup/pods",
        "/apis/madeup/v1/pods",
        "/apis/authorization.k8s.io/v1/madeup",
        "/api/v1/pods?dryRun=madeup",
        "/api/v1/namespaces/a/madeup/x/exec",
        "/api/v1/namespaces/a/endpoints/x/madeup",
    ] {
        for user in ["ben", "root"] {
            for method in ["GET", "POST", "madeup"] {
                rights::ask(
                    &client,
                    user,
                    method.parse().unwrap(),
                    path,
                    rights::JSON,
                    json!({}),
                )
                .await;
            }
        }
    }
    let response = client
        .send(Method::GET, "/metrics", &[("authorization", "Bearer root")], "")
        .await;
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes).to_lowercase();
    assert_eq!(text.lines().find(|line| line.contains("madeup")), None);
    check(
        &text,
        &[
            r#"dry_run="invalid",code="403""#,
            r#"verb="list",group="",version="",resource="""#,
        ],
    );
    server.stop().await;
}
