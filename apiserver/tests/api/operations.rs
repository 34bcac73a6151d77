//! "should support ... API operations": what a client may do with a kind, from discovery to deletecollection.

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use keelson_kinds::kinds;
use serde_json::{Value, json};

use crate::cluster::{Client, Lines, Server, Store};
use crate::samples::sample;

/// Kinds whose behaviours name every operation, and which a name of any kind fits.
const KINDS: &[&str] = &[
    "flowschemas",
    "prioritylevelconfigurations",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
    "resourcequotas",
    "podtemplates",
];

/// The collection of a kind, and its smallest object.
fn collection(resource: &str) -> (String, Value) {
    let kind = kinds().iter().find(|kind| kind.info().resource == resource);
    let kind = *kind.unwrap_or_else(|| panic!("{resource} is no kind"));
    let info = kind.info();
    let root = if info.group.is_empty() { "api" } else { "apis" };
    let scope = if info.namespaced {
        "/namespaces/default"
    } else {
        ""
    };
    let path = format!("/{root}/{}{scope}/{resource}", info.api_version());
    (path, sample(kind))
}

async fn next_of(watch: &mut Lines, kind: &str) -> Value {
    let event = watch.next().await;
    assert_eq!(event["type"], kind, "{event}");
    event["object"].clone()
}

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap().iter();
    items
        .map(|item| item["metadata"]["name"].as_str().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn kinds_take_every_operation() {
    let store = Store::start().await;
    let server = Server::start_without_fairness(&store).await;
    let client = server.client().await;
    for resource in KINDS {
        operations(&client, resource).await;
    }
    server.stop().await;
}

async fn operations(client: &Client, resource: &str) {
    let (path, object) = collection(resource);
    let selected = format!("{path}?labelSelector=of%3Dthis");
    let mut watch = client.watch(&format!("{selected}&watch=true")).await;
    for (name, of) in [("a", "this"), ("b", "this"), ("c", "other")] {
        let mut object = object.clone();
        object["metadata"] = json!({"name": name, "labels": {"of": of}});
        let (code, made) = client.post(&path, &object).await;
        assert_eq!(code, StatusCode::CREATED, "{resource}: {made}");
    }
    for name in ["a", "b"] {
        assert_eq!(
            next_of(&mut watch, "ADDED").await["metadata"]["name"],
            name,
            "{resource}"
        );
    }
    let one = format!("{path}/a");
    let (code, mut got) = client.get(&one).await;
    assert_eq!(code, StatusCode::OK, "{resource}: {got}");
    assert_eq!(names(&client.get(&selected).await.1), ["a", "b"], "{resource}");

    got["metadata"]["annotations"] = json!({"updated": "yes"});
    let (code, updated) = client.put(&one, &got).await;
    assert_eq!(code, StatusCode::OK, "{resource}: {updated}");
    let patch = json!({"metadata": {"annotations": {"patched": "yes"}}});
    let (code, patched) = client.patch(&one, "merge-patch", &patch).await;
    assert_eq!(code, StatusCode::OK, "{resource}: {patched}");
    for annotation in ["updated", "patched"] {
        let seen = next_of(&mut watch, "MODIFIED").await;
        assert_eq!(
            seen["metadata"]["annotations"][annotation], "yes",
            "{resource}: {seen}"
        );
    }

    let (code, deleted) = client.delete(&one, &Value::Null).await;
    assert_eq!(code, StatusCode::OK, "{resource}: {deleted}");
    assert_eq!(client.get(&one).await.0, StatusCode::NOT_FOUND, "{resource}");
    next_of(&mut watch, "DELETED").await;
    let (code, deleted) = client.delete(&selected, &Value::Null).await;
    assert_eq!(code, StatusCode::OK, "{resource}: {deleted}");
    let gone = next_of(&mut watch, "DELETED").await;
    assert_eq!(gone["metadata"]["name"], "b", "{resource}");
    assert_eq!(names(&client.get(&selected).await.1), [""; 0], "{resource}");
    let (code, kept) = client.get(&format!("{path}/c")).await;
    assert_eq!(
        code,
        StatusCode::OK,
        "what the selector leaves out stays: {resource}: {kept}"
    );
}

/// Status subresources that only their controllers write: what is put and what is patched is read again.
#[tokio::test(flavor = "multi_thread")]
async fn statuses_are_updated_and_patched() {
    let store = Store::start().await;
    let server = Server::start_without_fairness(&store).await;
    let client = server.client().await;
    for resource in [
        "flowschemas",
        "prioritylevelconfigurations",
        "validatingadmissionpolicies",
        "namespaces",
    ] {
        let (path, mut object) = match resource {
            "namespaces" => ("/api/v1/namespaces".to_owned(), json!({})),
            _ => collection(resource),
        };
        object["metadata"] = json!({"name": "s"});
        let (code, made) = client.post(&path, &object).await;
        assert_eq!(code, StatusCode::CREATED, "{resource}: {made}");
        let status = format!("{path}/s/status");
        let condition = |reason: &str| {
            json!([{"type": "Test", "status": "True", "reason": reason, "message": "by hand",
                "lastTransitionTime": "2026-01-01T00:00:00Z"}])
        };
        let mut new = client.get(&status).await.1;
        new["status"]["conditions"] = condition("Updated");
        let (code, updated) = client.put(&status, &new).await;
        assert_eq!(code, StatusCode::OK, "{resource}: {updated}");
        assert_eq!(
            updated["status"]["conditions"][0]["reason"], "Updated",
            "{resource}: {updated}"
        );
        let patch = json!({"status": {"conditions": condition("Patched")}, "spec": {"nothing": "else"}});
        let (code, patched) = client.patch(&status, "merge-patch", &patch).await;
        assert_eq!(code, StatusCode::OK, "{resource}: {patched}");
        let (_, read) = client.get(&format!("{path}/s")).await;
        assert_eq!(
            read["status"]["conditions"][0]["reason"], "Patched",
            "{resource}: {read}"
        );
        assert_eq!(
            read["spec"], made["spec"],
            "{resource}: the status subresource leaves the spec alone"
        );
    }
    server.stop().await;
}

/// "should apply changes to a resourcequota status"
#[tokio::test(flavor = "multi_thread")]
async fn a_quotas_status_and_spec_change_apart() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = "/api/v1/namespaces/default/resourcequotas";
    let hard = |cpu: &str, memory: &str| json!({"cpu": cpu, "memory": memory});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard("500m", "500Mi")}});
    let (code, mut made) = client.post(path, &quota).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let (one, status) = (format!("{path}/q"), format!("{path}/q/status"));
    made["status"]["hard"] = hard("500m", "500Mi");
    let (code, updated) = client.put(&status, &made).await;
    assert_eq!(
        (code, &updated["status"]["hard"]),
        (StatusCode::OK, &hard("500m", "500Mi")),
        "{updated}"
    );
    let (code, patched) = client
        .patch(&one, "merge-patch", &json!({"spec": {"hard": hard("1", "1Gi")}}))
        .await;
    assert_eq!(
        (code, &patched["spec"]["hard"]),
        (StatusCode::OK, &hard("1", "1Gi")),
        "{patched}"
    );
    assert_eq!(patched["status"]["hard"], hard("500m", "500Mi"), "{patched}");
    let both = json!({"spec": {"hard": hard("7", "7Gi")}, "status": {"hard": hard("1", "1Gi")}});
    let (code, patched) = client.patch(&status, "strategic-merge-patch", &both).await;
    assert_eq!(
        (code, &patched["status"]["hard"]),
        (StatusCode::OK, &hard("1", "1Gi")),
        "{patched}"
    );
    assert_eq!(
        client.get(&status).await.1["spec"]["hard"],
        hard("1", "1Gi"),
        "not by way of the status"
    );
    server.stop().await;
}

