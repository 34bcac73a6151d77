//! A server whose load of pods is held back: what it serves, what it refuses, and what it has afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use http::Method;
use kube_apiserver::limits::STORE_PAGE;
use serde_json::{Value, json};

use super::page_gate::PageGate;
use super::server::{Files, Reply, Secured, eventually, ours};
use crate::cluster::Store;

const FLAGS: &str = "--authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction";
const DEFAULT: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SECRET: &str = "/api/v1/namespaces/default/secrets/mounted";
const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic";

fn pod(name: &str, node: &str) -> Value {
    json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": name, "namespace": "default"}, "spec": {
        "nodeName": node, "serviceAccountName": "robot", "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "secret": {"secretName": "mounted"}}],
    }})
}

async fn start_held(store: &Store, files: &Files) -> (Secured, Arc<PageGate>) {
    let gate = PageGate::start(store, "/registry/pods/").await;
    let server = Secured::spawn(&ours(), &gate.url, files, FLAGS).await;
    gate.wait_requested(1).await;
    eventually("the server has created its objects", async || {
        server.get("root", "/readyz/autoregister-completion").await.code == 200
    })
    .await;
    (server, gate)
}

async fn release(server: &Secured, gate: &PageGate) {
    gate.pass(100);
    eventually("the server is ready", async || {
        server.get("root", "/readyz").await.code == 200
    })
    .await;
}

#[track_caller]
fn assert_retriable(reply: &Reply) {
    assert_eq!(reply.code, 429, "{}", reply.text);
    assert_eq!(reply.headers["retry-after"], "1");
}

async fn delete_now(server: &Secured, name: &str) {
    server
        .delete(&format!("{PODS}/{name}?gracePeriodSeconds=0"))
        .await;
}

async fn label(server: &Secured, name: &str) -> Value {
    let patch = json!({"metadata": {"labels": {"a": "b"}}});
    let reply = server
        .send("root", Method::PATCH, &format!("{PODS}/{name}"), &[], &patch)
        .await;
    assert_eq!(reply.code, 200, "{}", reply.text);
    reply.json
}

/// Creates pods, and a policy that refuses ServiceAccounts while the pod `own` exists. Returns a token bound to `bound`.
async fn populate(server: &Secured) -> String {
    server
        .create(
            &format!("{DEFAULT}/secrets"),
            json!({"metadata": {"name": "mounted"}}),
        )
        .await;
    let accounts = format!("{DEFAULT}/serviceaccounts");
    server
        .create(&accounts, json!({"metadata": {"name": "robot"}}))
        .await;
    for (name, node) in [
        ("own", "n1"),
        ("evicted", "n1"),
        ("bound", "n2"),
        ("foreign", "n2"),
    ] {
        server.create(PODS, pod(name, node)).await;
    }
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"],
        "resources": ["serviceaccounts"]});
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "paramKind": {"apiVersion": "v1", "kind": "Pod"}, "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "params.metadata.name != 'own'"}],
    }});
    server.create(&format!("{POLICIES}ies"), policy).await;
    let binding = json!({"metadata": {"name": "p"}, "spec": {
        "policyName": "p", "validationActions": ["Deny"],
        "paramRef": {"selector": {"matchExpressions": [{"key": "x", "operator": "DoesNotExist"}]},
            "parameterNotFoundAction": "Allow"},
    }});
    server.create(&format!("{POLICIES}ybindings"), binding).await;
    let request = json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "bound"}}});
    let issued = server.create(&format!("{accounts}/robot/token"), request).await;
    issued["status"]["token"].as_str().unwrap().to_owned()
}

