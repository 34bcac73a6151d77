//! Priority and fairness as clients see it.

use serde_json::{Value, json};

use super::auditing::hang_labelled_creates;
use super::server::{CONFIG_MAPS, Files, Secured, eventually};
use crate::cluster::Store;

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";

/// Sends the user's requests to the level `tiny`. The schema has the user's name.
async fn create_schema(server: &Secured, user: &str) -> Value {
    let schema = json!({"metadata": {"name": user},
        "spec": {"priorityLevelConfiguration": {"name": "tiny"}, "rules": [{
        "subjects": [{"kind": "User", "user": {"name": user}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}],
    }]}});
    server.create(SCHEMAS, schema).await
}

async fn dangling_condition(server: &Secured, schema: &str) -> Value {
    server.get("root", &format!("{SCHEMAS}/{schema}")).await.json["status"]["conditions"][0].clone()
}

/// Creates the level `tiny` with one seat, and waits until the schema uses it.
async fn create_level(server: &Secured, schema: &str, limit_response: Value) -> Value {
    let limited = json!({"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0,
        "limitResponse": limit_response});
    let level = json!({"metadata": {"name": "tiny"}, "spec": {"type": "Limited", "limited": limited}});
    let level = server.create(LEVELS, level).await;
    eventually("the level is found", async || {
        dangling_condition(server, schema).await["status"] == "False"
    })
    .await;
    level
}

#[tokio::test]
async fn a_full_priority_level_rejects_only_its_own_requests() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(
        &store,
        &files,
        "--max-requests-inflight=100 --max-mutating-requests-inflight=100",
    )
    .await;
    let (webhook, slow) = hang_labelled_creates(&server, &files).await;
    let schema = create_schema(&server, "ann").await;
    let condition = async || dangling_condition(&server, "ann").await;
    eventually("the schema dangles", async || {
        condition().await["reason"] == "NotFound"
    })
    .await;
    let message = r#"This FlowSchema references the PriorityLevelConfiguration object named "tiny" but there is no such object"#;
    assert_eq!(condition().await["message"], message);
    let level = create_level(&server, "ann", json!({"type": "Reject"})).await;

    let while_full = async {
        eventually("the only seat is taken", async || {
            !webhook.requests.lock().is_empty()
        })
        .await;
        let rejected = server.get("ann", CONFIG_MAPS).await;
        let header = |name: &str| rejected.headers[name].to_str().unwrap();
        assert_eq!((rejected.code, header("retry-after")), (429, "1"));
        assert_eq!(
            schema["metadata"]["uid"],
            header("x-kubernetes-pf-flowschema-uid")
        );
        assert_eq!(
            level["metadata"]["uid"],
            header("x-kubernetes-pf-prioritylevel-uid")
        );
        for other in ["ben", "node"] {
            assert_eq!(server.get(other, CONFIG_MAPS).await.code, 200);
        }
    };
    tokio::select! {
        reply = server.post("ann", CONFIG_MAPS, slow) => panic!("{}", reply.text),
        () = while_full => {}
    }
    let metrics = server.get("root", "/metrics").await.text;
    for line in [
        r#"nominal_limit_seats{priority_level="tiny"} 1"#,
        r#"rejected_requests_total{flow_schema="ann",priority_level="tiny",reason="concurrency-limit"} 1"#,
    ] {
        assert!(
            metrics.contains(&format!("\napiserver_flowcontrol_{line}\n")),
            "{line}"
        );
    }
    assert_watches_hold_no_seat(&server).await;
    assert_default_level_is_restored(&server).await;
}

async fn assert_watches_hold_no_seat(server: &Secured) {
    let (watch, mut open) = (format!("{CONFIG_MAPS}?watch=1"), Vec::new());
    eventually("open watches hold no seat", async || {
        let response = server
            .client
            .send(http::Method::GET, &watch, &[("authorization", "Bearer ann")], "")
            .await;
        open.extend(Some(response).filter(|response| response.status() == 200));
        open.len() == 3
    })
    .await;
}

async fn assert_default_level_is_restored(server: &Secured) {
    let default = format!("{LEVELS}/node-high");
    server.delete(&default).await;
    eventually("the default level is restored", async || {
        server.get("root", &default).await.code == 200
    })
    .await;
}

#[tokio::test]
async fn watches_at_a_full_priority_level_are_throttled_before_their_timeout() {
    let (store, files) = (Store::start().await, Files::new());
    let flags = "--max-requests-inflight=100 --max-mutating-requests-inflight=100 --request-timeout=20s";
    let server = Secured::start(&store, &files, flags).await;
    let (webhook, slow) = hang_labelled_creates(&server, &files).await;
    create_schema(&server, "ben").await;
    create_level(&server, "ben", json!({"type": "Queue", "queuing": {}})).await;
    let while_full = async {
        eventually("the only seat is taken", async || {
            !webhook.requests.lock().is_empty()
        })
        .await;
        let watch = format!("{CONFIG_MAPS}?watch=1&timeoutSeconds=1");
        for reply in futures::future::join_all((0..20).map(|_| server.get("ben", &watch))).await {
            assert_eq!(reply.code, 429, "{}", reply.text);
            assert_eq!(reply.headers["retry-after"], "1");
        }
    };
    tokio::select! {
        reply = server.post("ben", CONFIG_MAPS, slow) => panic!("the watches still wait: {}", reply.text),
        () = while_full => {}
    }
}

#[tokio::test]
async fn queued_uploads_do_not_stall_their_connection() {
    let (store, files) = (Store::start().await, Files::new());
    let flags = "--max-requests-inflight=1 --max-mutating-requests-inflight=1 --request-timeout=4m";
    let server = Secured::start(&store, &files, flags).await;
    let large = json!({"metadata": {"generateName": "large"}, "data": {"a": "x".repeat(400_000)}});
    let uploads = (0..16).map(|_| server.post("ann", CONFIG_MAPS, large.clone()));
    for reply in futures::future::join_all(uploads).await {
        assert_eq!(reply.code, 201);
    }
}