/// "should be able to create and update ... webhook configurations with match conditions"
#[tokio::test(flavor = "multi_thread")]
async fn match_conditions_are_kept() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for resource in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
        let (path, mut object) = collection(resource);
        object["metadata"] = json!({"name": "m"});
        let first = json!([{"name": "of-this", "expression": "object.metadata.name == 'x'"}]);
        object["webhooks"] = json!([{"name": "hook.example.com", "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://hook.example.com/"},
            "matchConditions": first}]);
        let (code, mut made) = client.post(&path, &object).await;
        assert_eq!(code, StatusCode::CREATED, "{resource}: {made}");
        assert_eq!(made["webhooks"][0]["matchConditions"], first, "{made}");
        let second = json!([
            {"name": "of-this", "expression": "object.metadata.name == 'y'"},
            {"name": "not-lease", "expression": "request.resource.group != 'coordination.k8s.io'"},
        ]);
        made["webhooks"][0]["matchConditions"] = second.clone();
        let (code, updated) = client.put(&format!("{path}/m"), &made).await;
        assert_eq!(code, StatusCode::OK, "{updated}");
        let (_, read) = client.get(&format!("{path}/m")).await;
        assert_eq!(read["webhooks"][0]["matchConditions"], second, "{read}");
    }
    server.stop().await;
}

