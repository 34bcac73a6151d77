//! The audit log of a running server.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::webhooks::text;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

const POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  nonResourceURLs: ["*"]
- level: RequestResponse
  verbs: [create, delete]
  resources: [{group: "", resources: [configmaps]}]
  omitManagedFields: true
- level: Metadata
  resources: [{group: "", resources: [configmaps]}]
"#;

/// What a server with this policy logs of a watch, a create and two reads.
async fn logged(store: &Store) -> Vec<Value> {
    let directory = tempfile::tempdir().unwrap();
    let (policy, log) = (
        directory.path().join("policy.yaml"),
        directory.path().join("audit.log"),
    );
    std::fs::write(&policy, POLICY).unwrap();
    let flags = [
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-log-path={}", log.display()),
    ];
    let server = Server::start_with(store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    let watch = client.watch(&format!("{MAPS}?watch=true")).await;
    let map = json!({"metadata": {"name": "a"}, "data": {"k": "v"}}).to_string();
    let headers = [
        ("content-type", "application/json"),
        ("audit-id", "mine"),
        ("user-agent", "test"),
    ];
    let made = client.send(Method::POST, MAPS, &headers, map).await;
    assert_eq!(made.status(), StatusCode::CREATED);
    assert_eq!(made.headers()["audit-id"], "mine");
    assert_eq!(client.get(&format!("{MAPS}/none")).await.0, StatusCode::NOT_FOUND);
    assert_eq!(client.get(SECRETS).await.0, StatusCode::OK);
    drop(watch);
    server.stop().await;
    let text = std::fs::read_to_string(&log).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_policy_asks_for_is_logged() {
    let store = Store::start().await;
    let events = logged(&store).await;
    let said = |event: &Value| {
        let text = |field: &str| event[field].as_str().unwrap().to_owned();
        let code = event["responseStatus"]["code"].as_u64().unwrap();
        format!("{} {} {code}", text("verb"), text("stage"))
    };
    let mut all: Vec<String> = events.iter().map(said).collect();
    all.sort_unstable();
    let wanted = [
        "create ResponseComplete 201",
        "get ResponseComplete 404",
        "watch ResponseComplete 200",
        "watch ResponseStarted 200",
    ];
    assert_eq!(all, wanted, "{events:?}");

    let of = |verb: &str| events.iter().find(|event| event["verb"] == verb).unwrap();
    let (created, missed) = (of("create"), of("get"));
    assert_eq!(
        (&created["auditID"], &created["level"], &created["userAgent"]),
        (&json!("mine"), &json!("RequestResponse"), &json!("test"))
    );
    let object = json!({"resource": "configmaps", "namespace": "default", "name": "a", "apiVersion": "v1"});
    assert_eq!(created["objectRef"], object);
    assert_eq!(created["requestObject"]["data"], json!({"k": "v"}));
    let answered = &created["responseObject"]["metadata"];
    assert!(
        answered["uid"].is_string() && answered.get("managedFields").is_none(),
        "{created}"
    );
    assert_eq!(created["annotations"]["authorization.k8s.io/decision"], "allow");
    assert_eq!(missed["responseStatus"]["reason"], "NotFound");
    assert!(missed.get("responseObject").is_none(), "{missed}");
}

/// A kubeconfig for the webhook, and the policy, as flags.
fn webhook_flags(directory: &std::path::Path, port: u16, ca: &str, more: &[&str]) -> Vec<String> {
    let (policy, config) = (directory.join("policy.yaml"), directory.join("hook.yaml"));
    std::fs::write(&policy, POLICY).unwrap();
    let cluster =
        json!({"server": format!("https://localhost:{port}/audit"), "certificate-authority-data": ca});
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "x",
        "clusters": [{"name": "c", "cluster": cluster}], "contexts": [{"name": "x", "context": {"cluster": "c"}}],
    });
    std::fs::write(&config, kubeconfig.to_string()).unwrap();
    let own = [
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-webhook-config-file={}", config.display()),
    ];
    own.into_iter()
        .chain(more.iter().map(|flag| (*flag).to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_webhook_is_sent_batches_or_keeps_requests_waiting() {
    let (store, hook) = (Store::start().await, Hook::start().await);
    let directory = tempfile::tempdir().unwrap();
    let flags = |more: &[&str]| webhook_flags(directory.path(), hook.port, &hook.ca_bundle, more);
    let ids = || -> Vec<Vec<String>> {
        let text = |event: &Value| event["auditID"].as_str().unwrap().to_owned();
        let items = |list: &Value| list["items"].as_array().unwrap().iter().map(text).collect();
        hook.heard.lock().iter().map(items).collect()
    };
    let ask = async |server: &Server, ids: &[&str]| {
        let client = server.client().await;
        for id in ids {
            let path = format!("{MAPS}/none");
            let answer = client
                .send(Method::GET, &path, &[("audit-id", id)], String::new())
                .await;
            assert_eq!(answer.status(), StatusCode::NOT_FOUND);
        }
    };
    // The second batch is not full: the server's end sends it.
    let server = Server::start_with(&store, "127.0.0.1", &flags(&["--audit-webhook-batch-max-size=2"])).await;
    ask(&server, &["a", "b", "c"]).await;
    server.stop().await;
    let mut found = ids();
    found.sort();
    assert_eq!(found, [vec!["a", "b"], vec!["c"]]);
    let first = hook.heard.lock()[0].clone();
    assert_eq!(
        (&first["kind"], &first["apiVersion"]),
        (&json!("EventList"), &json!("audit.k8s.io/v1"))
    );
    assert_eq!(first["items"][0]["stage"], "ResponseComplete");

    hook.heard.lock().clear();
    let server = Server::start_with(&store, "127.0.0.1", &flags(&["--audit-webhook-mode=blocking"])).await;
    ask(&server, &["d"]).await;
    assert_eq!(ids(), [["d"]], "sent before the answer");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_the_webhook_does_not_take_in_time_are_lost_and_counted() {
    let store = Store::start().await;
    let directory = tempfile::tempdir().unwrap();
    // It takes connections and never answers.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = silent.local_addr().unwrap().port();
    let ca = Hook::start().await.ca_bundle;
    let narrow = [
        "--audit-webhook-batch-buffer-size=1",
        "--audit-webhook-batch-max-size=1",
        "--audit-webhook-batch-throttle-qps=0.001",
        "--audit-webhook-batch-throttle-burst=1",
    ];
    let flags = webhook_flags(directory.path(), port, &ca, &narrow);
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    for _ in 0..10 {
        assert_eq!(client.get(&format!("{MAPS}/none")).await.0, StatusCode::NOT_FOUND);
    }
    let (_, metrics) = text(&client, "/metrics").await;
    let line = metrics
        .lines()
        .find(|line| line.starts_with("apiserver_audit_error_total{plugin=\"buffered\"}"));
    let lost: u64 = line.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    // One is sent, one waits to be, one is queued.
    assert!((7..=8).contains(&lost), "{lost}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_lists_in_every_encoding_up_to_a_limit() {
    let (store, directory) = (Store::start().await, tempfile::tempdir().unwrap());
    let [policy, log] = ["policy", "log"].map(|name| directory.path().join(name));
    let rules = "[{level: RequestResponse, verbs: [list], resources: [{resources: [configmaps]}]}]";
    std::fs::write(
        &policy,
        format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: {rules}}}"),
    )
    .unwrap();
    let flags = [
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-log-path={}", log.display()),
    ];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    for number in 0..10 {
        let map = json!({"metadata": {"name": format!("map-{number}")}, "data": {"k": "v".repeat(900_000)}});
        let made = client.send(
            Method::POST,
            MAPS,
            &[("content-type", "application/json")],
            map.to_string(),
        );
        assert_eq!(made.await.status(), StatusCode::CREATED);
    }
    let mut expected = Vec::new();
    for (limit, items) in [(2, json!(2)), (10, json!("true"))] {
        for accept in [
            "application/json",
            "application/yaml",
            "application/vnd.kubernetes.protobuf",
        ] {
            for encoding in ["identity", "gzip"] {
                let (path, headers) = (
                    format!("{MAPS}?limit={limit}"),
                    [("accept", accept), ("accept-encoding", encoding)],
                );
                let body = client.send(Method::GET, &path, &headers, "").await.into_body();
                let mut bytes = http_body_util::BodyExt::collect(body)
                    .await
                    .unwrap()
                    .to_bytes()
                    .to_vec();
                if encoding == "gzip" {
                    let packed = std::mem::take(&mut bytes);
                    std::io::copy(&mut flate2::read::GzDecoder::new(&packed[..]), &mut bytes).unwrap();
                }
                assert_eq!(bytes.len() / 900_000, limit, "{accept} {encoding}");
                expected.push(items.clone());
            }
        }
    }
    server.stop().await;
    let text = std::fs::read_to_string(&log).unwrap();
    let events = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let logged = events
        .filter(|event| event["stage"] == "ResponseComplete")
        .map(|event| {
            let items = event["responseObject"]["items"].as_array();
            items.map_or(event["annotations"]["audit.k8s.io/truncated"].clone(), |items| {
                json!(items.len())
            })
        });
    assert_eq!(Vec::from_iter(logged), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_a_body_with_too_many_objects() {
    let (store, directory) = (Store::start().await, tempfile::tempdir().unwrap());
    let [policy, log] = ["policy", "log"].map(|name| directory.path().join(name));
    let rules = "[{level: Request, verbs: [patch, delete], resources: [{resources: [configmaps]}]}]";
    let head = "apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived]";
    std::fs::write(&policy, format!("{{{head}, rules: {rules}}}")).unwrap();
    let flags = [
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-log-path={}", log.display()),
    ];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    let (path, body) = (format!("{MAPS}/a"), json!({"padding": vec![json!({}); 100_000]}));
    for (method, media_type) in [
        (Method::PATCH, "application/merge-patch+json"),
        (Method::DELETE, "application/json"),
    ] {
        let headers = [("content-type", media_type)];
        let refusal = client.send(method, &path, &headers, body.to_string()).await;
        assert_eq!(refusal.status(), StatusCode::PAYLOAD_TOO_LARGE);
    }
    server.stop().await;
    let text = std::fs::read_to_string(&log).unwrap();
    let has_body = |line| serde_json::from_str::<Value>(line).unwrap()["requestObject"] == body;
    assert_eq!(Vec::from_iter(text.lines().map(has_body)), [true, true]);
}