async fn check_single_objects(server: &Secured) {
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    assert_eq!(
        server
            .post("node", leases, json!({"metadata": {"name": "n1"}}))
            .await
            .code,
        201
    );
    assert_eq!(
        server.get("root", leases).await.json["items"][0]["metadata"]["name"],
        "n1"
    );
    for (user, path, code) in [
        ("root", "own", 200),
        ("root", "own?resourceVersion=0", 200),
        ("root", "absent", 404),
        ("ann", "own", 403),
        ("node", "own", 200),
        ("node", "foreign", 403),
    ] {
        assert_eq!(
            server.get(user, &format!("{PODS}/{path}")).await.code,
            code,
            "{user} {path}"
        );
    }
    assert_eq!(
        label(server, "own").await,
        server.get("root", &format!("{PODS}/own")).await.json
    );
    for path in [PODS, &format!("{PODS}?dryRun=All")] {
        assert_eq!(
            server.post("root", path, pod("own", "n1")).await.code,
            409,
            "{path}"
        );
    }
    for (name, code) in [("foreign", 403), ("evicted", 201)] {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        let reply = server
            .post("node", &format!("{PODS}/{name}/eviction"), eviction)
            .await;
        assert_eq!(reply.code, code, "{}", reply.text);
    }
}

async fn check_bound_token(server: &Secured, gate: &PageGate, token: &str) {
    assert_eq!(
        server.user_of(token).await["username"],
        "system:serviceaccount:default:robot"
    );
    gate.fails_gets.store(true, Ordering::SeqCst);
    assert_retriable(&server.get(token, "/api").await);
    gate.fails_gets.store(false, Ordering::SeqCst);
    delete_now(server, "bound").await;
    assert_eq!(server.user_of(token).await, Value::Null);
}

/// The path of a collection with one Secret.
fn selected_secret(name: &str, query: &str) -> String {
    format!("{DEFAULT}/secrets?fieldSelector=metadata.name%3D{name}&{query}")
}

/// Requests whose answer depends on all pods of a node or a namespace.
async fn dependent_requests(server: &Secured) -> [Reply; 4] {
    let review = json!({"spec": {"user": "system:node:n1", "groups": ["system:nodes"],
        "resourceAttributes": {"verb": "get", "resource": "secrets", "namespace": "default", "name": "mounted"}}});
    let enforce = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    let account = json!({"metadata": {"name": "refused"}});
    [
        server.get("node", SECRET).await,
        server
            .post(
                "root",
                "/apis/authorization.k8s.io/v1/subjectaccessreviews",
                review,
            )
            .await,
        server
            .post("root", &format!("{DEFAULT}/serviceaccounts"), account)
            .await,
        server.send("root", Method::PATCH, DEFAULT, &[], &enforce).await,
    ]
}

#[tokio::test]
async fn holds_a_nodes_watch_of_a_secret_until_pods_are_loaded() {
    let (store, files) = (Store::start().await, Files::new());
    populate(&Secured::start_program(&ours(), &store.url, &files, FLAGS).await).await;
    let (server, gate) = start_held(&store, &files).await;
    let watch = async |name| {
        let path = selected_secret(name, "watch=true&timeoutSeconds=1");
        server.get("node", &path).await
    };
    let (mounted, foreign, ()) = tokio::join!(watch("mounted"), watch("foreign"), async {
        assert_retriable(
            &server
                .get("node", &selected_secret("mounted", "timeout=2s"))
                .await,
        );
        release(&server, &gate).await;
    });
    assert_eq!((mounted.code, foreign.code), (200, 403), "{}", mounted.text);
    assert!(mounted.text.contains("ADDED"), "{}", mounted.text);
}