fn definition(plural: &str) -> Value {
    let kind = format!("{}{}", plural[..1].to_uppercase(), &plural[1..]);
    json!({"metadata": {"name": format!("{plural}.example.com"), "labels": {"of": plural}}, "spec": {
        "group": "example.com", "scope": "Namespaced",
        "names": {"plural": plural, "singular": plural.trim_end_matches('s'), "kind": kind,
            "listKind": format!("{kind}List")},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object"}}}]}})
}

/// The definitions themselves; what they define: `custom_resources.rs`.
#[tokio::test(flavor = "multi_thread")]
async fn custom_resource_definitions_are_objects() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let mut watch = client.watch(&format!("{path}?watch=true")).await;
    for plural in ["foos", "bars", "bazs"] {
        let (code, made) = client.post(path, &definition(plural)).await;
        assert_eq!(code, StatusCode::CREATED, "{made}");
        // The server has no more to say of one that is established.
        while !watch.next().await.to_string().contains("InitialNamesAccepted") {}
    }
    let status = format!("{path}/foos.example.com/status");
    let (_, mut read) = client.get(&status).await;
    let condition = json!({"type": "StatusUpdate", "status": "True", "reason": "E2E", "message": "Set from a test",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let own = read["status"]["conditions"].as_array_mut().unwrap();
    own.push(condition.clone());
    let mut all = own.clone();
    let (code, updated) = client.put(&status, &read).await;
    assert_eq!(code, StatusCode::OK, "{updated}");
    let kinds = |object: &Value| -> Vec<Value> {
        let all = object["status"]["conditions"].as_array().into_iter().flatten();
        all.map(|one| one["type"].clone()).collect()
    };
    assert!(kinds(&updated).contains(&json!("StatusUpdate")), "{updated}");
    all.push(json!({"type": "StatusPatch", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}));
    let patch = json!({"metadata": {"annotations": {"a": "b"}}, "status": {"conditions": all}});
    let (code, patched) = client.patch(&status, "merge-patch", &patch).await;
    assert_eq!(code, StatusCode::OK, "{patched}");
    assert!(
        kinds(&client.get(&status).await.1).contains(&json!("StatusPatch")),
        "{patched}"
    );

    let (_, list) = client.get(&format!("{path}?labelSelector=of%3Dfoos")).await;
    assert_eq!(names(&list), ["foos.example.com"]);
    let some = format!("{path}?labelSelector=of+in+(foos,bars)");
    assert_eq!(client.delete(&some, &Value::Null).await.0, StatusCode::OK);
    let mut deleted = async |count: usize| {
        let mut ended = 0;
        while ended < count {
            ended += usize::from(watch.next().await["type"] == "DELETED");
        }
    };
    deleted(2).await;
    assert_eq!(names(&client.get(path).await.1), ["bazs.example.com"]);
    let (code, gone) = client
        .delete(&format!("{path}/bazs.example.com"), &Value::Null)
        .await;
    assert_eq!(code, StatusCode::OK, "{gone}");
    deleted(1).await;
    server.stop().await;
}

/// What `kubectl get --subresource=scale` shows.
#[tokio::test(flavor = "multi_thread")]
async fn a_scale_has_columns_of_its_own() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (path, mut object) = collection("replicationcontrollers");
    object["metadata"] = json!({"name": "r"});
    object["spec"]["replicas"] = 3.into();
    assert_eq!(client.post(&path, &object).await.0, StatusCode::CREATED);
    let scale = format!("{path}/r/scale");
    let fetch = async |accept: &str| -> Value {
        let response = client.send(Method::GET, &scale, &[("accept", accept)], "").await;
        assert_eq!(response.status(), StatusCode::OK);
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        serde_json::from_slice(&bytes).unwrap()
    };
    let table = fetch("application/json;as=Table;v=v1;g=meta.k8s.io").await;
    let columns = table["columnDefinitions"].as_array().unwrap().iter();
    let columns: Vec<&str> = columns.map(|column| column["name"].as_str().unwrap()).collect();
    assert_eq!(columns, ["Name", "Desired", "Available", "Age"], "{table}");
    let cells = &table["rows"][0]["cells"];
    assert_eq!(
        (&cells[0], &cells[1], &cells[2]),
        (&json!("r"), &json!(3), &json!(0)),
        "{table}"
    );
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    let metadata = fetch("application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io").await;
    assert_eq!(
        (&metadata["kind"], &metadata["metadata"]["name"]),
        (&json!("PartialObjectMetadata"), &json!("r"))
    );
    server.stop().await;
}

/// What upstream asks for a cluster's health: the store, and the two components it looks for on its own machine.
#[tokio::test(flavor = "multi_thread")]
async fn component_statuses_name_the_store_and_both_components() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let (code, list) = client.get("/api/v1/componentstatuses").await;
    assert_eq!(code, StatusCode::OK, "{list}");
    assert_eq!(names(&list), ["controller-manager", "etcd-0", "scheduler"]);
    let (_, etcd) = client.get("/api/v1/componentstatuses/etcd-0").await;
    assert_eq!(
        etcd["conditions"],
        json!([{"type": "Healthy", "status": "True", "message": "ok"}])
    );
    // Whether somebody listens at the components' ports is the machine's business; what is said of it is not.
    let (_, scheduler) = client.get("/api/v1/componentstatuses/scheduler").await;
    let condition = &scheduler["conditions"][0];
    match condition["status"].as_str() {
        Some("True") => assert_eq!(condition["message"], "ok", "{scheduler}"),
        Some("False") => {
            let message = condition["message"].as_str().unwrap();
            assert!(
                message.starts_with("Get \"https://127.0.0.1:10259/healthz\": ")
                    || message.starts_with("HTTP probe failed with statuscode: "),
                "{scheduler}"
            );
        }
        _ => panic!("{scheduler}"),
    }
    server.stop().await;
}