#[tokio::test]
async fn serves_single_objects_and_refuses_to_guess_while_pods_load() {
    let (store, files) = (Store::start().await, Files::new());
    let first = Secured::start_program(&ours(), &store.url, &files, FLAGS).await;
    let token = populate(&first).await;
    let listed = first.get("root", PODS).await.json;
    drop(first);

    let (server, gate) = start_held(&store, &files).await;
    let collections = [
        (Method::GET, ""),
        (Method::GET, "?resourceVersion=0"),
        (Method::GET, "?watch=true&timeoutSeconds=1"),
        (Method::DELETE, ""),
    ]
    .map(async |(method, query)| {
        server
            .send("root", method, &format!("{PODS}{query}"), &[], &Value::Null)
            .await
    });
    let (refused, ()) = tokio::join!(join_all(collections), async {
        check_single_objects(&server).await;
        check_bound_token(&server, &gate, &token).await;
    });
    refused.iter().for_each(assert_retriable);
    dependent_requests(&server)
        .await
        .iter()
        .for_each(assert_retriable);
    assert_eq!(
        server
            .get("root", &format!("{DEFAULT}/serviceaccounts/refused"))
            .await
            .code,
        404
    );
    assert!(!server.get("root", DEFAULT).await.text.contains("restricted"));
    assert_eq!(server.get("root", "/readyz").await.code, 500);
    let counted = r#"apiserver_storage_objects{resource="pods"}"#;
    assert!(!server.get("root", "/metrics").await.text.contains(counted));

    release(&server, &gate).await;
    assert!(
        server
            .get("root", "/metrics")
            .await
            .text
            .contains(&format!("{counted} 3"))
    );
    let answered = dependent_requests(&server).await;
    assert_eq!(answered.each_ref().map(|reply| reply.code), [200, 201, 422, 200]);
    assert_eq!(answered[1].json["status"]["allowed"], true);
    assert!(answered[3].headers.contains_key("warning"));

    let revision = listed["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{PODS}?watch=true&resourceVersion={revision}");
    let watch = server
        .client
        .send(Method::GET, &path, &[("authorization", "Bearer root")], "")
        .await;
    let (mut body, mut text) = (watch.into_body(), String::new());
    while !text.contains("DELETED") {
        text.push_str(std::str::from_utf8(&crate::cluster::next_frame(&mut body).await).unwrap());
    }
    let event: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["metadata"]["name"]),
        (&json!("MODIFIED"), &json!("own"))
    );
}

async fn check_compaction_during_load(store: Store) {
    let name = |number: i64| format!("p{number:04}");
    let stored = |number| {
        (
            format!("/registry/pods/default/{}", name(number)),
            pod(&name(number), "n1").to_string().into(),
        )
    };
    let count = STORE_PAGE + 10;
    store.put_all((0..count).map(stored)).await.unwrap();
    // Without history to replay, the pods come from the pages.
    let revision = store.range_at("any", 0).await.unwrap().header.unwrap().revision;
    store
        .put("compact_rev_key", revision.to_string().into())
        .await
        .unwrap();
    let files = Files::new();
    let (server, gate) = start_held(&store, &files).await;
    gate.pass(1);
    gate.wait_requested(2).await;

    // Changes on both sides of the cursor, before and after the compaction.
    let mut expected: BTreeMap<String, bool> = (0..count).map(|number| (name(number), false)).collect();
    for round in 0..2 {
        for start in [round * 3, STORE_PAGE + round * 3] {
            delete_now(&server, &name(start)).await;
            expected.remove(&name(start));
            label(&server, &name(start + 1)).await;
            expected.insert(name(start + 1), true);
            let added = format!("{}-new", name(start + 2));
            server.create(PODS, pod(&added, "n1")).await;
            expected.insert(added, false);
        }
        if round == 0 {
            store.compact().await.unwrap();
            gate.pass(1);
            gate.wait_requested(3).await;
        }
    }
    // One more page suffices only if the load does not start again.
    gate.pass(1);
    eventually("the server is ready", async || {
        server.get("root", "/readyz").await.code == 200
    })
    .await;
    for query in ["", "?fieldSelector=spec.nodeName%3Dn1"] {
        let list = server.get("root", &format!("{PODS}{query}")).await.json;
        let all = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|pod| &pod["metadata"]);
        let found = all.map(|meta| {
            (
                meta["name"].as_str().unwrap().to_owned(),
                meta["labels"]["a"] == "b",
            )
        });
        assert_eq!(found.collect::<BTreeMap<_, _>>(), expected);
    }
    let old = server
        .get("root", &format!("{PODS}?watch=true&resourceVersion={revision}"))
        .await;
    assert_eq!(
        old.json["object"]["code"], 410,
        "the state at that revision was never read"
    );
}

#[tokio::test]
async fn load_continues_after_compaction_on_etcd() {
    check_compaction_during_load(Store::start().await).await;
}

#[tokio::test]
async fn load_continues_after_compaction_on_kube_store() {
    check_compaction_during_load(Store::start_kube_store("").await).await;
}
